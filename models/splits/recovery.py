"""An exhaustive model of `ringwood recover` and `backup rescue` around the split of a shard.

Both tools start from the disks that survive a disaster. The metadata on those disks may lack the
end of a split, or end with a decision that was never committed. Each shard's best copy may be
missing or lag behind. `crates/strong/src/salvage/sources.rs` implements the rules checked here.

The model runs one split of a parent with two keys, one for each child. Each key is written at most
once. In every reachable state it tries every set of surviving log prefixes. It checks that:

1. A rescue has every write if it has the whole log of every shard, whatever the metadata says.
2. A rescue that prints no warning has every write.
3. A rescue loses nothing that a surviving copy of the parent or of an active child holds.
4. `recover` either refuses, or keeps the same data as a rescue.
5. With whole logs, and committed metadata that knows the split, neither tool warns or refuses.
   The exception is a warning while the parent of an aborted split is still sealed.

Nested splits, transactions and uncommitted entries of shards are not modelled.
Run `python3 models/splits/recovery.py`. It fails unless every wrong variant is refuted.
"""

import sys
from collections.abc import Iterator
from enum import Enum, IntEnum, auto
from itertools import product
from typing import NamedTuple

KEYS = (0, 1)
LOST, OLD, NEW = -1, 0, 1


class Bug(Enum):
    """A wrong variant of the rules."""

    METADATA_DECIDES = auto()
    FILLED_MEANS_FINISHED = auto()
    WRITE_BEFORE_ACTIVATION = auto()
    REOPENED_PARENT_IGNORED = auto()
    PARTIAL_CHILD_READ = auto()
    LAGGING_CHILD_READ = auto()
    SEAL_GIVES_NO_WARNING = auto()
    RETIRED_PARENT_NOT_COUNTED = auto()
    RECOVER_NEVER_REFUSES = auto()


class Split(Enum):
    """The split as a metadata log shows it."""

    UNKNOWN = auto()
    BEGUN = auto()
    FINISHED = auto()
    ABORTED = auto()


class Stage(IntEnum):
    COPYING = auto()
    COPIED = auto()
    FILLED = auto()
    ACTIVE = auto()


class Parent(NamedTuple):
    """The parent after the entry at `position`."""

    position: int = 0
    values: tuple[int, ...] = (OLD, OLD)
    is_sealed: bool = False


class Child(NamedTuple):
    """A child that has imported the parent's entries up to `through`."""

    stage: Stage = Stage.COPYING
    through: int = 0
    value: int = LOST


class Cluster(NamedTuple):
    """The committed logs. Each is the sequence of states that its entries produce."""

    split: Split = Split.BEGUN
    parent: tuple[Parent, ...] = (Parent(),)
    children: tuple[tuple[Child, ...], ...] = ((Child(),), (Child(),))

    def seal(self) -> int | None:
        return next((one.position for one in self.parent if one.is_sealed), None)

    def is_filled(self) -> bool:
        return all(log[-1].stage >= Stage.FILLED for log in self.children)

    def values(self) -> tuple[int, ...]:
        if self.split is Split.FINISHED:
            return tuple(log[-1].value for log in self.children)
        return self.parent[-1].values

    def log_parent(self, values: tuple[int, ...], is_sealed: bool) -> "Cluster":
        return self._replace(parent=(*self.parent, Parent(len(self.parent), values, is_sealed)))

    def log_child(self, key: int, child: Child) -> "Cluster":
        logs = ((*log, child) if at == key else log for at, log in enumerate(self.children))
        return self._replace(children=tuple(logs))


class Disks(NamedTuple):
    """The newest metadata and the best copy of each shard. A quorum implies the whole log."""

    split: Split
    seal: int | None
    parent: Parent | None
    children: tuple[Child | None, ...]
    has_parent_quorum: bool
    has_child_quorums: bool


class Result(NamedTuple):
    rescued: tuple[int, ...]
    warns: bool
    recovered: tuple[int, ...] | None


def steps(cluster: Cluster, bug: Bug | None) -> Iterator[Cluster]:
    """Yields the states that follow `cluster`."""
    parent = cluster.parent[-1]
    if cluster.split is Split.BEGUN:
        yield cluster._replace(split=Split.ABORTED)
        if not parent.is_sealed:
            yield cluster.log_parent(parent.values, True)
        if cluster.is_filled():
            yield cluster._replace(split=Split.FINISHED)
    if cluster.split is Split.ABORTED and parent.is_sealed:
        yield cluster.log_parent(parent.values, False)
    for key in KEYS:
        child = cluster.children[key][-1]
        if not parent.is_sealed and parent.values[key] == OLD:
            yield cluster.log_parent((*parent.values[:key], NEW, *parent.values[key + 1 :]), False)
        stage = Stage.FILLED if parent.is_sealed else Stage.COPIED
        if cluster.split is Split.BEGUN and child.stage < stage:
            yield cluster.log_child(key, Child(stage, parent.position, parent.values[key]))
        if cluster.split is Split.FINISHED:
            is_active = child.stage is Stage.ACTIVE
            if not is_active:
                yield cluster.log_child(key, child._replace(stage=Stage.ACTIVE))
            if child.value == OLD and (is_active or bug is Bug.WRITE_BEFORE_ACTIVATION):
                yield cluster.log_child(key, child._replace(value=NEW))


