"""An exhaustive model of the delivery of a multi-value intent without its senior replica.

One key has three replicas and one acknowledged intent, and no disk is lost. Replica 0 is the senior
one. A replica that takes no step is down. Each shortcut lets any replica apply the intent if a
quorum has no receipt for it, and even treats that check and the write as one atomic step.
"""

import sys
from collections import deque
from collections.abc import Iterator
from enum import Enum
from itertools import permutations
from typing import NamedTuple


class Variant(Enum):
    """The rule, or a shortcut that must violate a property."""

    RULE = "Only the senior replica applies the intent"
    COUNTER = "A quorum applies an increment"
    SIBLING = "A quorum applies a sibling, and readers see equal values once"
    BY_NAME = "A quorum applies a sibling, and a receipt supersedes all its versions"


class Delete(NamedTuple):
    past: frozenset[int]
    # False if the receipt has shrunk to a watermark. A watermark supersedes nothing, because it
    # also covers concurrent intents.
    lists_receipt: bool


class Replica(NamedTuple):
    # The replicas whose version of the intent has arrived here.
    origins: frozenset[int] = frozenset()
    delete: Delete | None = None

    def join(self, other: "Replica") -> "Replica":
        return Replica(self.origins | other.origins, self.delete or other.delete)

    def live(self, variant: Variant) -> frozenset[int]:
        if self.delete is None:
            return self.origins
        if self.delete.lists_receipt and variant is Variant.BY_NAME:
            return frozenset()
        return self.origins - self.delete.past


class State(NamedTuple):
    replicas: tuple[Replica, ...] = (Replica(), Replica(), Replica())
    is_floor_past: bool = False

    def with_replica(self, at: int, replica: Replica) -> "State":
        return self._replace(replicas=(*self.replicas[:at], replica, *self.replicas[at + 1 :]))


def steps(state: State, variant: Variant) -> Iterator[tuple[str, State]]:
    """Yields the steps that each replica can take together with one other replica."""
    for at, peer in permutations(range(3), 2):
        here, there = state.replicas[at], state.replicas[peer]
        quorum = here.join(there)
        yield f"copy {peer} to {at}", state.with_replica(at, quorum)
        may_apply = at == 0 and not here.origins if variant is Variant.RULE else not quorum.origins
        if may_apply and not state.is_floor_past:
            yield f"apply at {at}", state.with_replica(at, Replica(frozenset({at})))
        if here.origins and here == there:
            # The holders delete the intent, and a quorum read returns it to the client.
            yield "raise floor", state._replace(is_floor_past=True)
            if not any(one.delete for one in state.replicas):
                delete = Delete(here.origins, lists_receipt=not state.is_floor_past)
                yield f"delete at {at}", state.with_replica(at, here._replace(delete=delete))


def violation(state: State, variant: Variant) -> str | None:
    for replica in state.replicas:
        live = replica.live(variant)
        if live and replica.delete:
            return "a deleted value returns"
        if len(live) > 1 and variant in (Variant.RULE, Variant.COUNTER):
            return "an increment counts twice"
    return None


def search(variant: Variant) -> str | None:
    """Returns a shortest run that violates a property, if there is one."""
    seen = {State()}
    queue: deque[tuple[State, list[str]]] = deque([(State(), [])])
    while queue:
        state, run = queue.popleft()
        if broken := violation(state, variant):
            return f"{broken} ({', '.join(run)})"
        for name, following in steps(state, variant):
            if following not in seen:
                seen.add(following)
                queue.append((following, [*run, name]))
    return None


def main() -> int:
    results = {variant: search(variant) for variant in Variant}
    for variant, found in results.items():
        print(f"{variant.value}: {found or 'holds'}")
    return [variant for variant, found in results.items() if not found] != [Variant.RULE]


if __name__ == "__main__":
    sys.exit(main())
