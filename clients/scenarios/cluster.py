"""Runs nodes on loopback."""

import json
import os
import queue
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import urllib3

# An upper bound, in seconds, on a wait.
PATIENCE = 120
ENVIRONMENT = {k: v for k, v in os.environ.items() if not k.startswith("RINGWOOD_")}


class Process(subprocess.Popen):
    """A child that exchanges lines of text, and is killed at the end of its `with` block."""

    def __init__(self, *command: str | Path) -> None:
        super().__init__(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=ENVIRONMENT
        )
        self._lines = queue.Queue()
        self._reader = threading.Thread(target=self._collect, daemon=True)
        self._reader.start()

    def __exit__(self, *exception: object) -> None:
        self.kill()
        self._reader.join()
        super().__exit__(*exception)

    def ask(self, line: str) -> str:
        print(line, file=self.stdin, flush=True)
        return self.read()

    def read(self) -> str:
        try:
            line = self._lines.get(timeout=PATIENCE)
        except queue.Empty:
            raise TimeoutError(f"no output from {self.args}") from None
        assert line, f"{self.args} has exited"
        return line.strip()

    def _collect(self) -> None:
        for line in self.stdout:
            self._lines.put(line)
        self._lines.put("")


class Node(Process):
    url: str

    def call(self, method: str, path: str, body: object = None) -> dict:
        return urllib3.request(
            method, self.url + path, json=body, timeout=PATIENCE, retries=False
        ).json()

    def create(self, name: str, **policy: object) -> None:
        def exists() -> bool:
            self.call("POST", "/v1/namespaces", {"name": name, "policy": policy})
            return "policy" in self.call("GET", f"/v1/namespaces/{name}")

        wait_until(f"the namespace {name} exists", exists)


@contextmanager
def node(binary: Path, *flags: str | Path) -> Iterator[Node]:
    """Yields a node with an empty data directory, once it is ready."""
    flags += ("--listen", "127.0.0.1:0", "--memory-budget", "64MiB", "--set", "log.filter=error")
    with (
        tempfile.TemporaryDirectory() as data,
        Node(binary, "--output", "json", "serve", "--data-dir", data, *flags) as running,
    ):
        running.url = json.loads(running.read())["url"]
        yield running


@contextmanager
def cluster(binary: Path) -> Iterator[dict[str, Node]]:
    """Yields three nodes by name, once each has a replica of every partition."""
    with ExitStack() as running:
        nodes, flags = {}, ["--partitions", "8"]
        for name in ("n1", "n2", "n3"):
            peer = f"127.0.0.1:{free_port()}"
            nodes[name] = running.enter_context(
                node(binary, "--name", name, "--peer-listen", peer, *flags)
            )
            flags = ["--join", peer]
        wait_until("the cluster is healthy", lambda: all(map(sees_healthy_cluster, nodes.values())))
        yield nodes


def sees_healthy_cluster(member: Node) -> bool:
    summary = member.call("GET", "/v1/cluster")
    is_settled = all(
        summary.get(one) == 0 for one in ("partitions_under_replicated", "moves", "rebuilding")
    )
    return is_settled and summary["nodes"]["healthy"] == 3


def leader(nodes: dict[str, Node], namespace: str) -> Node:
    """Returns the preferred leader of a namespace's only shard, to which the SDKs send requests."""
    call = nodes["n1"].call

    def present_leader() -> Node | None:
        for shard in call("GET", "/v1/cluster/shards").get("shards", []):
            is_replicated = shard["state"] == "ready" and len(shard["voters"]) == 3
            if shard["namespace"] == namespace and is_replicated:
                return nodes.get(shard["leader"])
        return None

    wait_until("the cluster is healthy", lambda: all(map(sees_healthy_cluster, nodes.values())))
    wait_until("the shard has a leader and three voters", present_leader)
    ring = call("GET", "/v1/cluster/ring")
    voters = next(one["shards"][0] for one in ring["namespaces"] if one["name"] == namespace)
    address = ring["nodes"][voters[0]]["address"]
    preferred = next(one for one in nodes.values() if one.url.endswith(address))
    # On a loaded machine the leadership may stay elsewhere. The checks hold then too.
    deadline = time.monotonic() + 15
    while present_leader() is not preferred:
        if time.monotonic() > deadline:
            print("The preferred leader does not lead, so its fault causes no election.")
            break
        time.sleep(0.1)
    return preferred


def wait_until(description: str, condition: Callable):
    deadline = time.monotonic() + PATIENCE
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out waiting until {description}"
        time.sleep(0.1)
    return result


def free_port() -> int:
    """Returns an unused port below the ephemeral range, which no outgoing connection can take."""
    for port in range(20_000 + os.getpid() % 300 * 10, 24_000):
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
        return port
    raise OSError("no port is free")
