"""Growth, as in docs/operations/nodes.md and docs/operations/shards.md."""

from drill.apps import ON_ETCD
from drill.apps.redis_tools import Cache
from drill.checks import in_parallel, require
from drill.site.cluster import REPLICAS, Cluster
from drill.site.node import Node
from drill.stage import Stage


def shards_auto(stage: Stage) -> None:
    for name in splittable_namespaces(stage):
        stage.cluster.cli(f"namespace set {name} --shards auto --yes")


def split(stage: Stage) -> None:
    def split_namespace(name: str) -> None:
        before = len(stage.cluster.shards(name))
        stage.cluster.cli(f"namespace split {name}")
        require(len(stage.cluster.shards(name)) > before, f"{name} has no new shards")

    # An application that was reset has fixed shards again.
    shards_auto(stage)
    in_parallel(split_namespace, splittable_namespaces(stage))


def add_node(stage: Stage) -> None:
    join(stage.cluster)
    stage.cluster.cli("cluster rebalance --wait")


def replace_node(stage: Stage) -> None:
    cluster = stage.cluster
    old = stage.random.choice(cluster.nodes)
    cluster.cli("cluster settings --auto-rebalance false")
    retire(cluster, old, f"cluster replace {old.name} {join(cluster).name} --wait")
    cluster.cli("cluster settings --auto-rebalance true")


def decommission(stage: Stage) -> None:
    if len(stage.cluster.nodes) == REPLICAS:
        add_node(stage)
    node = stage.random.choice(stage.cluster.nodes)
    retire(stage.cluster, node, f"cluster leave {node.name} --wait")


def quota(stage: Stage) -> None:
    """Halves the quota of the cache, and gives ample quotas to the other applications."""
    for app in stage.apps():
        size = app.quota // 2 if isinstance(app, Cache) else 1 << 30
        for name in app.namespaces():
            stage.cluster.cli(f"namespace set {name} --bytes-max {size} --requests-per-second 2000")
        if isinstance(app, Cache):
            app.quota = size
            stage.perform(app, app.check_hot_keys)


def strong_namespaces(stage: Stage) -> list[str]:
    strong = {shard["namespace"] for shard in stage.cluster.shards()}
    return [name for app in stage.apps() for name in app.namespaces() if name in strong]


def splittable_namespaces(stage: Stage) -> list[str]:
    return [name for name in strong_namespaces(stage) if name not in ON_ETCD]


def join(cluster: Cluster) -> Node:
    node = cluster.create_node()
    cluster.start(node)
    cluster.nodes.append(node)
    return node


def retire(cluster: Cluster, node: Node, command: str) -> None:
    """Runs a command after which the node must exit by itself."""
    node.outages += 1
    cluster.cli(command)
    require(node.process.wait(cluster.options.limit) == 1, node.process.describe_exit())
    cluster.nodes.remove(node)
