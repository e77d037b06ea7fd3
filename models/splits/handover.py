"""Exhaustive model of the handover from a parent shard to two children. See README.md."""

import sys
from collections import deque
from collections.abc import Iterator
from typing import NamedTuple, TypeVar

KEYS = (0, 1)
GENERATION = 100  # The number of revisions in one generation.
FIRST = ("initial", 0)

T = TypeVar("T")
# A value is the key's whole history of requests and revisions, so a lost or repeated write shows.
Value = tuple[tuple[str, int], ...]
Requests = dict[str, tuple[int, ...]]


class Entry(NamedTuple):
    """An entry in the log of the parent."""

    kind: str
    request: str
    keys: tuple[int, ...]
    revision: int


class Child(NamedTuple):
    """The shard that inherits one key."""

    position: int | None = None  # The number of the parent's entries that it has imported.
    value: Value = ()
    records: frozenset[str] = frozenset()  # Its idempotency records.
    filled: bool = False
    events: Value = ()


class State(NamedTuple):
    """The three shards, the metadata group and the clients."""

    views: tuple[str, ...] = ("none",)  # Every state that the split has had in the metadata.
    log: tuple[Entry, ...] = ()
    generation: int = 0
    child_generation: int = 0
    children: tuple[Child, ...] = (Child(), Child())
    reports: tuple[bool, ...] = (False, False)
    truth: tuple[Value, ...] = ((FIRST,),) * 2  # The acknowledged writes of each key.
    issued: tuple[int, ...] = (0, 0)  # The greatest revision of each key.
    inbound: str = "new"  # A transaction on key 1 in which the parent is a participant.
    outbound: str = "prepared"  # A transaction on key 0 whose home shard is the parent.
    forced: bool = False
    cursor: int | tuple[int, ...] = 0  # The watch's position in the parent, or in each child.
    seen: tuple[Value, ...] = ((FIRST,),) * 2
    violation: str = ""


Steps = Iterator[tuple[str, State]]

SCENARIOS: dict[str, tuple[Requests, set[str]]] = {
    "retries and watch": ({"a": (0,), "b": (1,), "batch": (0, 1)}, {"watch"}),
    "transactions": ({"batch": (0, 1)}, {"inbound", "outbound"}),
    "transaction and watch": ({"batch": (0, 1)}, {"inbound", "watch"}),
    "accepted loss": ({"a": (0,), "batch": (0, 1)}, {"force"}),
}
SHORTCUTS = {
    "FinishWithoutSeal": "outdated read",
    "FinishBeforeTail": "outdated read",
    "SealedParentReads": "outdated read",
    "ChildServesBeforeFinish": "outdated read",
    "UnsealOnTimeout": "outdated read",
    "UnsealOnOldView": "outdated read",
    "SealIgnoresPrepared": "outdated read",
    "DecideAfterSeal": "outdated read",
    "ForceKeepsSplit": "outdated read",
    "RetireWithDecisions": "partial transaction",
    "RecordsFollowFirstKey": "applied twice",
    "ChildKeepsGeneration": "revision not increasing",
    "WatchSkipsParentTail": "wrong events",
    "ImportEmitsEvents": "wrong events",
    "NoUnseal": "stuck",
}
# The scenario that a shortcut needs, unless the smallest one refutes it.
NEEDS = {
    "DecideAfterSeal": "transactions",
    "RetireWithDecisions": "transactions",
    "ForceKeepsSplit": "accepted loss",
}


def put(items: tuple[T, ...], index: int, item: T) -> tuple[T, ...]:
    return (*items[:index], item, *items[index + 1 :])


def writes(log: tuple[Entry, ...], key: int) -> Value:
    return tuple((e.request, e.revision) for e in log if key in e.keys)


def is_sealed(s: State) -> bool:
    kinds = [e.kind for e in s.log]
    return "seal" in kinds and "unseal" not in kinds


def is_locked(s: State, key: int) -> bool:
    return key == 1 and s.inbound in ("prepared", "committed", "aborted")


def child_serves(s: State, key: int, bug: str) -> bool:
    return "finished" in s.views or (bug == "ChildServesBeforeFinish" and s.children[key].filled)


def commit(s: State, request: str, key: int, revision: int) -> State:
    """Records a write in the history that clients are promised."""
    if any(name == request for name, _ in s.truth[key]):
        return s._replace(violation="applied twice")
    if revision <= s.issued[key]:
        return s._replace(violation="revision not increasing")
    return s._replace(
        truth=put(s.truth, key, s.truth[key] + ((request, revision),)),
        issued=put(s.issued, key, revision),
    )


def append(s: State, kind: str, request: str = "", keys: tuple[int, ...] = ()) -> State:
    revision = s.generation * GENERATION + len(s.log) + 1
    for key in keys:
        s = commit(s, request, key, revision)
    return s._replace(log=(*s.log, Entry(kind, request, keys, revision)))


