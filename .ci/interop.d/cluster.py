"""Runs a cluster whose nodes can be killed and restarted at the same addresses."""

import socket
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from subprocess import Popen
from typing import Any

import httpx

from nodes import PATIENCE, serve, wait_until

HOST = "127.0.0.1"
NODES = 3


class Node:
    """A member of the cluster, with its ports and its data directory."""

    def __init__(self, binary: Path, data: Path, ports: list[int]) -> None:
        self.name = data.name
        self.http_port, self.redis_port, self.peer_port = ports
        self._binary = binary
        self._data = data
        self._process: Popen[bytes] | None = None

    def start(self, *flags: str) -> None:
        """Starts the node, and waits until it is ready."""
        flags += ("--name", self.name, "--listen", f"{HOST}:{self.http_port}")
        flags += ("--resp-listen", f"{HOST}:{self.redis_port}")
        flags += ("--peer-listen", f"{HOST}:{self.peer_port}")
        self._process, _ = serve(self._binary, self._data, *flags)

    def kill(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.communicate()
            self._process = None

    def call(self, method: str, path: str, body: object = None) -> dict[str, Any]:
        """Sends a request to the HTTP API, and returns the JSON of its successful response."""
        url = f"http://{HOST}:{self.http_port}{path}"
        response = httpx.request(method, url, json=body, timeout=PATIENCE, trust_env=False)
        return dict(response.raise_for_status().json())


@contextmanager
def cluster(binary: Path) -> Iterator[list[Node]]:
    """Yields the nodes of a new cluster, once each of them has a replica of every partition."""
    ports = free_ports(3 * NODES)
    with tempfile.TemporaryDirectory() as folder, ExitStack() as running:
        nodes = [Node(binary, Path(folder, f"n{n}"), ports[n::NODES]) for n in range(NODES)]
        founder = nodes[0]
        for node in nodes:
            running.callback(node.kill)
            node.start(*([] if node is founder else ["--join", f"{HOST}:{founder.peer_port}"]))
        wait_until("the cluster is replicated", lambda: all(map(sees_healthy_cluster, nodes)))
        yield nodes


def sees_healthy_cluster(node: Node) -> bool:
    summary = node.call("GET", "/v1/cluster")
    outstanding = summary["partitions_under_replicated"] + summary["moves"] + summary["rebuilding"]
    return bool(summary["nodes"]["healthy"] == NODES and outstanding == 0)


def replicated_leader(nodes: list[Node], namespace: str) -> Node:
    """Waits until all nodes vote in every shard, and returns the leader of a namespace's first."""
    shards: list[dict[str, Any]] = []

    def is_replicated() -> bool:
        shards[:] = nodes[0].call("GET", "/v1/cluster/shards")["shards"]
        return all(shard["state"] == "ready" and len(shard["voters"]) == NODES for shard in shards)

    wait_until("every shard has three voters", is_replicated)
    leader = next(shard["leader"] for shard in shards if shard["namespace"] == namespace)
    return next(node for node in nodes if node.name == leader)


def free_ports(count: int) -> list[int]:
    """Returns unused ports below the ephemeral range, which no outgoing connection can take."""
    ports = []
    for port in range(24_000, 32_000):
        with socket.socket() as probe:
            try:
                probe.bind((HOST, port))
            except OSError:
                continue
        ports.append(port)
        if len(ports) == count:
            return ports
    raise OSError(f"fewer than {count} ports are free")
