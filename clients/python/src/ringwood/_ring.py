"""The known nodes, and the client's copy of the ring."""

import math
import re
from contextlib import suppress
from dataclasses import dataclass

from xxhash import xxh3_64_intdigest

from ._model import Json
from ._process import RANDOM

ADDRESS = re.compile(r"(?:(https?)://)?([\w.-]+|\[[\da-fA-F:.]+\])(?::(\d+))?/?", re.ASCII)


@dataclass(eq=False, slots=True)
class Node:
    url: str
    # `CLUSTER/ID` for a discovered node. A configured address may lead to any node.
    identity: str | None = None
    is_up: bool = True
    responded_at: float = -math.inf
    avoided_until: float = -math.inf
    next_probe: float = -math.inf


class Ring:
    """An immutable routing table. It keeps the state of the nodes that `old` also has."""

    def __init__(self, reply: Json, old: "Ring | None", region: str | None, uses_tls: bool) -> None:
        self.cluster: str = reply["cluster"]
        self.epoch: int = reply["epoch"]
        self.region: str = region or (old and old.region) or reply["region"]
        known = {(node.url, node.identity): node for node in (old.nodes if old else [])}
        has_region = any(member["region"] == self.region for member in reply["nodes"])
        self.nodes: list[Node] = []
        local = {}
        for index, member in enumerate(reply["nodes"]):
            # A node with an unusable address is reached through the others.
            with suppress(ValueError):
                name = parse_address(member["address"], uses_tls), f"{self.cluster}/{member['id']}"
                self.nodes.append(known.get(name) or Node(*name, is_up=False))
                if member["region"] == self.region or not has_region:
                    local[index] = self.nodes[-1]
        self.local = list(local.values())

        def table(rows: list[list[int]]) -> list[list[Node]]:
            return [[local[index] for index in row if index in local] for row in rows]

        self._seed = int(reply["seed"])
        self._partitions = table(reply["partitions"])
        self._layouts = {
            one["name"]: (one["routing"], table(one.get("shards", [])))
            for one in reply["namespaces"]
        }

    def owners(self, namespace: str, key: bytes | None) -> list[Node]:
        """Returns the replicas in the client's region. A shard's preferred leader comes first."""
        routing, shards = self._layouts.get(namespace, ("", []))
        if len(shards) == 1:
            return shards[0]
        if key is None or not routing:
            return []
        table = shards or self._partitions
        replicas = table[position(key, routing, self._seed) * len(table) >> 64]
        return replicas if shards else rotated(replicas)


@dataclass(slots=True)
class Directory:
    """The configured and the discovered nodes of a client. It stays valid after a fork."""

    seeds: list[Node]
    ring: Ring | None = None
    highest_epoch: int = 0

    def nodes(self) -> list[Node]:
        return self.seeds + (self.ring.nodes if self.ring else [])


def position(key: bytes, routing: str, seed: int) -> int:
    """Hashes the routed part of a key."""
    part = end = b""
    if routing == "braces":
        part, end, _ = key.partition(b"{")[2].partition(b"}")
    elif routing.startswith("before:"):
        text = routing.removeprefix("before:")
        part, end, _ = key.partition(bytes.fromhex(text[2:]) or text.encode())
    return xxh3_64_intdigest(part if part and end else key, seed)


def rotated(nodes: list[Node]) -> list[Node]:
    first = int(RANDOM.random() * len(nodes))
    return nodes[first:] + nodes[:first]


def parse_address(address: str, uses_tls: bool) -> str:
    match = ADDRESS.fullmatch(address)
    if not match or int(match[3] or 0) > 65535:
        raise ValueError("an address must be HOST:PORT, http://HOST:PORT or https://HOST:PORT")
    scheme = "https" if uses_tls else "http"
    if match[1] not in (None, scheme):
        raise ValueError(f"{address} is not encrypted, but the client uses TLS")
    port = match[3] or {"http": 80, "https": 443}.get(match[1], 7400)
    return f"{scheme}://{match[2]}:{port}"
