"""An exhaustive model of rule 25: a multi-value intent takes effect exactly once.

One key has two replicas and one acknowledged intent. A version of the intent stands for a sibling,
a set addition or an increment, so two live versions mean that an increment has counted twice.
"""

import sys
from collections import deque
from collections.abc import Iterator
from enum import Enum
from typing import NamedTuple


class Variant(Enum):
    """The rule, or a shortcut that must violate a property."""

    RULE = "The rule"
    ANY_REPLICA = "Any replica applies intents"
    LOCAL_RECEIPT = "The receipt stays on the replica that applied the intent"
    EARLY_SUCCESSOR = "The successor does not wait for incarnation GC"
    NOT_INHERITED = "A delete does not inherit the receipt"
    NO_WATERMARK = "A receipt below the floor is dropped without a watermark"
    EARLY_PURGE = "A purge does not wait for the floor"
    FLOOR_IGNORED = "The senior replica applies an intent at or below its floor"
    NAME_ANYWHERE = "Any replica mints a write that names an intent"
    ONE_COPY = "A holder deletes the intent when the senior replica has it"
    IN_DOUBT = "A write becomes an intent although a replica may have applied it"
    RECEIPT_ANYWHERE = "Any replica mints a write whose context has a receipt"
    SETTLED_DOT = "A settled dot proves that a replica has seen the intent"


class Version(NamedTuple):
    dot: int
    is_live: bool
    has_receipt: bool
    past: frozenset[int] = frozenset()


class Replica(NamedTuple):
    held: frozenset[Version] = frozenset()
    seen: frozenset[int] = frozenset()
    is_floor_past: bool = False
    has_applied: bool = False

    def live(self) -> frozenset[int]:
        return frozenset(one.dot for one in self.held if one.is_live)

    def store(self, message: frozenset[Version]) -> "Replica":
        """Rule 4: skips seen dots, and drops superseded versions."""
        both = self.held | {one for one in message if one.dot not in self.seen}
        held = frozenset(one for one in both if all(one.dot not in by.past for by in both))
        return self._replace(held=held, seen=self.seen | {one.dot for one in message})


class State(NamedTuple):
    replicas: tuple[Replica, ...] = (Replica(), Replica())  # The oldest comes first.
    messages: frozenset[frozenset[Version]] = frozenset()  # Each may arrive many times.
    dots: int = 0
    is_held: bool = True
    delete: int | None = None  # The dot of the client's delete.
    read: frozenset[int] = frozenset()  # The dots that the client has read from one replica.
    settled: frozenset[int] = frozenset()  # These count as seen, even if they were lost.
    losses: int = 0
    awaits_gc: bool = False  # The incarnation of a senior replica has ended, and is not pruned.

    def with_replica(self, at: int, replica: Replica) -> "State":
        return self._replace(replicas=(*self.replicas[:at], replica, *self.replicas[at + 1 :]))

    def mint(self, at: int, version: Version) -> "State":
        replica = self.replicas[at].store(frozenset({version}))
        state = self._replace(dots=self.dots + 1, messages=self.messages | {replica.held})
        return state.with_replica(at, replica)

    def is_senior(self, at: int, variant: Variant) -> bool:
        return at == 0 and (not self.awaits_gc or variant is Variant.EARLY_SUCCESSOR)

    def stable(self) -> frozenset[int]:
        return self.replicas[0].seen & self.replicas[1].seen


Steps = Iterator[tuple[str, State]]
LOSSES_MAX = 2


def deliveries(state: State, at: int, variant: Variant) -> Steps:
    """A delivery may arrive at any time, even after the holders have deleted the intent."""
    replica = state.replicas[at]
    if not state.is_senior(at, variant) and variant is not Variant.ANY_REPLICA:
        return
    if replica.is_floor_past and variant is not Variant.FLOOR_IGNORED:
        return
    has_receipt = any(one.has_receipt for one in replica.held)
    if not (replica.has_applied if variant is Variant.LOCAL_RECEIPT else has_receipt):
        applied = state.with_replica(at, replica._replace(has_applied=True))
        yield "apply", applied.mint(at, Version(state.dots, is_live=True, has_receipt=True))
    elif {one.dot for one in replica.held} <= state.stable() or variant is Variant.ONE_COPY:
        yield "confirm", state._replace(is_held=False)


