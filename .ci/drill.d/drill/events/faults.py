"""Faults of nodes and disks, with the remedies of docs/troubleshooting.md.

A fault of one node lasts until `status` has named it and every application has progressed.
"""

import math
import time
from pathlib import Path

from drill.apps.storage import Bystander
from drill.checks import require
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
    tables = list(node.data.rglob("*.sst"))
    require(tables, f"{node.name} has no table to damage")
    for table in tables:
        flip_bit(table)
    cluster.cli("cluster repair")
    stage.expect_status(node, "corrupt|cannot read")
    stage.await_progress()
    node.kill()
    cluster.rebuild(node)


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


def flip_bit(path: Path) -> None:
    offset = path.stat().st_size // 3
    with path.open("r+b") as file:
        file.seek(offset)
        [byte] = file.read(1)
        file.seek(offset)
        file.write(bytes([byte ^ 1]))
