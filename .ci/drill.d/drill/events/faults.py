"""Faults of nodes and disks, with the remedies of docs/troubleshooting.md.

A fault of one node lasts until `status` has named it and every application has progressed.
"""

import math
import time
from pathlib import Path

from drill.apps.storage import Bystander
from drill.checks import eventually, require, retry
from drill.events.growth import split, strong_namespaces
from drill.site.node import Node
from drill.stage import Stage

SECONDS_WITHOUT_QUORUM = 20
GROWN_SHARDS = 8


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
    cluster, node = stage.cluster, victim(stage)
    # The compaction writes all data into tables that are not in the block cache yet.
    cluster.cli("compact", node)
    # A third finding would leave the advice to replace the disk in `status`.
    tables = sorted(node.data.glob("*.sst"), key=size_of)[-2:]
    require(tables, f"{node.name} has no table to damage")
    for table in tables:
        flip_bits(table)
    stage.await_progress()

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
    stage.expect_status(stage.cluster.others(node)[0], f"(Not responding|Down): [^.]*{node.name}")
    stage.await_progress()


def size_of(table: Path) -> int:
    try:
        return table.stat().st_size
    except FileNotFoundError:
        return 0


def flip_bits(table: Path) -> None:
    """Damages about every other block in the first half of a table."""
    with table.open("r+b") as file:
        for offset in range(1000, size_of(table) // 2, 8192):
            file.seek(offset)
            [byte] = file.read(1)
            file.seek(offset)
            file.write(bytes([byte ^ 1]))
