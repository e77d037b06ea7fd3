"""Measures the servers' CPU time for the first copy of a mirror. `run` starts it.

Each round copies the same keys in three ways, in rotating order, into a new namespace of a second
cluster. A result is the ratio of a mirror to the export and import of the same round.
"""

import argparse
import json
import os
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import median

from launcher import Node, Process, cluster, environment, node, wait_until

NAME = "bench"
# The options of the namespace, and the size of each value in bytes.
CASES = [
    ("--mode eventual", 100),
    ("--mode eventual", 10_000),
    ("--mode eventual", 2 << 20),
    ("--conflicts siblings", 100),
    ("--mode strong", 100),
    ("--mode strong", 10_000),
]
# An upper bound, in seconds, on one copy.
PATIENCE = 1800
# The seconds for which the background work of a copy still counts.
AFTERMATH = 1


def main() -> None:
    parser = argparse.ArgumentParser(prog="bench/mirror/run")
    add = parser.add_argument
    add("binary", type=lambda text: Path(text).resolve(), help="the binary under test")
    add("--keys", type=int, default=500_000, help="the most keys in a namespace")
    add("--megabytes", type=int, default=300, help="the most data in a namespace")
    add("--rounds", type=int, default=3, help="the measurements of each copy")
    add("--cluster", action="store_true", help="use three nodes on each side instead of one")
    options = parser.parse_args()

    print("| Namespace | Values | Keys | Export and import | Single copy | `--follow` |")
    print("|---|--:|--:|--:|--:|--:|")
    for flags, size in CASES:
        keys = max(1, min(options.keys, options.megabytes * 1_000_000 // size))
        policy = [*flags.split(), "--keep-changes", "1h"]
        with start(options) as source, start(options) as target:
            fill(source[0], policy, keys, size)
            rounds = [measure(source, target, policy, first) for first in range(options.rounds)]
        cells = [f"{median(times[0] for times in rounds):.2f} s"]
        for way in (1, 2):
            ratios = [times[way] / times[0] for times in rounds]
            cells.append(f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})")
        print(f"| `{flags}` | {size:,} B | {keys:,} | {' | '.join(cells)} |", flush=True)


@contextmanager
def start(options: argparse.Namespace) -> Iterator[list[Node]]:
    if options.cluster:
        with cluster(options.binary) as running:
            yield running.nodes
    else:
        with node(options.binary) as running:
            yield [running]


def command(server: Node, *words: str | Path) -> list[str | Path]:
    return [server.binary, "--url", server.url, "--quiet", *words]


def ringwood(server: Node, *words: str | Path, stdin: str = "") -> None:
    subprocess.check_output(command(server, *words), input=stdin, text=True, env=environment())


def fill(server: Node, policy: list[str], keys: int, size: int) -> None:
    ringwood(server, "namespace", "create", NAME, *policy)
    items = ({"key": f"k{n:09}", "value": os.urandom(size // 2).hex()} for n in range(keys))
    lines = "\n".join(map(json.dumps, items))
    ringwood(server, "-n", NAME, "import", "ndjson", "--encoding", "utf8", stdin=lines)
    time.sleep(AFTERMATH)


def measure(source: list[Node], target: list[Node], policy: list[str], first: int) -> list[float]:
    """Returns the CPU seconds of each way to copy. The way with the index `first` runs first."""
    ways = [export_and_import, copy_once, follow]
    times = [0.0] * len(ways)
    for offset in range(len(ways)):
        index = (first + offset) % len(ways)
        ringwood(target[0], "namespace", "create", NAME, *policy)
        before = cpu_seconds([*source, *target])
        ways[index](source[0], target[0])
        time.sleep(AFTERMATH)
        times[index] = cpu_seconds([*source, *target]) - before
        ringwood(target[0], "namespace", "drop", NAME, "--purge", "--yes")
        time.sleep(AFTERMATH)
    return times


def export_and_import(source: Node, target: Node) -> None:
    with tempfile.TemporaryDirectory() as directory:
        file = Path(directory) / "keys.ndjson"
        ringwood(source, "-n", NAME, "export", "ndjson", file)
        ringwood(target, "-n", NAME, "import", "ndjson", file)


def copy_once(source: Node, target: Node) -> None:
    ringwood(source, "mirror", NAME, NAME, "--to-url", target.url)


def follow(source: Node, target: Node) -> None:
    def is_following() -> bool:
        path = f"/v1/namespaces/{NAME}/positions/standby"
        return "lag_ms" in target.call("GET", path, may_fail=True)

    with Process(command(source, "mirror", NAME, NAME, "--follow", "--to-url", target.url)):
        wait_until("the standby follows", is_following, PATIENCE)


def cpu_seconds(nodes: list[Node]) -> float:
    ticks = 0
    for one in nodes:
        # The user time and the system time are the 12th and 13th fields after the name.
        fields = Path(f"/proc/{one.process.pid}/stat").read_text().rpartition(")")[2].split()
        ticks += int(fields[11]) + int(fields[12])
    return ticks / os.sysconf("SC_CLK_TCK")


main()
