"""Measures the longest pause of a writer during a switch. `run` starts it.

One writer puts new keys, and retries a refused put every 5 ms, on the other side if there is one.
A pause is the time between two acknowledgements. Afterwards every acknowledged key must exist.
"""

import argparse
import json
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http import HTTPStatus
from http.client import HTTPConnection
from itertools import pairwise
from pathlib import Path
from statistics import median
from threading import Event

from launcher import Node, Process, cluster, environment, node, wait_until

NAME = "bench"
VALUE = "v" * 100
WRITE_INTERVAL = 0.005
# An upper bound, in seconds, on the first copy.
PATIENCE = 1800


def main() -> None:
    parser = argparse.ArgumentParser(prog="bench/switch/run")
    add = parser.add_argument
    add("binary", type=lambda text: Path(text).resolve(), help="the binary under test")
    add("--keys", type=int, default=1_000_000, help="the keys in the namespace")
    add("--rounds", type=int, default=3, help="the measurements of each switch")
    add("--cluster", action="store_true", help="use three nodes instead of one")
    options = parser.parse_args()

    print("| Switch | Median pause | Longest pause | Command |\n|---|--:|--:|--:|")
    for mode in ("eventual", "strong"):
        with start(options) as first, start(options) as second:
            fill(first, mode, options.keys)
            report(f"Promotion, {mode}", promotions(first, second, options.rounds))
    with start(options) as only:
        fill(only, "eventual", options.keys)
        changes: dict[str, list[tuple[float, float]]] = {"strong": [], "eventual": []}
        for _ in range(options.rounds):
            for mode, results in changes.items():
                results.append(measure([only], "set", NAME, "--mode", mode, "--yes"))
                ringwood(only, "namespace", "purge", "--all", "--yes")
        for mode, results in changes.items():
            report(f"Change to {mode}", results)


@contextmanager
def start(options: argparse.Namespace) -> Iterator[Node]:
    if options.cluster:
        with cluster(options.binary) as running:
            yield running.nodes[0]
    else:
        with node(options.binary) as running:
            yield running


def ringwood(server: Node, *words: str, stdin: str = "") -> str:
    command = [str(server.binary), "--url", server.url, "--quiet", *words]
    return subprocess.check_output(command, input=stdin, text=True, env=environment())


def fill(server: Node, mode: str, keys: int) -> None:
    ringwood(server, "namespace", "create", NAME, "--mode", mode, "--keep-changes", "1h")
    lines = (json.dumps({"key": f"k{number:09}", "value": VALUE}) for number in range(keys))
    ringwood(server, "-n", NAME, "import", "ndjson", "--encoding", "utf8", stdin="\n".join(lines))


def promotions(primary: Node, standby: Node, rounds: int) -> list[tuple[float, float]]:
    def is_following() -> bool:
        reply = standby.call("GET", f"/v1/namespaces/{NAME}/positions/standby", may_fail=True)
        return "lag_ms" in reply

    follow = ["mirror", NAME, NAME, "--follow", "--to-url", standby.url]
    with Process([primary.binary, "--url", primary.url, "--quiet", *follow]):
        wait_until("the standby follows", is_following, PATIENCE)
    results = []
    for _ in range(rounds):
        results.append(measure([standby, primary], "promote", NAME))
        primary, standby = standby, primary
    return results


def measure(servers: list[Node], *words: str) -> tuple[float, float]:
    """Runs a namespace command on the first server. Returns the longest pause and its duration."""
    prefix = f"w{time.time_ns()}-"
    is_over = Event()
    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write, servers, prefix, is_over)
        began = time.monotonic()
        try:
            ringwood(servers[0], "namespace", *words)
            duration = time.monotonic() - began
            # The pause ends with the first acknowledgement after the switch.
            time.sleep(0.5)
        finally:
            is_over.set()
        times = writer.result()
    stored = ringwood(servers[0], "-n", NAME, "export", "ndjson", "--prefix", prefix)
    assert len(stored.splitlines()) >= len(times), "an acknowledged write is lost"
    return max(later - earlier for earlier, later in pairwise([*times, began + duration])), duration


def write(servers: list[Node], prefix: str, is_over: Event) -> list[float]:
    """Returns the time of each acknowledgement."""
    times: list[float] = []
    current = len(servers) - 1
    while not is_over.wait(WRITE_INTERVAL):
        server = servers[current]
        with closing(HTTPConnection(server.address, server.http_port, server.patience)) as link:
            link.request("PUT", f"/v1/namespaces/{NAME}/kv/{prefix}{len(times)}", VALUE)
            is_stored = link.getresponse().status < HTTPStatus.MULTIPLE_CHOICES
        if is_stored:
            times.append(time.monotonic())
        else:
            current = (current + 1) % len(servers)
    return times


def report(name: str, results: list[tuple[float, float]]) -> None:
    pauses, durations = zip(*results, strict=True)
    figures = f"{median(pauses):.2f} s | {max(pauses):.2f} s | {median(durations):.1f} s"
    print(f"| {name} | {figures} |", flush=True)


main()
