"""Operations on data, as in docs/operations/backup.md and docs/operations/import-export.md."""

import json
import logging
import math
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from redis import Redis, RedisError

from drill.apps import ON_ETCD
from drill.apps.base import Application, RedisApplication
from drill.apps.etcd.kubernetes import Kubernetes
from drill.apps.queues import Celery, Rq
from drill.apps.storage import Bystander
from drill.checks import eventually, in_parallel, require, retry
from drill.events.growth import strong_namespaces
from drill.site.cluster import Cluster
from drill.stage import Stage
from launcher import Json

# The size of a compacted store. A whole drill writes several times as much in large values.
STORE_BYTES_MAX = 16 << 20

log = logging.getLogger(__name__)


def backup(stage: Stage) -> None:
    stage.cluster.cli(f"backup create {target()}")
    stage.cluster.cli(f"backup verify {target()}")


def prune(stage: Stage) -> None:
    cluster = stage.cluster
    cluster.cli(f"backup create {target()}")
    cluster.cli(f"backup prune {target()} --keep 1")
    kept = cluster.cli(f"backup list {target()} -o json").count('"complete"')
    require(kept == 1, f"the prune has kept {kept} backups")
    cluster.cli(f"backup verify {target()}")


def restore(stage: Stage) -> None:
    """Undoes an accidental `FLUSHALL` with a restore of all namespaces, beside their clients."""
    cluster = stage.cluster
    # Without this test, an older binary would fail on the option instead of on its behaviour.
    keep_tokens = "--keep-tokens" if "--keep-tokens" in cluster.cli("restore --help") else ""
    with redis_reader(cluster), stage.losing_writes(stage.apps(), time.monotonic()) as loss:
        cluster.cli(f"backup create {target()}")
        backed_up = time.monotonic()
        cluster.redis(0, "FLUSHALL")
        stage.await_progress()
        restoring = time.monotonic()
        cluster.cli(f"restore {target()} --overwrite --yes {keep_tokens}")
        loss.erased = backed_up, restoring
    for app in stage.apps():
        if isinstance(app, Kubernetes):
            stage.perform(app, app.restart_controller_manager)


def export_import(stage: Stage) -> None:
    """Copies live namespaces of each kind. The export of a copy must equal the imported file."""
    cli = stage.cluster.cli

    def copy(app: Application) -> None:
        for name, policy in app.namespaces().items():
            mode = "--mode strong" if isinstance(app, RedisApplication) else ""
            # An earlier event may have set a quota.
            cli(f"-n {name} export ndjson {name}.ndjson --allow-loss policy")
            cli(f"namespace create {name}-copy {mode} {policy}")
            cli(f"-n {name}-copy import ndjson {name}.ndjson")
            cli(f"-n {name}-copy export ndjson {name}-copy.ndjson")
            cli(f"namespace drop {name}-copy --yes")
            require(exported(name), f"the export of {name} is empty")
            require(exported(name) == exported(f"{name}-copy"), f"the copy of {name} differs")

    in_parallel(copy, stage.apps("streams", "transfers", "carts", "large", "timeline"), threads=2)


def recreate(stage: Stage) -> None:
    """Drops and recreates the namespaces of all applications but the bystander."""

    def replace(app: Application) -> None:
        with stage.losing_writes([app], since=-math.inf) as loss:
            loss.erased = -math.inf, time.monotonic()
            stage.drop_namespaces(app)
            stage.create_namespaces(app)

    def recreate_namespaces(app: Application) -> None:
        def replace_while_stopped() -> None:
            app.disconnect()
            replace(app)
            app.connect()

        if app.stops_for_drop:
            stage.perform(app, app.disconnect)
        # A drop fails the blocked commands, so that they cannot take the data of the next tenant.
        # These workers exit on any error.
        if isinstance(app, Celery | Rq):
            stage.perform(app, replace_while_stopped)
        else:
            replace(app)
        if app.has_scoped_token:
            # The drop has revoked the token.
            stage.issue_token(app)
            stage.perform(app, app.reconnect)

    apps = [app for app in stage.apps() if not isinstance(app, Bystander)]
    in_parallel(recreate_namespaces, apps, threads=2)


def compact(stage: Stage) -> None:
    """Requires that the space of overwritten, deleted and dropped data returns."""

    def check() -> None:
        lines = stage.cluster.cli("compact --all-nodes -o json").splitlines()
        sizes = [json.loads(line)["bytes_after"] for line in lines]
        log.info("the compacted stores have %s bytes", sizes)
        eventually(max(sizes) < STORE_BYTES_MAX, f"the compacted stores have {sizes} bytes")

    # Five minutes of history alone exceed the limit, so shorten its retention.
    for name in strong_namespaces(stage):
        versions = "--keep-versions 40s" if name in ON_ETCD else ""
        stage.cluster.cli(f"namespace set {name} --history 20s {versions} --yes")
    if "purge" in stage.cluster.cli("namespace --help"):
        stage.cluster.cli("namespace purge --all --yes")
    retry(check, stage.options.limit, pause=10)


@contextmanager
def redis_reader(cluster: Cluster) -> Iterator[None]:
    """Reads database 0 often enough to meet any moment in which its namespace is missing."""
    done = threading.Event()

    def read() -> None:
        with Redis.from_url(cluster.redis_url(cluster.nodes[0].address, 0)) as client:
            while not done.wait(0.03):
                with suppress(RedisError):
                    client.get("marker")

    threading.Thread(target=read, daemon=True).start()
    try:
        yield
    finally:
        done.set()


def target() -> str:
    return Path("backups").resolve().as_uri()


def exported(name: str) -> list[Json]:
    """Returns the items of an export, with siblings in a fixed order."""
    items = [json.loads(line) for line in Path(f"{name}.ndjson").read_text().splitlines()]
    return [item | {"values": sorted(item.get("values", []), key=str)} for item in items]
