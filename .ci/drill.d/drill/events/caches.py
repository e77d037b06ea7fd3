"""The local caches of node-redis and cashews stay fresh through kills, a cut and a split.

Each library reads counters through each node, and prints `got TIME KEY VALUE HITS`. TIME is the
start of the read, and HITS counts the reads from the local cache. A value is stale from the moment
at which a higher one is acknowledged. A counter rests for longer than the limit between its
increments, so the next invalidation cannot hide a lost one.
"""

import itertools
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NamedTuple

from redis import Redis, RedisError

from drill.checks import eventually, require, retry
from drill.events.libraries import DATABASE, urls
from drill.site.cluster import Cluster
from drill.site.process import Process
from drill.stage import Stage

NAMESPACE = f"redis-{DATABASE}"
KEYS = [f"cashews:{number}" for number in range(12)]
# The limit on staleness, the rest of a counter, and the duration of a fault, in seconds.
STALE_MAX = 1
REST = 2
DOWNTIME = 5

# For each key, the acknowledged values with their times.
Writes = dict[str, list[tuple[int, float]]]


class Read(NamedTuple):
    began: float
    key: str
    value: int
    hits: int


def local_caches(stage: Stage) -> None:
    cluster = stage.cluster
    cluster.cli(f"namespace create {NAMESPACE} --mode strong --shards 4")
    cluster.await_settled()
    cluster.redis(DATABASE, "MSET", *(word for key in KEYS for word in (key, "0")))
    cluster.cli(f"namespace set {NAMESPACE} --shards auto --yes")
    stop = threading.Event()
    with ExitStack() as stack:
        readers = [stack.enter_context(one) for one in start_readers(cluster)]
        await_hits(cluster, readers)
        pool = stack.enter_context(ThreadPoolExecutor(len(KEYS)))
        stack.callback(stop.set)
        writers = {key: pool.submit(increment, cluster, key, stop) for key in KEYS}
        run_faults(cluster, readers)
        stop.set()
        writes = {key: writer.result() for key, writer in writers.items()}
        require(all(len(values) >= 10 for values in writes.values()), "too few writes succeeded")
        time.sleep(REST)
        ages = {reader.name: staleness(reader, writes) for reader in readers}
        print(f"    seconds of staleness: {ages}")
        require(max(ages.values()) <= STALE_MAX * cluster.options.patience, f"{ages}")
    cluster.cli(f"namespace drop {NAMESPACE} --yes")


def run_faults(cluster: Cluster, readers: list[Process]) -> None:
    for node in cluster.nodes:
        node.kill()
        time.sleep(DOWNTIME)
        cluster.start(node)
        await_hits(cluster, readers)
    node = cluster.leader(NAMESPACE)
    node.outages += 1
    with node.machine.cut_off_from([other.machine for other in cluster.others(node)]):
        time.sleep(DOWNTIME)
    await_hits(cluster, readers)
    cluster.cli(f"namespace split {NAMESPACE}")
    require(len(cluster.shards(NAMESPACE)) > 4, "no shard has split")
    await_hits(cluster, readers)


def start_readers(cluster: Cluster) -> list[Process]:
    commands = {
        "node-redis": ["node", str(cluster.options.work / "node/local-cache.mjs")],
        "cashews": [sys.executable, "-m", "drill.workers.local_cache"],
    }
    variables = {"NODE_EXTRA_CA_CERTS": str(cluster.ca)}
    return [
        Process([*command, url, *KEYS], Path(f"{name}-{node.name}.log"), variables)
        for name, command in commands.items()
        for node, url in zip(cluster.nodes, urls(cluster), strict=True)
    ]


def increment(cluster: Cluster, key: str, stop: threading.Event) -> list[tuple[int, float]]:
    """Increments a counter through each node in turn."""
    place = KEYS.index(key)
    clients = itertools.cycle([Redis.from_url(url, socket_timeout=REST) for url in urls(cluster)])
    time.sleep(REST * place / len(KEYS))
    values = []
    for client in itertools.islice(clients, place, None):
        with suppress(RedisError):
            values.append((client.incr(key), time.time()))
        if stop.wait(REST * cluster.options.patience):
            break
    return values


def await_hits(cluster: Cluster, readers: list[Process]) -> None:
    """Waits until the cluster is whole, and each reader gets most values from its cache."""
    cluster.await_settled()
    since = time.time()

    def check() -> None:
        for reader in readers:
            require(reader.poll() is None, reader.describe_exit())
            last = parse(reader.output().split("\n")[-400:])
            eventually(last and last[0].began > since, f"{reader.name} does not read")
            hits = last[-1].hits - last[0].hits
            eventually(hits > 0.8 * len(last), f"{reader.name} does not use its cache")

    retry(check, cluster.options.limit, pause=1)


def parse(lines: list[str]) -> list[Read]:
    """Skips the last line, which may be incomplete."""
    rows = [line.split()[1:] for line in lines[:-1] if line.startswith("got ")]
    return [Read(float(began), key, int(value), int(hits)) for began, key, value, hits in rows]


def staleness(reader: Process, writes: Writes) -> float:
    """Returns the longest time for which the reader has returned a replaced value."""
    longest = 0.0
    for read in parse(reader.output().split("\n")):
        replaced = next((at for value, at in writes[read.key] if value > read.value), read.began)
        longest = max(longest, read.began - replaced)
    return round(longest, 3)
