"""Exhaustive model of the merge of two empty shards into a new one. See README.md.

Shards 0 and 1 are the parents, and own the key with their number. Shard 2 is the child.
"""

import sys
from collections import deque
from collections.abc import Iterator
from itertools import product
from typing import NamedTuple

from handover import GENERATION, KEYS, put

CHILD = 2
ATTEMPTS = 2


class Entry(NamedTuple):
    """An entry in the log of a shard. Only a batch has an idempotency record."""

    kind: str
    keys: tuple[int, ...] = ()
    attempt: int = 0


Log = tuple[Entry, ...]
History = tuple[str, ...]


class State(NamedTuple):
    """The three shards, the metadata group and the clients."""

    attempt: int = 0  # All earlier attempts were aborted.
    stage: str = "idle"  # Then "merging", and "merged" or "idle".
    reported: tuple[bool, ...] = (False, False)
    reports: frozenset[tuple[int, int]] = frozenset()  # Parents and attempts, in the network.
    logs: tuple[Log, ...] = ((), (), ())
    generations: tuple[int, ...] = (0, 1, 0)
    truth: tuple[History, ...] = ((), ())  # The acknowledged writes of each key.
    issued: tuple[int, ...] = (0, 0)  # The greatest revision of each key.
    prepared: bool = False  # Whether shard 1 has a prepared put.
    forced: bool = False
    cursor: tuple[int, ...] = (0, 0)  # The watch's position in each parent, or in the child.
    seen: tuple[History, ...] = ((), ())
    violation: str = ""


Steps = Iterator[tuple[str, State]]

SCENARIOS = ("watch", "batch", "transaction", "fence", "force", "rescue")
SHORTCUTS = {
    "MergeDropsKeys": ("watch", "outdated read"),
    "FinishWithOneSeal": ("watch", "outdated read"),
    "LateReportCounts": ("watch", "outdated read"),
    "AbortKeepsReport": ("watch", "outdated read"),
    "UnsealOnTimeout": ("watch", "outdated read"),
    "ChildFollowsLowerGeneration": ("watch", "revision not increasing"),
    "WatchSkipsOtherParent": ("watch", "wrong events"),
    "MergeDropsRecords": ("batch", "applied twice"),
    "BatchSendsHalves": ("batch", "false replay"),
    "SealIgnoresPrepared": ("transaction", "outdated read"),
    "FenceOfLowerParent": ("fence", "fence lost"),
    "ForceKeepsMerge": ("force", "outdated read"),
    "RescueTrustsFinish": ("rescue", "rescue loses a write"),
    "RescueIgnoresActiveChild": ("rescue", "rescue loses a write"),
    "RescueReadsLaggingParent": ("rescue", "rescue revives a key"),
    "NoUnseal": ("transaction", "stuck"),
}


def writes(log: Log, key: int) -> History:
    return tuple(e.kind for e in log if key in e.keys)


def exists(history: History) -> bool:
    return bool(history) and history[-1] != "delete"


def has(log: Log, kind: str) -> bool:
    return any(e.kind == kind for e in log)


def seal_of(log: Log) -> int:
    """Returns the attempt for which a parent is sealed, or 0."""
    return next((e.attempt for e in reversed(log) if e.kind in ("seal", "unseal")), 0)


def owners(s: State, key: int) -> list[int]:
    """Returns the shards that serve a key. A parent's view may lack the finish."""
    return [key] * (not seal_of(s.logs[key])) + [CHILD] * bool(s.logs[CHILD])


def append(s: State, shard: int, entry: Entry) -> State:
    revision = s.generations[shard] * GENERATION + len(s.logs[shard]) + 1
    for k in entry.keys:
        if entry.kind in s.truth[k]:
            return s._replace(violation="applied twice")
        if revision <= s.issued[k]:
            return s._replace(violation="revision not increasing")
        s = s._replace(
            truth=put(s.truth, k, (*s.truth[k], entry.kind)), issued=put(s.issued, k, revision)
        )
    return s._replace(logs=put(s.logs, shard, (*s.logs[shard], entry)))


def abort(s: State, bug: str) -> State:
    reported = s.reported if bug == "AbortKeepsReport" else (False, False)
    return s._replace(stage="idle", reported=reported)


