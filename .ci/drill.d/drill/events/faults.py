"""Faults of nodes and disks, with the remedies of docs/troubleshooting.md.

A fault of one node lasts until `status` has named it and every application has progressed.
"""

import math
import re
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

from ringwood import Client

from drill.apps.storage import Bystander
from drill.checks import eventually, require, retry
from drill.events.growth import split, strong_namespaces
from drill.site.node import Node
from drill.stage import Stage

SECONDS_WITHOUT_QUORUM = 20
GROWN_SHARDS = 8
# The live sessions take at most a tenth of their quota, and all sessions four times the quota.
SESSION_QUOTA = 1 << 20
SESSION_LEN = 4096
SESSION_TTL = 2
SESSIONS_PER_SECOND = 12
SESSIONS = 1024


def killed_node(stage: Stage) -> None:
    node = victim(stage)
    node.kill()
    endure_absence(stage, node)
    stage.cluster.start(node)


def growth_with_kills(stage: Stage) -> None:
    """Splits the Redis databases up to eight shards, and kills a leader after each round."""
    names = [name for name in strong_namespaces(stage) if name.startswith("redis")]
    while any(len(stage.cluster.shards(name)) < GROWN_SHARDS for name in names):
        split(stage)
        killed_node(stage)


def frozen_node(stage: Stage) -> None:
    node = victim(stage)
    with node.frozen():
        endure_absence(stage, node)


def cut_off_node(stage: Stage) -> None:
    node = victim(stage)
    node.outages += 1
    with node.machine.cut_off_from([other.machine for other in stage.cluster.others(node)]):
        endure_absence(stage, node)


def lost_quorum(stage: Stage) -> None:
    cluster = stage.cluster
    survivor = stage.random.choice(cluster.nodes)
    bystanders = [app for app in stage.apps() if isinstance(app, Bystander)]
    for app in bystanders:
        app.quorum_since = math.inf
    for node in cluster.others(survivor):
        node.kill()
    end = time.monotonic() + SECONDS_WITHOUT_QUORUM
    stage.expect_status(survivor, "too few responding|no metadata leader")
    time.sleep(max(0, end - time.monotonic()))
    cluster.start(*cluster.others(survivor))
    for app in bystanders:
        app.quorum_since = time.monotonic()


def full_disk(stage: Stage) -> None:
    node = victim(stage)
    with node.machine.disk_filled():
        stage.expect_status(stage.cluster.others(node)[0], f"{node.name}.*disk is full")
        stage.await_progress()