def child_write(s: State, request: str, key: int) -> State:
    c = s.children[key]
    revision = s.child_generation * GENERATION + len(c.events) + 1
    event = ((request, revision),)
    c = c._replace(value=c.value + event, records=c.records | {request}, events=c.events + event)
    return commit(s, request, key, revision)._replace(children=put(s.children, key, c))


def copy(s: State, key: int, end: int, bug: str) -> State:
    """Imports the base, or one more entry."""
    c = s.children[key]
    is_base = c.position is None
    entries = s.log[c.position or 0 : end]
    records = {
        e.request
        for e in entries
        if e.keys and (bug != "RecordsFollowFirstKey" or e.keys[0] == key)
    }
    new = writes(entries, key)
    c = Child(
        end,
        ((FIRST,) if is_base else c.value) + new,
        c.records | records,
        any(e.kind == "seal" for e in entries),
        c.events + (new if bug == "ImportEmitsEvents" else ()),
    )
    return s._replace(children=put(s.children, key, c))


def force_parent(s: State, keep: int) -> State:
    log = s.log[:keep]
    return s._replace(
        log=log, generation=s.generation + 1, truth=tuple((FIRST, *writes(log, k)) for k in KEYS)
    )


def exists(s: State) -> bool:
    return s.views[-1] != "removed"


def is_open(s: State) -> bool:
    return exists(s) and not is_sealed(s)


def view(s: State, name: str) -> State:
    return s._replace(views=(*s.views, name))


def actions(s: State, requests: Requests, features: set[str], bug: str) -> Steps:
    """Yields the name and the result of every step that is possible in a state."""
    yield from metadata_steps(s, bug)
    yield from handover_steps(s, bug)
    yield from request_steps(s, requests, bug)
    yield from transaction_steps(s, features, bug)
    if "force" in features:
        yield from force_steps(s, bug)
    if "watch" in features:
        yield from watch_steps(s, bug)


def metadata_steps(s: State, bug: str) -> Steps:
    if s.views[-1] == "none":
        step = bug != "ChildKeepsGeneration"
        yield "begin", view(s, "filling")._replace(child_generation=s.generation + step)
    if s.views[-1] == "filling":
        yield "abort", view(s, "aborted")
        if all(s.reports):
            yield "finish", view(s, "finished")
    if s.views[-1] == "finished" and (s.outbound != "decided" or bug == "RetireWithDecisions"):
        yield "remove parent", view(s, "removed")


def handover_steps(s: State, bug: str) -> Steps:
    if "filling" in s.views and exists(s):
        if all(e.kind != "seal" for e in s.log) and (
            not is_locked(s, 1) or bug == "SealIgnoresPrepared"
        ):
            yield "seal", append(s, "seal")
        for k, c in enumerate(s.children):
            if c.position is None:
                yield f"base {k}", copy(s, k, len(s.log), bug)
                continue
            if not c.filled and c.position < len(s.log):
                yield f"tail {k}", copy(s, k, c.position + 1, bug)
            if (
                c.filled
                or (bug == "FinishBeforeTail" and is_sealed(s))
                or (bug == "FinishWithoutSeal" and c.position == len(s.log))
            ):
                yield f"report {k}", s._replace(reports=put(s.reports, k, True))
    if is_sealed(s) and exists(s) and bug != "NoUnseal":
        for v in s.views:
            if v == "aborted" or (bug, v) in (
                ("UnsealOnTimeout", "filling"),
                ("UnsealOnOldView", "none"),
            ):
                yield f"unseal in view '{v}'", append(s, "unseal")


def request_steps(s: State, requests: Requests, bug: str) -> Steps:
    for request, keys in requests.items():
        if (
            is_open(s)
            and all(e.request != request for e in s.log)
            and not any(is_locked(s, k) for k in keys)
        ):
            yield f"{request} on parent", append(s, "write", request, keys)
        for k in keys:
            if child_serves(s, k, bug) and request not in s.children[k].records:
                yield f"{request} on child {k}", child_write(s, request, k)


def transaction_steps(s: State, features: set[str], bug: str) -> Steps:
    if "inbound" in features:
        if s.inbound == "new" and is_open(s):
            yield "prepare", s._replace(inbound="prepared")
        if s.inbound == "prepared":
            yield "home commits", s._replace(inbound="committed")
            yield "home aborts", s._replace(inbound="aborted")
        if s.inbound == "committed" and exists(s):
            yield "resolve", append(s, "write", "inbound", (1,))._replace(inbound="done")
        if s.inbound == "aborted":
            yield "unlock", s._replace(inbound="done")
    if "outbound" in features:
        if s.outbound == "prepared":
            yield "presume abort", s._replace(outbound="done")
            if is_open(s) or (exists(s) and bug == "DecideAfterSeal"):
                yield "decide", append(s, "write", "outbound", (0,))._replace(outbound="decided")
        if s.outbound == "decided":  # a removed home shard means "abort"
            yield "inquire", s._replace(outbound="done" if exists(s) else "partial")


