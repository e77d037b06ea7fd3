"""Checks a history of etcd transactions and watches.

Revisions claim a serial order, so the checker needs no search. It replays the events that the
watchers received, and requires that this order explains every response and respects real time.
Together, these conditions imply strict serializability.
"""

import bisect
from dataclasses import dataclass, field

from drill.checks import require
from etcd_client import ALL_KEYS, revision_of
from launcher import Json

# Every write also puts its unique value here, which identifies it among the events.
AUTHOR = b"author"

# The `KeyValue` message of each key.
State = dict[bytes, Json]


@dataclass
class Transaction:
    """Reads all keys. It then makes its writes if `guard` still has the revision `expected`."""

    guard: bytes
    expected: int
    # The new values. `None` deletes.
    writes: dict[bytes, bytes | None]
    # The highest revision that any client had seen before this request was sent.
    floor: int
    response: Json | None = None
    # Whether an error has ruled out that it takes effect.
    is_refused: bool = False

    def request(self) -> Json:
        read: Json = {"request_range": ALL_KEYS}
        writes = [
            {"request_put": {"key": key, "value": value}}
            if value
            else {"request_delete_range": {"key": key}}
            for key, value in self.writes.items()
        ]
        compare = {"key": self.guard, "target": "MOD", "mod_revision": self.expected}
        return {"compare": [compare], "success": [read, *writes], "failure": [read]}

    def holds_in(self, state: State) -> bool:
        return bool(state.get(self.guard, {}).get("mod_revision", 0) == self.expected)


@dataclass
class Log:
    """The events that one watcher has received after a list, over any number of connections."""

    # The response to that list.
    start: Json
    changes: dict[int, list[Json]] = field(default_factory=dict)
    # The server has promised that all events up to this revision were delivered.
    position: int = field(init=False)

    def __post_init__(self) -> None:
        self.position = revision_of(self.start)

    def add(self, response: Json) -> None:
        """Takes events or a progress notification."""
        revisions = [event["kv"]["mod_revision"] for event in response.get("events", [])]
        is_next = revisions[0] > self.position if revisions else True
        require(is_next and revisions == sorted(revisions), f"after {self.position}: {response}")
        for event in response.get("events", []):
            self.changes.setdefault(event["kv"]["mod_revision"], []).append(event)
        position = revisions[-1] if revisions else revision_of(response)
        require(position >= self.position, f"progress goes back from {self.position} to {position}")
        self.position = position

    def states(self) -> dict[int, State]:
        """Returns the state at the start and after each change. Checks the fields of all events."""
        state = state_of(self.start)
        states = {revision_of(self.start): dict(state)}
        for revision, events in self.changes.items():
            for event in events:
                new = event["kv"]
                old = state.pop(new["key"], {})
                require(event.get("prev_kv", {}) == old, f"{event} does not follow {old}")
                if "type" not in event:
                    counts = old.get("create_revision", revision), old.get("version", 0) + 1
                    is_counted = (new["create_revision"], new["version"]) == counts
                    require(is_counted, f"{new} does not follow {old}")
                    state[new["key"]] = new
            states[revision] = dict(state)
        return states


def check(transactions: list[Transaction], logs: list[Log]) -> None:
    """Checks the revisions that all logs cover. The logs must have the same start."""
    log = min(logs, key=lambda one: one.position)
    for other in logs:
        shared = {at: events for at, events in other.changes.items() if at <= log.position}
        require(shared == log.changes, f"two watchers differ: {shared.keys() ^ log.changes.keys()}")
    states = log.states()
    revisions = list(states)

    def state_at(revision: int) -> State:
        return states[revisions[bisect.bisect_right(revisions, revision) - 1]]

    writers = {one.writes[AUTHOR]: one for one in transactions if one.writes}
    committed: dict[bytes | None, int] = {}
    for revision, events in log.changes.items():
        written = {event["kv"]["key"]: event["kv"].get("value") for event in events}
        author = written.get(AUTHOR)
        require(author in writers, f"no transaction explains {events}")
        one = writers[author]
        require(author not in committed, f"{one} was applied twice")
        committed[author] = revision
        before = state_at(revision - 1)
        require(not one.is_refused and one.holds_in(before), f"{one} was applied to {before}")
        require(revision > one.floor, f"{one} was applied in the past, at {revision}")
        intended = {key: value for key, value in one.writes.items() if value or key in before}
        require(written == intended, f"{one} has caused {events}")

    for one in transactions:
        if not one.response:
            continue
        revision = revision_of(one.response)
        require(revision >= one.floor, f"the revision goes back in {one}")
        if revisions[0] < revision <= log.position:
            has_succeeded = "succeeded" in one.response
            has_written = has_succeeded and bool(one.writes)
            found = committed.get(one.writes.get(AUTHOR))
            require(found == (revision if has_written else None), f"{one} has events at {found}")
            state = state_at(revision - has_written)
            read = state_of(one.response["responses"][0]["response_range"])
            require(read == state and has_succeeded == one.holds_in(state), f"{one} ran on {state}")


def state_of(response: Json) -> State:
    return {item["key"]: item for item in response.get("kvs", [])}
