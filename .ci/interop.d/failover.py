"""Checks that real clients lose no acknowledged write while a node is killed and restarted.

Every kind of client writes new keys through each of three nodes. The node that leads the Redis
database is killed, and restarted once the others have served more writes. In the end, every client
must read all acknowledged keys of its kind. Then the leader is killed repeatedly while a consumer
group reads a stream, and the group must receive every acknowledged entry.

Usage: failover.py BINARY
"""

import itertools
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import clients
from launcher import Cluster, Node, cluster, wait_until

KINDS: tuple[Callable[[Node], clients.Client], ...] = (
    clients.RedisCli,
    clients.RedisCliPipe,
    clients.RedisPy,
    clients.IoRedis,
    clients.GrpcIo,
    clients.GrpcUrl,
)
# The number of acknowledged writes that each client needs in each phase.
WRITES_PER_PHASE = 5
# The pause between the writes of one client, in seconds.
PAUSE = 0.05
# The number of leaders that are killed while the consumer group reads.
STREAM_FAILOVERS = 3


class Writer:
    """Writes new keys through one client, and records those that were acknowledged."""

    def __init__(self, client: clients.Client, pool: ThreadPoolExecutor) -> None:
        self.client = client
        self.prefix = f"{type(client).__name__}/"
        self.acknowledged: dict[str, str] = {}
        self._stop = threading.Event()
        self._task: Future[None] = pool.submit(self._run)

    def count(self) -> int:
        """Returns the number of acknowledged writes, or raises the error that ended the writer."""
        if self._task.done():
            self._task.result()
        return len(self.acknowledged)

    def stop(self) -> None:
        self._stop.set()
        self._task.result()

    def _run(self) -> None:
        for number in itertools.count():
            if self._stop.wait(PAUSE):
                return
            key = f"{self.prefix}{self.client.node.name}/{number}"
            if self.client.write(key, value := f"value-of-{key}"):
                self.acknowledged[key] = value


def main(binary: Path) -> None:
    with cluster(binary, has_redis=True) as running, ExitStack() as stack:
        nodes = running.nodes
        policy = {"mode": "strong", "shards": 4}
        nodes[0].call(
            "POST", "/v1/namespaces", {"name": clients.STRONG_NAMESPACE, "policy": policy}
        )
        pool = stack.enter_context(ThreadPoolExecutor(len(KINDS) * len(nodes)))
        writers = []
        for kind, node in itertools.product(KINDS, nodes):
            writers.append(writer := Writer(kind(node), pool))
            stack.callback(writer.client.close)
            stack.callback(writer.stop)

        await_writes(writers)
        victim = fail_over(running, writers)

        for writer in writers:
            writer.stop()
        for writer in writers:
            check_reads(writer, writers)
        check_big_keys(victim)
        check_consumer_group(running)
    print(f"real clients: all {sum(map(Writer.count, writers))} acknowledged writes were read")


def fail_over(running: Cluster, writers: list[Writer]) -> Node:
    """Kills the leader of the Redis database, restarts it after more writes, and returns it."""
    victim = running.await_leader("redis")
    victim.kill()
    await_writes([writer for writer in writers if writer.client.node is not victim])
    victim.start()
    await_writes(writers)
    return victim


def check_consumer_group(running: Cluster) -> None:
    """Runs a producer and a consumer on each node during several failovers."""
    nodes = running.nodes
    clients.RedisCli(nodes[0]).output("XGROUP", "CREATE", "events", "workers", "$", "MKSTREAM")
    consumers = [clients.StreamConsumer(node) for node in nodes]
    with ThreadPoolExecutor(2 * len(nodes)) as pool, ExitStack() as stack:
        producers = [Writer(clients.StreamProducer(node), pool) for node in nodes]
        for writer in producers + [Writer(consumer, pool) for consumer in consumers]:
            stack.callback(writer.client.close)
            stack.callback(writer.stop)
        for _ in range(STREAM_FAILOVERS):
            fail_over(running, producers)
        for producer in producers:
            producer.stop()
        sent = [entry for producer in producers for entry in producer.acknowledged.items()]
        wait_until(
            "the group has received every acknowledged entry",
            lambda: all(any(one in got.received for got in consumers) for one in sent),
        )


def await_writes(writers: list[Writer]) -> None:
    goals = [writer.count() + WRITES_PER_PHASE for writer in writers]
    for writer, goal in zip(writers, goals, strict=True):
        await_count(writer, goal)


def await_count(writer: Writer, goal: int) -> None:
    description = f"{writer.prefix}{writer.client.node.name} has {goal} acknowledged writes"
    wait_until(description, lambda: writer.count() >= goal)


def check_reads(reader: Writer, writers: list[Writer]) -> None:
    """Checks that one client reads the keys that the clients of its kind wrote through any node."""
    found = reader.client.read(reader.prefix)
    for writer in writers:
        if writer.prefix == reader.prefix:
            lost = writer.acknowledged.items() - found.items()
            assert not lost, f"{reader.client.node.name} lacks these writes: {sorted(lost)}"


def check_big_keys(node: Node) -> None:
    cli = clients.RedisCli(node)
    cli.output("RPUSH", "longest", *map(str, range(1000)))
    report = " ".join(cli.output("--bigkeys").split())
    assert 'Biggest list found "longest" has 1000 items' in report, report


if __name__ == "__main__":
    main(Path(sys.argv[1]))
