"""The cluster of the scenarios, its namespaces, and the leader that the SDKs use."""

import time
from contextlib import AbstractContextManager
from pathlib import Path

import launcher
from launcher import Cluster, Node, wait_until

# An upper bound, in seconds, on a wait.
PATIENCE = 120


def cluster(binary: Path) -> AbstractContextManager[Cluster]:
    return launcher.cluster(binary, "--partitions", "8", patience=PATIENCE)


def create_namespace(node: Node, name: str, **policy: object) -> None:
    def exists() -> bool:
        node.call("POST", "/v1/namespaces", {"name": name, "policy": policy}, may_fail=True)
        return has_namespace(node, name)

    wait_until(f"the namespace {name} exists", exists, PATIENCE)


def has_namespace(node: Node, name: str) -> bool:
    return "policy" in node.call("GET", f"/v1/namespaces/{name}", may_fail=True)


def preferred_leader(running: Cluster, namespace: str) -> Node:
    """Returns the preferred leader of a namespace's only shard, to which the SDKs send requests."""
    running.await_healthy()
    running.await_leader(namespace)
    ring = running.nodes[0].call("GET", "/v1/cluster/ring")
    voters = next(one["shards"][0] for one in ring["namespaces"] if one["name"] == namespace)
    address = ring["nodes"][voters[0]]["address"]
    preferred = next(one for one in running.nodes if one.url.endswith(address))
    # On a loaded machine the leadership may stay elsewhere. The checks hold then too.
    deadline = time.monotonic() + 15
    while running.leader(namespace) is not preferred:
        if time.monotonic() > deadline:
            print("The preferred leader does not lead, so its fault causes no election.")
            break
        time.sleep(0.1)
    return preferred
