"""Writes with redis-py, and prints the time in milliseconds at which each successful write began.

Usage: python -m drill.workers.writer library|events|slots sentinel|cluster TOKEN PORT HOST...
"""

import sys
import threading
import time
from contextlib import suppress
from typing import Any

from redis import Redis, RedisError, ResponseError, Sentinel
from redis.backoff import NoBackoff
from redis.cluster import ClusterNode, RedisCluster
from redis.exceptions import BusyLoadingError, RedisClusterException
from redis.retry import Retry


class EventFollower:
    """Moves to another node only after `+switch-master`, as the Sentinel pool of Jedis does."""

    def __init__(self, nodes: list[tuple[str, int]], access: dict[str, Any]) -> None:
        self._access = access
        first = Sentinel(nodes, sentinel_kwargs=access).discover_master("mymaster")
        self._primary = self._connect(*first)
        for node in nodes:
            threading.Thread(target=self._listen, args=node, daemon=True).start()

    def set(self, key: str, value: int) -> None:
        self._primary.set(key, value)

    def _connect(self, host: str, port: int) -> Redis:
        return Redis(host, port, retry=Retry(NoBackoff(), 0), **self._access)

    def _listen(self, host: str, port: int) -> None:
        while True:
            sentinel = Redis(host, port, socket_timeout=None, **self._access)
            with suppress(RedisError), sentinel.pubsub(ignore_subscribe_messages=True) as events:
                events.subscribe("+switch-master")
                for event in events.listen():
                    *_, new_host, new_port = event["data"].decode().split()
                    self._primary = self._connect(new_host, int(new_port))
            time.sleep(1)


class SlotFollower:
    """Reads the slots again only after two broken connections in one call, as Jedis does."""

    def __init__(self, nodes: list[tuple[str, int]], access: dict[str, Any]) -> None:
        options = {"retry": Retry(NoBackoff(), 0), "socket_timeout": 2, **access}
        self._nodes = {host: Redis(host, port, **options) for host, port in nodes}
        self._read_slots()

    def set(self, key: str, value: int) -> None:
        for _ in range(2):
            try:
                self._primary.set(key, value)
            except (BusyLoadingError, ResponseError):
                raise
            except RedisError:
                continue
            return
        self._read_slots()
        self._primary.set(key, value)

    def _read_slots(self) -> None:
        for node in self._nodes.values():
            with suppress(RedisError):
                slots: Any = node.execute_command("CLUSTER", "SLOTS")
                self._primary: Redis = self._nodes[slots[0][2][0].decode()]
                return


def main(follows: str, mode: str, token: str, port: str, *hosts: str) -> None:
    access: dict[str, Any] = {"password": token, "ssl": True}
    nodes = [(host, int(port)) for host in hosts]
    client: Redis | RedisCluster | EventFollower | SlotFollower
    if follows == "events":
        client = EventFollower(nodes, access)
    elif follows == "slots":
        client = SlotFollower(nodes, access)
    elif mode == "sentinel":
        client = Sentinel(nodes, sentinel_kwargs=access).master_for("mymaster", **access)
    else:
        client = RedisCluster(startup_nodes=[ClusterNode(*node) for node in nodes], **access)
    while True:
        began = int(time.time() * 1000)
        try:
            client.set("writer:redis-py", began)
            print(began, flush=True)
        except (RedisError, RedisClusterException) as error:
            print(repr(error), flush=True)
        time.sleep(0.2)


if __name__ == "__main__":
    main(*sys.argv[1:])