def force_steps(s: State, bug: str) -> Steps:
    if not s.forced and "finished" not in s.views:
        t = view(s, "aborted") if s.views[-1] == "filling" and bug != "ForceKeepsSplit" else s
        t = t._replace(forced=True)
        for keep in range(len(s.log) + 1):
            yield f"force parent, keeping {keep}", force_parent(t, keep)
        for k in KEYS if s.views[-1] == "filling" else ():
            yield f"force child {k}", t._replace(children=put(t.children, k, Child()))


def watch_steps(s: State, bug: str) -> Steps:
    if isinstance(s.cursor, int) and exists(s):
        if s.cursor < len(s.log):
            seen = tuple(s.seen[k] + writes(s.log[s.cursor : s.cursor + 1], k) for k in KEYS)
            yield "watch parent", s._replace(cursor=s.cursor + 1, seen=seen)
        at_seal = s.cursor > 0 and s.log[s.cursor - 1].kind == "seal"
        if s.views[-1] == "finished" and (at_seal or bug == "WatchSkipsParentTail"):
            yield "watch switches", s._replace(cursor=(0, 0))
    if isinstance(s.cursor, tuple):
        for k, c in enumerate(s.children):
            if s.cursor[k] < len(c.events):
                yield (
                    f"watch child {k}",
                    s._replace(
                        cursor=put(s.cursor, k, s.cursor[k] + 1),
                        seen=put(s.seen, k, s.seen[k] + (c.events[s.cursor[k]],)),
                    ),
                )


def check(s: State, bug: str) -> str:
    """Returns the violation in a state, or an empty string."""
    parent_reads = s.views[-1] != "removed" and (not is_sealed(s) or bug == "SealedParentReads")
    for k, c in enumerate(s.children):
        if parent_reads and not is_locked(s, k) and (FIRST, *writes(s.log, k)) != s.truth[k]:
            return "outdated read"
        if child_serves(s, k, bug) and (
            c.value != s.truth[k] or (k == 1 and s.inbound == "committed")
        ):
            return "outdated read"
        if s.seen[k] != s.truth[k][: len(s.seen[k])]:
            return "wrong events"
        if isinstance(s.cursor, tuple) and s.cursor[k] == len(c.events) and s.seen[k] != s.truth[k]:
            return "wrong events"
    return "partial transaction" if s.outbound == "partial" else ""


def explore(scenario: str, bug: str) -> tuple[int, str, list[str]]:
    """Returns the number of states, and a violation with its shortest trace, if any."""
    numbers, origins, queue = {State(): 0}, [(0, "")], deque([State()])
    sources: list[list[int]] = [[]]

    def trace(n: int) -> list[str]:
        return [*trace(origins[n][0]), origins[n][1]] if n else []

    while queue:
        s = queue.popleft()
        n = numbers[s]
        for name, t in actions(s, *SCENARIOS[scenario], bug):
            m = numbers.setdefault(t, len(origins))
            if m == len(origins):
                if why := t.violation or check(t, bug):
                    return len(origins), why, [*trace(n), name]
                origins.append((n, name))
                sources.append([])
                queue.append(t)
            sources[m].append(n)
    assert any(s.views[-1] == "removed" for s in numbers), "no split ever finished"
    # From every state, the split can still end with both keys served.
    todo = [
        n
        for s, n in numbers.items()
        if not is_locked(s, 1)
        and (s.views[-1] == "removed" or (s.views[-1] == "aborted" and not is_sealed(s)))
    ]
    live = set(todo)
    while todo:
        new = set(sources[todo.pop()]) - live
        live |= new
        todo += new
    stuck = next((n for n in range(len(origins)) if n not in live), None)
    return (len(origins), "", []) if stuck is None else (len(origins), "stuck", trace(stuck))


def main() -> int:
    passed, total = True, 0
    for name in SCENARIOS:
        states, why, steps = explore(name, "")
        print(f"design, {name}: {states} states, {why or 'holds'} {'; '.join(steps)}")
        passed, total = passed and not why, total + states
    print(f"{total} states in all")
    for bug, expected in SHORTCUTS.items():
        _, why, steps = explore(NEEDS.get(bug, "transaction and watch"), bug)
        print(f"{bug}: {why or 'NOT REFUTED'}: {'; '.join(steps)}")
        passed = passed and why == expected
    return 0 if passed else 1


if __name__ == "__main__":
    sys.exit(main())
