"""The loss of a region, as in docs/operations/regions.md.

A second region becomes the home of some strong namespaces, and is then lost for good. The clients
of one of them keep sending gets to one node, without waiting for the responses. That node must
still serve the bystander and the operator's failover.
"""

import time
from collections.abc import Iterator
from contextlib import contextmanager

from drill.checks import eventually, require, retry
from drill.events.libraries import start_script
from drill.site.cluster import REGION, Cluster
from drill.site.node import REQUEST_LIMIT, Node
from drill.stage import Stage

# Gets that wait for their timeout of 10 s reach the node's limit on requests after 4 s.
GETS_PER_SECOND = REQUEST_LIMIT / 4
SECONDS_BEFORE_FAILOVER = 12


def lost_region(stage: Stage) -> None:
    cluster = stage.cluster
    # A failover may leave a transaction across shards partial, so the transfers stay at home.
    apps = stage.apps("streams", "gunicorn", "timeline")
    names = ["orders", *(name for app in apps for name in app.namespaces())]
    cluster.cli("namespace create orders --mode strong")
    cluster.cli("-n orders put first paid")
    remote, near = add_home_region(cluster, names), stage.random.choice(cluster.nodes)

    # The failover may lose the writes that have not reached the surviving region.
    with stage.losing_writes(apps, since=time.monotonic() - 2 * stage.options.patience):
        remote.kill()
        with steady_gets(cluster, near, "/v1/namespaces/orders/raw/first"):
            probe_bystander(stage, near)
            stage.expect_status(cluster.others(near)[0], "No node of the region us responds")
            for name in names:
                cluster.cli(f"namespace home {name} {REGION} --accept-loss --yes", near)
    cluster.cli("cluster region remove us --yes")
    require(cluster.cli("-n orders get first").strip() == "paid", "the order has changed")
    cluster.cli("namespace drop orders --yes")


def add_home_region(cluster: Cluster, namespaces: list[str]) -> Node:
    node = cluster.create_node("us")
    cluster.start(node)
    cluster.cli("cluster region add us --replicas 1 --wait")
    for name in namespaces:
        cluster.cli(f"namespace home {name} us")

    def check() -> None:
        for shard in cluster.shards():
            has_moved = shard["voters"] == [node.name] or shard["namespace"] not in namespaces
            eventually(has_moved, f"a shard has not moved to its new home: {shard}")

    retry(check, cluster.options.limit, pause=1)
    cluster.await_settled()
    return node


def probe_bystander(stage: Stage, node: Node) -> None:
    """Reads without the SDK, which would hide a refusal by trying another node."""
    end = time.monotonic() + SECONDS_BEFORE_FAILOVER
    while time.monotonic() < end:
        for app in stage.apps("bystander"):
            path = f"/v1/namespaces/{app.name}/exists/key-0"
            response = stage.cluster.request(node, path, token=app.token)
            if response.status != 200:
                stage.runners[app.name].fail(f"status {response.status}: {response.data.decode()}")
        time.sleep(0.25)


@contextmanager
def steady_gets(cluster: Cluster, node: Node, path: str) -> Iterator[None]:
    arguments = [node.url + path, cluster.token, str(GETS_PER_SECOND)]
    with start_script(cluster, "steady-gets.mjs", arguments) as client:
        require(client.read_line(), "the client of the unavailable namespace cannot connect")
        yield
        require(client.poll() is None, client.describe_exit())