def metadata_steps(s: State, bug: str) -> Steps:
    if s.stage == "idle" and s.attempt < ATTEMPTS:
        last = s.generations[0] if bug == "ChildFollowsLowerGeneration" else max(s.generations[:2])
        generations = put(s.generations, CHILD, last + 1)
        yield "begin", s._replace(attempt=s.attempt + 1, stage="merging", generations=generations)
    if s.stage == "merging":
        yield "abort", abort(s, bug)
        for parent, attempt in sorted(s.reports):
            if attempt == s.attempt or bug == "LateReportCounts":
                reported = put(s.reported, parent, True)
                stage = "merged" if all(reported) or bug == "FinishWithOneSeal" else "merging"
                yield f"commit report {parent}", s._replace(reported=reported, stage=stage)


def shard_steps(s: State, bug: str) -> Steps:
    for k in KEYS:
        log, seal = s.logs[k], seal_of(s.logs[k])
        if not seal and not (k == 1 and s.prepared and bug != "SealIgnoresPrepared"):
            # An outdated view may show an attempt that was aborted.
            for attempt in range(max((e.attempt for e in log), default=0) + 1, s.attempt + 1):
                yield f"seal {k}", append(s, k, Entry("seal", attempt=attempt))
        if not seal:
            continue
        has_key = exists(writes(log, k)) and bug != "MergeDropsKeys"
        if not has_key and (not has(log, "batch") or bug == "MergeDropsRecords"):
            yield f"report {k}", s._replace(reports=s.reports | {(k, seal)})
        is_aborted = seal < s.attempt or s.stage == "idle"
        if (is_aborted and bug != "NoUnseal") or bug == "UnsealOnTimeout":
            yield f"unseal {k}", append(s, k, Entry("unseal"))
    if s.stage == "merged" and not s.logs[CHILD]:
        t = append(s, CHILD, Entry("activate"))
        if any(has(log, "fence") for log in s.logs[: 1 if bug == "FenceOfLowerParent" else 2]):
            t = append(t, CHILD, Entry("fence"))
        yield "activate", t


def request_steps(s: State, scenario: str, bug: str) -> Steps:
    for k in KEYS:
        for shard in owners(s, k):
            if s.truth[k] in (("put",), ("batch",)):
                yield f"delete {k} on {shard}", append(s, shard, Entry("delete", (k,)))
            elif k == 1 and scenario in ("watch", "force", "rescue") and not exists(s.truth[k]):
                kind = "put again" if s.truth[k] else "put"
                yield f"{kind} on {shard}", append(s, shard, Entry(kind, (k,)))
            if scenario == "fence" and not has(s.logs[shard], "fence"):
                yield f"fence {shard}", append(s, shard, Entry("fence"))
            if scenario == "batch":
                yield f"batch {k} on {shard}", run_batch(s, shard, k, bug)
    if scenario == "transaction" and not s.truth[1] and 1 in owners(s, 1):
        yield "prepare", s._replace(prepared=True)
    if s.prepared:
        yield "resolve", append(s, 1, Entry("put", (1,)))._replace(prepared=False)


def run_batch(s: State, shard: int, key: int, bug: str) -> State:
    """Sends the part of a batch that contains `key`, for the first time or again."""
    keys = KEYS if shard == CHILD and bug != "BatchSendsHalves" else (key,)
    if not has(s.logs[shard], "batch"):
        return append(s, shard, Entry("batch", keys))
    return s if "batch" in s.truth[key] else s._replace(violation="false replay")


def force_steps(s: State, bug: str) -> Steps:
    if not s.forced and s.stage != "merged":
        t = s if bug == "ForceKeepsMerge" else abort(s, bug)
        t = t._replace(forced=True, generations=put(s.generations, 1, s.generations[1] + 1))
        for keep in range(len(s.logs[1]) + 1):
            log = s.logs[1][:keep]
            logs, truth = put(s.logs, 1, log), put(s.truth, 1, writes(log, 1))
            yield f"force 1, keeping {keep}", t._replace(logs=logs, truth=truth)