def disasters(cluster: Cluster) -> Iterator[Disks]:
    """Yields everything that may survive. A finish is proposed only for filled children."""
    splits = [one for one in Split if one is not Split.FINISHED or cluster.is_filled()]
    whole, seal = tuple(log[-1] for log in cluster.children), cluster.seal()
    for split, parent in product(splits, (None, *cluster.parent)):
        for children in product(*((None, *log) for log in cluster.children)):
            quorums = parent == cluster.parent[-1], children == whole
            recorded_seal = seal if split is Split.FINISHED else None
            yield Disks(split, recorded_seal, parent, children, *quorums)


def supersedes_parent(child: Child | None, disks: Disks, bug: Bug | None) -> bool:
    """Returns whether the child's key is read from the child."""
    if child is None:
        return False
    if child.stage is Stage.ACTIVE and bug is not Bug.METADATA_DECIDES:
        return True
    if child.stage is Stage.FILLED and bug is Bug.FILLED_MEANS_FINISHED:
        return True
    if child.stage is Stage.COPYING:
        return bug is Bug.PARTIAL_CHILD_READ and disks.split is Split.FINISHED
    if (parent := disks.parent) is None:
        return disks.split in (Split.BEGUN, Split.FINISHED)
    has_reopened = disks.seal is not None and parent.position > disks.seal and not parent.is_sealed
    lags = child.stage is Stage.COPIED and child.through < parent.position
    return (
        disks.split is Split.FINISHED
        and (not has_reopened or bug is Bug.REOPENED_PARENT_IGNORED)
        and (not lags or bug is Bug.LAGGING_CHILD_READ)
    )


def run_tools(disks: Disks, bug: Bug | None) -> Result:
    is_proven = any(supersedes_parent(child, disks, bug) for child in disks.children)
    if disks.split is Split.BEGUN and is_proven:
        disks = disks._replace(split=Split.FINISHED)
    uses_child = [supersedes_parent(child, disks, bug) for child in disks.children]
    of_parent = disks.parent.values if disks.parent else (LOST, LOST)
    of_children = tuple(child.value if child else LOST for child in disks.children)
    rescued = tuple((of_children if uses_child[key] else of_parent)[key] for key in KEYS)
    if disks.split is Split.FINISHED:
        serving, fits = of_children, all(uses_child) or disks.parent is None
        is_enough = disks.has_child_quorums and (
            disks.has_parent_quorum or bug is Bug.RETIRED_PARENT_NOT_COUNTED
        )
    else:
        serving, fits = of_parent, not any(uses_child)
        is_sealed = disks.parent is not None and disks.parent.is_sealed
        knows_children = disks.split is Split.BEGUN and disks.has_child_quorums
        is_enough = disks.has_parent_quorum and (
            not is_sealed or knows_children or bug is Bug.SEAL_GIVES_NO_WARNING
        )
    recovers = fits or bug is Bug.RECOVER_NEVER_REFUSES
    return Result(rescued, not (fits and is_enough), serving if recovers else None)


def violation(cluster: Cluster, disks: Disks, result: Result) -> str | None:
    is_whole = disks.has_parent_quorum and disks.has_child_quorums
    if result.rescued != cluster.values() and (is_whole or not result.warns):
        return "whole logs lose a write" if is_whole else "a write is lost without a warning"
    for key, child in enumerate(disks.children):
        in_parent = disks.parent.values[key] if disks.parent else LOST
        in_child = child.value if child and child.stage is Stage.ACTIVE else LOST
        if result.rescued[key] < max(in_parent, in_child):
            return "the rescue discards surviving data"
    if result.recovered not in (None, result.rescued):
        return "recover discards surviving data"
    awaits_unseal = disks.split is Split.ABORTED and cluster.parent[-1].is_sealed
    is_troubled = (result.warns and not awaits_unseal) or result.recovered is None
    if is_whole and disks.split in (Split.BEGUN, cluster.split) and is_troubled:
        return "a needless warning or refusal"
    return None


def explore(bug: Bug | None) -> tuple[int, str | None]:
    """Returns the number of disasters that were checked, and the first violation."""
    pending, seen, count = [Cluster()], {Cluster()}, 0
    while pending:
        cluster = pending.pop()
        for disks in disasters(cluster):
            count += 1
            if found := violation(cluster, disks, run_tools(disks, bug)):
                return count, found
        following = [one for one in steps(cluster, bug) if one not in seen]
        seen.update(following)
        pending += following
    return count, None


def main() -> int:
    failures = 0
    for bug in (None, *Bug):
        count, found = explore(bug)
        print(f"{bug.name if bug else 'the rules'}: {found or 'no violation'} ({count} disasters)")
        failures += (bug is None) != (found is None)
    return failures


if __name__ == "__main__":
    sys.exit(main())
