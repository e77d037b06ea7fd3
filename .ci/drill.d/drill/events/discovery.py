"""Client libraries find another node by themselves, after theirs is killed or cut off.

Each runs a writer, which prints the time at which each successful write began. The writers have a
scoped token, and otherwise the default settings of their library.
"""

import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from redis import Redis, RedisError

from drill.checks import NotYet, eventually, require, retry
from drill.site.cluster import Cluster
from drill.site.node import REDIS_PORT, Node
from drill.site.process import Process
from drill.stage import Stage

# The seconds within which each library must write again.
PAUSE_MAX = 10


def sentinel_clients(stage: Stage) -> None:
    lose_primaries(stage.cluster, "sentinel", "")


def cluster_clients(stage: Stage) -> None:
    flags = "--set=resp.cluster_mode=true"
    restart_all(stage.cluster, flags)
    lose_primaries(stage.cluster, "cluster", flags)
    restart_all(stage.cluster, "")


def lose_primaries(cluster: Cluster, mode: str, flags: str) -> None:
    limit = cluster.options.limit
    retry(lambda: cluster.redis(0, "DEL", "none"), limit)
    token = cluster.cli(f"token create {mode} --role writer --namespace redis").strip()
    with ExitStack() as stack:
        writers = [stack.enter_context(one) for one in start_writers(cluster, mode, token)]

        def prepare() -> Node:
            cluster.await_settled()
            await_writes(writers, limit)
            return retry(lambda: primary(cluster), limit)

        def check(fault: str) -> None:
            pauses = await_writes(writers, limit)
            print(f"    seconds until a write after the {fault}: {pauses}")
            require(max(pauses.values()) <= PAUSE_MAX * cluster.options.patience, f"{pauses}")

        node = prepare()
        node.kill()
        check("kill")
        cluster.start(node, flags=flags)
        node = prepare()
        node.outages += 1
        with node.machine.cut_off_from([other.machine for other in cluster.others(node)]):
            check("cut")
            require(not cluster.is_ready(node), f"{node.name} is cut off, and still ready")
    cluster.cli(f"token revoke {mode}")


def start_writers(cluster: Cluster, mode: str, token: str) -> list[Process]:
    script = cluster.options.work / "node/writer.mjs"
    python = ["python", "-m", "drill.workers.writer"]
    commands: dict[str, list[str | Path]] = {
        "redis-py": [*python, "library"],
        "ioredis": ["node", script, "ioredis"],
        "node-redis": ["node", script, "redis"],
    }
    if mode == "sentinel":
        commands["event-follower"] = [*python, "events"]
    else:
        commands["slot-follower"] = [*python, "slots"]
    arguments = [mode, token, str(REDIS_PORT), *(node.address for node in cluster.nodes)]
    variables = dict.fromkeys(["NODE_EXTRA_CA_CERTS", "SSL_CERT_FILE"], str(cluster.ca))
    return [
        Process([*command, *arguments], Path(f"{name}.log"), variables)
        for name, command in commands.items()
    ]


def await_writes(writers: list[Process], limit: float) -> dict[str, float]:
    """Returns the seconds until each writer has finished a write that began after this call."""
    since = time.time()
    pauses: dict[str, float] = {}

    def check() -> None:
        for writer in writers:
            require(writer.poll() is None, writer.describe_exit())
            starts = [int(line) for line in writer.output().splitlines() if line.isdigit()]
            if max(starts, default=0) > 1000 * since:
                pauses.setdefault(writer.name, round(time.time() - since, 1))
        eventually(len(pauses) == len(writers), f"only these libraries write: {pauses}")

    retry(check, limit, pause=0.1)
    return pauses


def primary(cluster: Cluster) -> Node:
    """Returns the node that all sentinels name."""
    hosts = set()
    for node in cluster.nodes:
        try:
            with Redis.from_url(cluster.redis_url(node.address, 0)) as client:
                address: Any = client.execute_command("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "any")
        except RedisError as error:
            raise NotYet(f"{node.name} names no primary: {error}") from error
        hosts.add(address[0].decode())
    eventually(len(hosts) == 1, f"the sentinels name {hosts}")
    return next(node for node in cluster.nodes if node.address in hosts)


def restart_all(cluster: Cluster, flags: str) -> None:
    for node in cluster.nodes:
        cluster.await_settled()
        node.stop(cluster.options.limit)
        cluster.start(node, flags=flags)
