"""Events for the applications on etcd's protocol, as in docs/clients/etcd.md."""

import time
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import TypeVar

from drill.apps.base import Application
from drill.apps.etcd.control_plane import COMPACTION_INTERVAL
from drill.apps.etcd.kubernetes import CORE, OBJECTS, Kubernetes
from drill.apps.etcd.postgres import Patroni
from drill.checks import NotYet, eventually, require, retry
from drill.events.faults import endure_absence, victim
from drill.stage import Stage
from etcd_client import ALL_KEYS, COMPACTED, Client, EtcdError, real_etcd, revision_of
from launcher import HOST

A = TypeVar("A", bound=Application)

MANY_OBJECTS = 10_000
FAULTS = 18
# Patroni's leader key lives for 30 s, and its loop runs every 10 s.
PATRONI_REACTION = 45


def many_objects(stage: Stage) -> None:
    """Gives Kubernetes the objects through which it pages during all later events."""
    for app in running(stage, Kubernetes):
        for total in range(1000, MANY_OBJECTS + 1, 1000):

            def create_objects(app: Kubernetes = app, total: int = total) -> None:
                app.create_objects(total)

            stage.perform(app, create_objects)


def kubernetes_compaction(stage: Stage) -> None:
    """Waits until each API server has compacted the present revision."""

    def check(client: Client, revision: int) -> None:
        try:
            client.call("Range", {"key": b"none", "revision": revision})
        except EtcdError as error:
            eventually(error.text == COMPACTED, error.text)
        else:
            raise NotYet(f"revision {revision} is not compacted")

    for app in running(stage, Kubernetes):
        with closing(Client(app.endpoints[0], app.identity)) as client:
            revision = revision_of(client.call("Range", {"key": b"none"}))
            retry(partial(check, client, revision), 3 * COMPACTION_INTERVAL + stage.options.limit)


def kubernetes_partition(stage: Stage) -> None:
    """Requires an unbroken series of writes while the API server can reach a cut-off node."""

    def write_series(app: Kubernetes) -> None:
        for _ in range(4 * len(stage.cluster.nodes)):
            secret = {"kind": "Secret", "stringData": {"time": str(time.time())}}
            app.api.apply(f"{CORE}/secrets", "probe", secret)

    node = victim(stage)
    node.outages += 1
    with node.machine.cut_off_from([other.machine for other in stage.cluster.others(node)]):
        endure_absence(stage, node)
        for app in running(stage, Kubernetes):
            retry(partial(write_series, app), stage.options.progress_limit)


def move_from_etcd(stage: Stage) -> None:
    """Starts a further Kubernetes cluster on a real etcd, and continues it on Ringwood."""
    cluster = stage.cluster
    folder = Path("migrant").resolve()
    folder.mkdir()
    cluster.cli(f"cert create etcd={HOST}")
    app = Migrant(cluster, folder)
    app.token = "etcd"

    def turn() -> None:
        app.begin_turn()
        app.step()
        app.verify()

    with app.resources, real_etcd(folder, app.identity) as etcd:
        app.source = etcd.address
        app.connect()
        retry(turn, stage.options.limit)
        objects = app.api.get(OBJECTS)["items"]
        app.disconnect()
        before = etcd.call("Range", ALL_KEYS)
        require(any("lease" in item for item in before["kvs"]), "no key has a lease")
        tls = "--cacert certs/ca.crt --cert certs/etcd/tls.crt --key certs/etcd/tls.key"
        cluster.cli(f"-n {app.name} import etcd https://{etcd.address} {tls}")

    app.source = None
    stage.issue_token(app)
    with app.resources, closing(Client(app.endpoints[0], app.identity)) as client:
        after = client.call("Range", ALL_KEYS)
        require(after["kvs"] == before["kvs"], "the imported keys differ from etcd's")
        require(revision_of(after) > revision_of(before), "the revision has not risen")
        app.connect()
        require(app.api.get(OBJECTS)["items"] == objects, "the objects have changed")
        retry(turn, stage.options.limit)
    stage.drop_namespaces(app)


def postgres_failover(stage: Stage) -> None:
    """The replica must take over when the lease of a dead primary expires."""
    for app in running(stage, Patroni):
        stage.perform(app, app.kill_primary)
        stage.perform(app, app.step)
        stage.perform(app, app.connect)


def each_node_dies(stage: Stage) -> None:
    """Keeps each node down for longer than the leases of Patroni and Kubernetes last."""
    for node in stage.cluster.nodes:
        node.kill()
        time.sleep(PATRONI_REACTION)
        endure_absence(stage, node)
        stage.cluster.start(node)
        stage.cluster.await_settled()


def each_node_hangs(stage: Stage) -> None:
    """Like `each_node_dies`, but the connections of clients stay open."""
    cluster = stage.cluster
    for node in cluster.nodes:
        others = [other.machine for other in cluster.others(node)]
        with node.machine.cut_off_from(others):
            time.sleep(PATRONI_REACTION)
        cluster.await_settled()
    with victim(stage).frozen():
        time.sleep(PATRONI_REACTION)


def rapid_faults(stage: Stage) -> None:
    """Kills, freezes and cuts off leaders and other nodes, without waiting for a full recovery."""
    cluster = stage.cluster
    for number in range(FAULTS):
        node = stage.random.choice([cluster.leader("etcd-history")] * 3 + cluster.nodes)
        others = [other.machine for other in cluster.others(node)]
        seconds = stage.random.uniform(0.5, 8)
        if number % 3 == 0:
            node.kill()
            time.sleep(seconds)
            cluster.start(node)
        else:
            unreachable = stage.random.choice([others, others, others[:1]])
            with node.frozen() if number % 6 == 1 else node.machine.cut_off_from(unreachable):
                time.sleep(seconds)
        stage.await_progress()


class Migrant(Kubernetes):
    name = "migrant"
    has_balancer = False
    # The address of etcd, until the move.
    source: str | None = None

    @property
    def endpoints(self) -> list[str]:
        return [self.source] if self.source else super().endpoints


def running(stage: Stage, kind: type[A]) -> list[A]:
    apps = [app for app in stage.apps() if isinstance(app, kind)]
    require(apps, f"this event needs the application {kind.name}")
    return apps