def damaged_disk(stage: Stage) -> None:
    node = undamaged_victim(stage)
    # The compaction writes all data into tables that are not in the block cache yet.
    # A third finding would leave the advice to replace the disk in `status`.
    tables = compacted_tables(stage, node)[-2:]
    require(tables, f"{node.name} has no table to damage")
    for table in tables:
        flip_bits(table, range(1000, size_of(table) // 2, 8192))
    stage.await_progress()
    await_healing(stage, node)


def lost_and_damaged_disks(stage: Stage) -> None:
    """Rebuilds a node from a source with damage in data that no application reads."""
    cluster, damaged = stage.cluster, undamaged_victim(stage)
    lost = stage.random.choice(cluster.others(damaged))
    values = {f"record/{number}": stage.random.randbytes(3500) for number in range(1000)}
    with scratch_namespace(stage, "archive") as client:
        archive = client.namespace("archive", consistency="all")
        for key, value in values.items():
            archive.put(key, value)
        # A Raft log can be larger than the archive, but it is compacted later, into a newer file.
        # Each of five nodes has about three fifths of the archive.
        least = sum(map(len, values.values())) // 3
        table = min(one for one in compacted_tables(stage, damaged) if size_of(one) >= least)
        lost.kill()
        # The archive has most of the table's bytes, and its keys sort last.
        flip_bits(table, [size_of(table) * tenths // 10 for tenths in range(5, 9)])
        cluster.rebuild(lost)
        await_healing(stage, damaged)
        cluster.await_settled()
        for key, value in values.items():
            entry = archive.get(key)
            require(entry and entry.value == value, f"{key} is lost")


def long_outage(stage: Stage) -> None:
    """Keeps a node down until the expired sessions of a namespace far exceed its quota."""
    node = victim(stage)
    with scratch_namespace(stage, "logins", f"--bytes-max {SESSION_QUOTA}") as client:
        node.kill()
        try:
            endure_absence(stage, node)
            for number in range(SESSIONS):
                session = stage.random.randbytes(SESSION_LEN)
                client.namespace("logins").put(f"session/{number}", session, ttl=SESSION_TTL)
                time.sleep(1 / SESSIONS_PER_SECOND)
        finally:
            stage.cluster.start(node)
        stage.cluster.await_settled()
        first = client.namespace("logins", consistency="all").get("session/0")
        require(first is None, "an expired session is back")


@contextmanager
def scratch_namespace(stage: Stage, name: str, flags: str = "") -> Iterator[Client]:
    cluster = stage.cluster
    cluster.cli(f"namespace create {name} {flags}")
    urls = [node.url for node in cluster.nodes]
    with Client(urls, token=cluster.token, ca_file=cluster.ca) as client:
        yield client
    cluster.cli(f"namespace drop {name} --yes")


def undamaged_victim(stage: Stage) -> Node:
    """Chooses a node to damage. Repeated damage would make `status` ask for a new disk."""
    node = next(one for one in [victim(stage), *stage.cluster.nodes] if not one.was_damaged)
    node.was_damaged = True
    return node


def compacted_tables(stage: Stage, node: Node) -> list[Path]:
    """Compacts a node, and returns the files of its tables from the smallest to the largest.

    A replaced table stays on the disk until its last reader ends. Damage in such a file would never
    be found, so this waits until the node has as many files as tables.
    """
    stage.cluster.cli("compact", node)

    def list_files() -> list[Path]:
        files = sorted(node.data.glob("*.sst"), key=size_of)
        metrics = stage.cluster.request(node, "/metrics").data.decode()
        tables = sum(map(int, re.findall(r"^ringwood_tables\{.*\} (\d+)", metrics, re.MULTILINE)))
        eventually(len(files) == tables, f"{node.name} has {len(files)} files for {tables} tables")
        return files

    return retry(list_files, stage.options.limit)


def await_healing(stage: Stage, node: Node) -> None:
    cluster = stage.cluster

    def check() -> None:
        # This stands for the weekly check, in case no application reads a damaged block.
        report = cluster.request(node, "/v1/cluster/nodes/self/verify", method="POST")
        eventually(report.json().get("problems") == [], f"{node.name} reports {report.data!r}")
        events = str(cluster.get(cluster.others(node)[0], "/v1/cluster/events"))
        eventually(f"{node.name} has healed the damage" in events, "no event reports the healing")

    retry(check, stage.options.limit, pause=2)


def lost_disk(stage: Stage) -> None:
    node = victim(stage)
    node.kill()
    endure_absence(stage, node)
    stage.cluster.rebuild(node)


def victim(stage: Stage) -> Node:
    """Chooses a node that leads an application's shard, if there is one."""
    if names := strong_namespaces(stage):
        return stage.cluster.leader(stage.random.choice(names))
    return stage.random.choice(stage.cluster.nodes)


def endure_absence(stage: Stage, node: Node) -> None:
    stage.expect_status(
        stage.cluster.others(node)[0], rf"(Not responding|Down): [^.\n]*{node.name}"
    )
    stage.await_progress()


def size_of(table: Path) -> int:
    try:
        return table.stat().st_size
    except FileNotFoundError:
        return 0


def flip_bits(table: Path, offsets: Iterable[int]) -> None:
    with table.open("r+b") as file:
        for offset in offsets:
            file.seek(offset)
            [byte] = file.read(1)
            file.seek(offset)
            file.write(bytes([byte ^ 1]))
