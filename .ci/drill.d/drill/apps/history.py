"""The record of an application's writes, and the values that a read may therefore return.

A write is applied, not applied, or unknown. An unknown write may appear at any later time, and one
that was not applied never may. An event that is meant to lose data declares a `Loss`, which changes
the outcomes of the writes that it covers. All times are from `time.monotonic`.
"""

import math
import time
from collections import defaultdict
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass

from ringwood import Outcome, RingwoodError


@dataclass
class Loss:
    """A period whose writes may be lost."""

    since: float
    until: float
    # A part of the period whose writes must be gone afterwards.
    erased: tuple[float, float] = (math.inf, math.inf)


@dataclass
class Write:
    """A put, or a delete if `value` is None."""

    value: str | None
    began: float
    ended: float = math.inf
    outcome: Outcome = "unknown"


class History:
    """The writes of one sequential client."""

    def __init__(self) -> None:
        self.losses: list[Loss] = []
        # The start of the application's present turn. No read of that turn is older.
        self.now = 0.0
        self._writes: defaultdict[str, list[Write]] = defaultdict(list)

    @contextmanager
    def writing(self, key: str, value: str | None) -> Iterator[None]:
        """Records the outcome of the write in the block."""
        write = Write(value, time.monotonic())
        self._writes[key].append(write)
        try:
            yield
            write.outcome = "applied"
        except RingwoodError as error:
            write.outcome = error.outcome
            raise
        finally:
            write.ended = time.monotonic()

    def has_loss(self, since: float, until: float = math.inf) -> bool:
        return any(loss.since <= until and since <= loss.until for loss in self.losses)

    def allowed(self, key: str, *, may_be_copied: bool = False) -> set[str | None]:
        """Returns the values that the key may have.

        With `may_be_copied`, an erased write may survive, because the client writes back values
        that it has read.
        """
        outcomes = [(w.value, self._outcome(w, may_be_copied)) for w in self._writes[key]]
        applied = [None, *(value for value, outcome in outcomes if outcome == "applied")]
        return {applied[-1], *(value for value, outcome in outcomes if outcome == "unknown")}

    def mismatches(
        self, prefix: str, found: Mapping[str, str], *, may_be_copied: bool = False
    ) -> str:
        """Compares all keys with a prefix, and describes the first wrong ones, if there are any."""
        keys = sorted({*found, *(key for key in self._writes if key.startswith(prefix))})
        wrong = [
            f"{key} is {found.get(key)} instead of {allowed}"
            for key in keys
            if found.get(key) not in (allowed := self.allowed(key, may_be_copied=may_be_copied))
        ]
        return "; ".join(wrong[:5])

    def count(self, key: str) -> range:
        """Returns the values that a counter may have, if each write of the key has added 1."""
        outcomes = [self._outcome(write, False) for write in self._writes[key]]
        applied = outcomes.count("applied")
        return range(applied, applied + outcomes.count("unknown") + 1)

    def _outcome(self, write: Write, may_be_copied: bool) -> Outcome:
        if write.outcome != "applied" or not self.has_loss(write.began, write.ended):
            return write.outcome
        periods = [loss.erased for loss in self.losses if loss.until < self.now]
        is_erased = any(start < write.began and write.ended < end for start, end in periods)
        return "not_applied" if is_erased and not may_be_copied else "unknown"