def watch_steps(s: State, bug: str) -> Steps:
    shards = KEYS if len(s.cursor) == 2 else (CHILD,)
    unread = [s.logs[shard][at:] for shard, at in zip(shards, s.cursor, strict=True)]
    for i, log in enumerate(unread):
        if log:
            seen = tuple(s.seen[k] + writes(log, k) for k in KEYS)
            cursor = put(s.cursor, i, s.cursor[i] + len(log))
            yield f"watch {shards[i]}", s._replace(cursor=cursor, seen=seen)
    must_wait = all(unread) if bug == "WatchSkipsOtherParent" else any(unread)
    if s.stage == "merged" and shards == KEYS and not must_wait:
        yield "watch switches", s._replace(cursor=(0,))


def actions(s: State, scenario: str, bug: str) -> Steps:
    yield from metadata_steps(s, bug)
    yield from shard_steps(s, bug)
    yield from request_steps(s, scenario, bug)
    if scenario == "force":
        yield from force_steps(s, bug)
    if scenario == "watch":
        yield from watch_steps(s, bug)


def check_rescue(s: State, bug: str) -> str:
    """Rescues key 1 from all prefixes of the logs. A finish in the metadata may be uncommitted."""
    parent, child = s.logs[1:]
    reported = [a for a in range(1, ATTEMPTS + 1) if {(0, a), (1, a)} <= s.reports]
    seals = [0, *(parent.index(Entry("seal", attempt=a)) + 1 for a in reported)]
    for seal, kept, child_kept in product(seals, range(len(parent) + 1), range(len(child) + 1)):
        history = writes(parent[:kept], 1)
        is_emptied = seal > 0 and (kept <= seal or bug == "RescueTrustsFinish")
        found = exists(history) and (not is_emptied or bug == "RescueReadsLaggingParent")
        if child_kept and (seal or bug != "RescueIgnoresActiveChild"):
            found = exists(writes(child[:child_kept], 1))
        latest = parent + child[:child_kept] if child_kept else parent[: max(kept, seal)]
        if found != exists(writes(latest, 1)):
            return "rescue revives a key" if found else "rescue loses a write"
    return ""


def check(s: State, scenario: str, bug: str) -> str:
    """Returns the violation in a state, or an empty string."""
    for k in KEYS:
        for shard in owners(s, k):
            if exists(writes(s.logs[shard], k)) != exists(s.truth[k]):
                return "outdated read"
            if has(s.logs[k], "fence") and not has(s.logs[shard], "fence"):
                return "fence lost"
        has_all = s.cursor == (len(s.logs[CHILD]),) and seal_of(s.logs[k])
        if s.seen[k] != s.truth[k][: None if has_all else len(s.seen[k])]:
            return "wrong events"
    return check_rescue(s, bug) if scenario == "rescue" else ""


def explore(scenario: str, bug: str) -> tuple[int, str, list[str]]:
    """Returns the number of states, and a violation with its shortest trace, if any."""
    traces: dict[State, list[str]] = {State(): []}
    queue = deque([State()])
    while queue:
        s = queue.popleft()
        steps = [(name, t) for name, t in actions(s, scenario, bug) if t != s]
        # No step can be undone, so every run ends. Both keys must then be served.
        if not steps and not all(owners(s, k) for k in KEYS):
            return len(traces), "stuck", traces[s]
        for name, t in steps:
            if t not in traces:
                traces[t] = [*traces[s], name]
                if why := t.violation or check(t, scenario, bug):
                    return len(traces), why, traces[t]
                queue.append(t)
    assert any(s.logs[CHILD] for s in traces), "no merge ever finished"
    return len(traces), "", []


def main() -> int:
    passed, total = True, 0
    for scenario in SCENARIOS:
        states, why, steps = explore(scenario, "")
        print(f"design, {scenario}: {states} states, {why or 'holds'} {'; '.join(steps)}")
        passed, total = passed and not why, total + states
    print(f"{total} states in all")
    for bug, (scenario, expected) in SHORTCUTS.items():
        _, why, steps = explore(scenario, bug)
        print(f"{bug}: {why or 'NOT REFUTED'}: {'; '.join(steps)}")
        passed = passed and why == expected
    return 0 if passed else 1


if __name__ == "__main__":
    sys.exit(main())
