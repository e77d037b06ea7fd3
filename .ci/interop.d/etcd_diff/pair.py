"""Both servers, and the correspondence between their revisions.

Callers use etcd's numbers. Ringwood's revisions have gaps, so a header may show a number between
two changes, which stands for the earlier one. Every other revision must be that of a change.
"""

import bisect
import itertools
from collections.abc import Callable
from typing import Any

from etcd_client import ALL_KEYS, Client, EtcdError, Gateway, revision_of
from launcher import Json

# Neither server reaches this revision.
FUTURE = 1 << 62


class Pair:
    def __init__(self, etcd: Client, nodes: list[Client]) -> None:
        self.etcd = etcd
        self.nodes = itertools.cycle(nodes)
        self.first = self.compacted = clear(etcd)
        self.responses = self.errors = 0
        # Ringwood's revision for each of etcd's, from `first` on.
        self._revisions = [clear(nodes[0])]
        self._highest_header = self._revisions[0]

    @property
    def latest(self) -> int:
        return self.first + len(self._revisions) - 1

    def call(self, method: str, request: Json, *, uses_gateway: bool = False) -> Json:
        """Requires equal responses, and returns etcd's."""

        def send(client: Client, request: Json) -> Json:
            return (Gateway(client.address) if uses_gateway else client).call(method, request)

        response = self._exchange(f"{method} as JSON" if uses_gateway else method, request, send)
        if method == "Compact" and "error" not in response:
            self.compacted = request["revision"]
        return response

    def post(self, route: str, body: Json) -> Json:
        """Like `call`, with JSON that is sent as it is."""
        return self._exchange(route, body, lambda to, body: Gateway(to.address).post(route, body))

    def translate(self, request: Json) -> Json:
        """Returns the request with Ringwood's revisions."""

        def convert(field: str, revision: int) -> int:
            if revision <= 0 or revision == FUTURE:
                return revision
            if field == "start_revision" and revision > self.compacted:
                # A client resumes by adding 1 to the last revision that it has seen.
                return self._revisions[revision - 1 - self.first] + 1
            return self._revisions[revision - self.first]

        return dict(rewrite(request, convert))

    def require_equal(self, subject: str, expected: object, found: object) -> None:
        def convert(field: str, revision: int) -> int | str:
            if field != "revision" and revision not in self._revisions:
                return f"{revision}, at which nothing changed"
            return self.first + bisect.bisect_right(self._revisions, revision) - 1

        self.responses += 1
        expected = rewrite(expected, lambda _, revision: revision)
        found = rewrite(found, convert)
        assert expected == found, f"{subject:.1500}\n{difference(expected, found)}"

    def _exchange(self, name: str, request: Json, send: Callable[[Client, Json], Json]) -> Json:
        def outcome(client: Client, request: Json) -> Json:
            try:
                return send(client, request)
            except EtcdError as error:
                return {"error": error.args}

        subject = f"{name} {request} at revision {self.latest}"
        expected = outcome(self.etcd, request)
        found = outcome(next(self.nodes), self.translate(request))
        self.errors += "error" in expected
        if revision := revision_of(found):
            is_change = revision_of(expected) > self.latest
            lowest = self._highest_header + is_change
            assert revision >= lowest, f"{subject:.1500}\nthe revision {revision} is below {lowest}"
            self._highest_header = revision
            if is_change:
                self._revisions.append(revision)
        self.require_equal(subject, expected, found)
        return expected


def clear(client: Client) -> int:
    """Removes all leases, keys and past versions. Returns the revision of the last change."""
    for lease in client.call("LeaseLeases", {}).get("leases", []):
        client.call("LeaseRevoke", lease)
    client.call("Put", {"key": b"a"})
    revision = revision_of(client.call("DeleteRange", ALL_KEYS))
    client.call("Compact", {"revision": revision})
    return revision


def rewrite(value: object, convert: Callable[[str, int], object], field: str = "") -> Any:  # noqa: ANN401
    """Converts all revisions, and removes the differences that two etcd servers would also have."""
    if isinstance(value, dict):
        fields = {name: rewrite(one, convert, name) for name, one in value.items()}
        for name in fields.keys() & {"cluster_id", "member_id", "raft_term"}:
            fields[name] = "present"
        if "grantedTTL" in fields and 0 <= fields["grantedTTL"] - fields.get("TTL", 0) < 300:
            fields["TTL"] = "nearly all"
        return fields
    if isinstance(value, list):
        items = [rewrite(one, convert) for one in value]
        return sorted(items, key=repr) if field in ("leases", "keys") else items
    if isinstance(value, int | str) and field.endswith(("revision", "rev")):
        return convert(field, int(value))
    return value


def difference(expected: object, found: object, path: str = "response") -> str:
    """Describes the first part in which two unequal values differ."""
    if isinstance(expected, list) and isinstance(found, list) and len(expected) == len(found):
        return difference(dict(enumerate(expected)), dict(enumerate(found)), path)
    if isinstance(expected, dict) and isinstance(found, dict) and expected.keys() == found.keys():
        name = next(name for name in expected if expected[name] != found[name])
        return difference(expected[name], found[name], f"{path}.{name}")
    if isinstance(expected, list) and isinstance(found, list):
        path += f", with {len(expected)} and {len(found)} items"
    return f"  {path}\n  etcd:     {expected!r:.700}\n  Ringwood: {found!r:.700}"