def may_mint_receipt(state: State, at: int, variant: Variant) -> bool:
    """The version that the client has read may be lost, and the intent applied again."""
    replica = state.replicas[at]
    seen = replica.seen if variant is Variant.SETTLED_DOT else replica.seen - state.settled
    return (
        state.is_senior(at, variant)
        or any(one.has_receipt for one in replica.held)
        or state.read <= seen
        or variant is Variant.RECEIPT_ANYWHERE
    )


def deletes(state: State, at: int, variant: Variant) -> Steps:
    """The client deletes the value, with the context of a read or of its own write."""
    if state.delete is not None:
        return
    replica, deleted = state.replicas[at], state._replace(delete=state.dots)
    forgets = variant is Variant.NO_WATERMARK and replica.is_floor_past
    forgets |= variant is Variant.NOT_INHERITED
    tombstone = Version(state.dots, is_live=False, has_receipt=not forgets, past=replica.live())
    if replica.live():
        yield "read", state._replace(read=replica.live())
    if state.read and may_mint_receipt(state, at, variant):
        yield "delete", deleted.mint(at, tombstone._replace(past=tombstone.past | state.read))
    if state.is_senior(at, variant) or variant is Variant.NAME_ANYWHERE:
        yield "delete by name", deleted.mint(at, tombstone)


def upkeep(state: State, at: int, variant: Variant) -> Steps:
    """Replication, the intent floor and tombstone GC."""
    replica = state.replicas[at]
    for message in state.messages | {state.replicas[1 - at].held}:
        yield "store", state.with_replica(at, replica.store(message))
    other = state.replicas[1 - at]
    repaired = replica.store(other.held)
    yield "repair", state.with_replica(at, repaired._replace(seen=repaired.seen | other.seen))
    if not state.is_held:
        yield "raise floor", state.with_replica(at, replica._replace(is_floor_past=True))
    is_horizon_past = all(one.is_floor_past for one in state.replicas)
    is_horizon_past |= variant is Variant.EARLY_PURGE
    for one in replica.held:
        if not one.is_live and one.past | {one.dot} <= state.stable() and is_horizon_past:
            yield "purge", state.with_replica(at, replica._replace(held=replica.held - {one}))


def faults(state: State, at: int, _: Variant) -> Steps:
    """A lost replica is rebuilt from the other one. Its messages arrive until incarnation GC."""
    survivor = state.replicas[1 - at]
    if state.losses < LOSSES_MAX:
        rebuilt = (survivor, survivor._replace(has_applied=False))
        lost = state._replace(replicas=rebuilt, losses=state.losses + 1)
        yield "lose", lost._replace(awaits_gc=state.awaits_gc or at == 0)
    if state.awaits_gc and survivor.seen == state.replicas[at].seen:
        settled = frozenset(range(state.dots)) - {state.delete}
        replicas = tuple(one._replace(seen=one.seen | settled) for one in state.replicas)
        pruned = state._replace(replicas=replicas, settled=settled, awaits_gc=False)
        yield "prune", pruned._replace(messages=frozenset())


def violation(state: State) -> str | None:
    live = state.replicas[0].live() | state.replicas[1].live()
    if any(state.delete in one.seen and one.live() for one in state.replicas):
        return "a deleted value returns"
    if len(live) > 1:
        return "an increment counts twice"
    if not (state.is_held or live or any(state.delete in one.seen for one in state.replicas)):
        return "a write is lost"
    return None


def search(variant: Variant) -> tuple[str | None, list[State]]:
    """Returns a shortest run that violates a property, if any, and the visited states."""
    start = State()
    if variant is Variant.IN_DOUBT:
        start = start.mint(1, Version(0, is_live=True, has_receipt=False))
    runs: dict[State, tuple[str, ...]] = {start: ()}
    queue = deque([start])
    while queue:
        state = queue.popleft()
        if broken := violation(state):
            return f"{broken} ({', '.join(runs[state])})", list(runs)
        for steps in (deliveries, deletes, upkeep, faults):
            for at in (0, 1):
                for name, following in steps(state, at, variant):
                    if following not in runs:
                        runs[following] = (*runs[state], f"{name} at {at}")
                        queue.append(following)
    return None, list(runs)


def is_cleaned_up(state: State) -> bool:
    is_empty = not any(one.held for one in state.replicas)
    return is_empty and not state.is_held and state.losses == LOSSES_MAX


def main() -> int:
    failures = 0
    for variant in Variant:
        found, states = search(variant)
        print(f"{variant.value}: {found or f'holds in {len(states):,} states'}")
        if variant is Variant.RULE:
            failures += found is not None or not any(map(is_cleaned_up, states))
        else:
            failures += found is None
    return failures


if __name__ == "__main__":
    sys.exit(main())
