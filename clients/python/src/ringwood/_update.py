"""Conditional writes and read-modify-write.

`if_unchanged` and `modify` are safe, or refuse to write. `if_revision=None` writes without a
condition, and raises a warning.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from enum import Enum
from time import monotonic
from typing import Final

from ._errors import RingwoodError, from_problem, transient, warn
from ._executor import ATTEMPT_MIN, backoff
from ._model import EPOCH, MILLISECOND, Data, Entry, Json, Ttl, to_bytes, whole_seconds
from ._requests import Requests
from ._runtime import Exchange


class Unset(Enum):
    """The default of an argument for which `None` has a meaning."""

    UNSET = "unset"


class Delete(Enum):
    """The type of `DELETE`, which the function of `modify` returns to delete the key."""

    DELETE = "delete"


UNSET: Final = Unset.UNSET
DELETE: Final = Delete.DELETE

IfRevision = int | Unset | None
IfUnchanged = Entry | Unset | None


def required_revision(if_revision: IfRevision, if_unchanged: IfUnchanged) -> int | None:
    """Returns the revision that a write requires, or `None` if it has no condition."""
    if if_unchanged is not UNSET:
        if if_revision is not UNSET:
            raise TypeError("pass either if_unchanged or if_revision")
        if if_unchanged is not None and not isinstance(if_unchanged, Entry):
            raise TypeError("if_unchanged must be the Entry or the None that get() returned")
        # An eventual entry has no revision, and its namespace refuses any condition.
        return (if_unchanged and if_unchanged.revision) or 0
    if if_revision is None:
        warn(
            "if_revision is None, so this write has no condition. Only the entries of a strong "
            "namespace have a revision. Pass if_unchanged=entry, or omit the argument."
        )
    return None if if_revision is UNSET else if_revision


@dataclass
class Update:
    """One call of `modify`. All its requests share the timeout of the handle."""

    requests: Requests
    key: Data
    change: Callable[[bytes | None], Data | None]
    merge: Callable[[list[bytes]], Data] | None
    ttl: Ttl

    def __post_init__(self) -> None:
        self._deadline = monotonic() + self.requests.timeout

    async def run(self) -> bytes | None:
        conflicts = 0
        while True:
            entries, read = await self._read()
            if "ringwood-revision" not in read.headers:
                await self._check_policy()
            old = entries[0].value if entries else None
            if len(entries) > 1:
                if self.merge is None:
                    raise from_problem(read.json)
                old = to_bytes(self.merge([entry.value for entry in entries]))
            new = None if (changed := self.change(old)) is None else to_bytes(changed)
            try:
                await self._write(entries, read, new)
                return new
            except RingwoodError as error:
                if (error.code, error.outcome) != ("PRECONDITION_FAILED", "not_applied"):
                    raise
            conflicts += 1
            await self.requests.executors.sleep(backoff(conflicts, 0.002, 0.1))
            if monotonic() + ATTEMPT_MIN >= self._deadline:
                raise transient(
                    "CONTENDED", "other clients kept changing the key until the timeout"
                )

    async def _read(self) -> tuple[list[Entry], Exchange]:
        entries, read = await self._in_time().siblings(self.key)
        if read.headers.get("ringwood-replicas") != "one":
            return entries, read
        # A strong namespace has served a stale read, which may lack the key.
        self.requests = replace(self.requests, consistency="quorum")
        return await self._in_time().siblings(self.key)

    async def _write(self, entries: list[Entry], read: Exchange, new: bytes | None) -> None:
        requests, old = self._in_time(), entries[0] if entries else None
        context = read.headers.get("ringwood-context")
        revision = old.revision if old else 0 if "ringwood-revision" in read.headers else None
        if new is not None:
            call = requests.write("PUT", self.key, context, revision, False)
            call.query(ttl=whole_seconds(self.ttl), lease=old.lease if old else None)
            if old and self.ttl is None:
                call.query(**self._expiry(entries))
            await requests.store(call, new, old.content_type if old else None)
        elif old:
            call = requests.write("DELETE", self.key, context, revision, False)
            await requests.executors.send(call)

    async def _check_policy(self) -> None:
        # The policy is not cached, because the namespace may be created again with another one.
        if not await self._in_time().keeps_siblings():
            raise RingwoodError(
                "CONDITION_UNSUPPORTED",
                f"the namespace {self.requests.name!r} can lose concurrent updates; use a strong "
                "namespace, or one that keeps siblings",
            )

    def _expiry(self, entries: list[Entry]) -> Json:
        """Returns the parameters of a put whose value expires with the last of `entries`."""
        times = [entry.expires_at for entry in entries if entry.expires_at]
        if len(times) < len(entries):
            return {"ttl": "never"}
        return {"expires_at": (max(times) - EPOCH) // MILLISECOND}

    def _in_time(self) -> Requests:
        if (left := self._deadline - monotonic()) <= 0:
            raise transient("TIMED_OUT", "the update ran out of time before its write")
        return replace(self.requests, timeout=left)
