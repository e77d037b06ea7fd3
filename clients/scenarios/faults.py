"""Runs all SDKs together on one cluster, while it freezes and then kills a shard's leader.

Each SDK has a worker, whose arguments are the URLs of the nodes. It reads lines of the form
`VERB NAMESPACE KEY`, and replies with a number, or with the outcome and the text of an error:

- `get` reads a number, which is 0 for a missing key.
- `update` adds 1 with the SDK's compare-and-set loop, and `increment` adds 1 to a counter.
- `watch` replies with 0, and then with every value that is put under the prefix.

The checks do not depend on speed. A fault lasts until every worker has made progress during it.
The timeout of the workers exceeds the driver's patience, so they must detect a frozen node.
"""

import os
import signal
import sys
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from cluster import PATIENCE, create_namespace, has_namespace, preferred_leader
from launcher import Cluster, Node, Process, wait_until

HERE = Path(__file__).resolve().parent
STEPS = 8
UPDATE, INCREMENT = "update strong updated", "increment strong incremented"
EVENTUAL_INCREMENT = "increment eventual visits"


class Sdk:
    """A worker that writes and a worker that watches, with all their replies."""

    def __init__(self, writer: Process, watcher: Process) -> None:
        self.writer, self.watcher = writer, watcher
        self.replies: dict[str, list[str]] = defaultdict(list)
        self.events = self.steps = 0
        self.step_times: list[float] = []

    def step(self, commands: list[str]) -> None:
        """Runs the commands, and waits until the watch has delivered this step's update."""
        started = time.monotonic()
        for command in commands:
            reply = self.writer.ask(command, PATIENCE)
            may_fail = command == EVENTUAL_INCREMENT and reply.startswith(("unknown ", "applied "))
            assert reply.isdigit() or may_fail, f"{self.writer.args!r}: {command}: {reply}"
            self.replies[command].append(reply)
        self.expect_events(int(self.replies[UPDATE][-1]))
        self.step_times.append(time.monotonic() - started)
        self.steps += 1

    def expect_events(self, last: int) -> None:
        while self.events < last:
            self.events += 1
            event = self.watcher.expect_line(PATIENCE)
            assert event == str(self.events), f"{self.watcher.args!r}: {event} for {self.events}"


def workers(work: Path) -> dict[str, list[str | Path]]:
    commands: dict[str, list[str | Path]] = {
        "Python": [sys.executable, HERE / "worker.py", "blocking"],
        "Python asyncio": [sys.executable, HERE / "worker.py", "asyncio"],
        "Node.js": ["node", work / "worker.mjs"],
    }
    target = Path(os.environ.get("CARGO_TARGET_DIR", "target"))
    rust = target / "debug/examples/scenario_worker"
    if "RUST_WORKER" in os.environ or rust.exists():
        commands["Rust"] = [os.environ.get("RUST_WORKER", rust)]
    else:
        print(f"=== scenarios of the Rust client: SKIPPED, {rust} is not built")
    return commands


def run(cluster: Cluster, work: Path) -> dict[str, dict[str, float]]:
    """Returns the seconds of the longest step, by fault and SDK. One node stays dead."""
    create_namespace(cluster.nodes[0], "eventual", conflicts="pn-counter")
    create_namespace(cluster.nodes[0], "strong", mode="strong")
    wait_until(
        "all nodes have the namespaces",
        lambda: all(has_namespace(node, "strong") for node in cluster.nodes),
        PATIENCE,
    )
    urls = [node.url for node in cluster.nodes]
    with ExitStack() as running:
        sdks = {}
        for name, command in workers(work).items():
            writer = running.enter_context(Process([*command, *urls], is_piped=True))
            watcher = running.enter_context(Process([*command, *urls], is_piped=True))
            sdks[name] = Sdk(writer, watcher)
        victim = preferred_leader(cluster, "strong")
        for sdk in sdks.values():
            # These reads let the watcher discover the ring, so that it connects to the victim.
            for _ in range(STEPS):
                for worker in (sdk.watcher, sdk.writer):
                    assert worker.ask("get strong updated", PATIENCE) == "0"
        for sdk in sdks.values():
            assert sdk.watcher.ask("watch strong updated", PATIENCE) == "0"
        # An eventual write would wait for the frozen node, which alone knows its outcome.
        commands = [UPDATE, INCREMENT, "get eventual visits"]
        frozen = survive(sdks, commands, victim, signal.SIGSTOP)
        victim.process.send_signal(signal.SIGCONT)
        victim = preferred_leader(cluster, "strong")
        killed = survive(sdks, [*commands, EVENTUAL_INCREMENT], victim, signal.SIGKILL)
        verify(list(sdks.values()))
    return {"frozen": frozen, "killed": killed}


def survive(
    sdks: dict[str, Sdk], commands: list[str], victim: Node, fault: int
) -> dict[str, float]:
    is_done = False

    def load(sdk: Sdk) -> None:
        while not is_done:
            sdk.step(commands)
            # Without a pause, the fastest SDK would win every compare-and-set.
            time.sleep(min(sdk.step_times[-1], 0.1))

    def wait_for_progress() -> None:
        goals = {sdk: sdk.steps + STEPS for sdk in sdks.values()}
        wait_until(
            "every SDK has made progress",
            lambda: (
                any(one.done() for one in loads)
                or all(sdk.steps >= goal for sdk, goal in goals.items())
            ),
            PATIENCE,
        )

    with ThreadPoolExecutor(len(sdks)) as pool:
        loads = [pool.submit(load, sdk) for sdk in sdks.values()]
        try:
            wait_for_progress()
            before = {sdk: sdk.steps for sdk in sdks.values()}
            victim.process.send_signal(fault)
            wait_for_progress()
        finally:
            is_done = True
            for one in loads:
                one.result()
    return {name: max(sdk.step_times[before[sdk] :]) for name, sdk in sdks.items()}


def verify(sdks: list[Sdk]) -> None:
    """Checks that no write or event was lost or repeated."""
    steps = sum(sdk.steps for sdk in sdks)
    ask = partial(sdks[0].writer.ask, seconds=PATIENCE)
    for command in (UPDATE, INCREMENT):
        # One more write reveals a late repetition, also to the watches.
        replies = [reply for sdk in sdks for reply in sdk.replies[command]] + [ask(command)]
        assert sorted(map(int, replies)) == list(range(1, steps + 2)), f"{command}: {replies}"
    for sdk in sdks:
        sdk.expect_events(steps + 1)
    replies = [reply for sdk in sdks for reply in sdk.replies[EVENTUAL_INCREMENT]]
    total = int(ask("get eventual visits"))
    assert sum(map(str.isdigit, replies)) <= total <= len(replies), f"{total} after {replies}"
