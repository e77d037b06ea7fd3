"""Mistakes that an operator undoes without a backup: a dropped namespace, and bad writes."""

import json
import time
from datetime import UTC, datetime

from ringwood import Client, Namespace, Op, RingwoodError

from drill.apps.base import Application, RedisApplication
from drill.apps.queues import Celery, Rq
from drill.apps.storage import Bystander
from drill.checks import Violation, in_parallel, require
from drill.site.cluster import Cluster
from drill.stage import Stage

# The seconds until the operator notices a drop. Every application takes a step in this time.
REACTION = 3
# The seconds between the moment of a revert and the writes before and after it.
MARGIN = 0.5
CATALOG = "catalog/"


def undrop(stage: Stage) -> None:
    """Drops the namespaces of all applications but the bystander, and brings them back."""
    cluster = stage.cluster

    def drop_and_undo(app: Application) -> None:
        def with_new_worker() -> None:
            assert isinstance(app, Celery | Rq)
            app.await_jobs()
            drop_and_undrop(stage, app, "--replace --yes")
            app.reconnect()

        if app.stops_for_drop:
            stage.perform(app, app.disconnect)
        if isinstance(app, Celery | Rq):
            # A drop fails the blocked commands, and these workers exit on any error.
            stage.perform(app, with_new_worker)
        elif isinstance(app, RedisApplication):
            # Its next command creates an empty database, which the undrop replaces.
            with stage.losing_writes([app], since=time.monotonic()):
                drop_and_undrop(stage, app, "--replace --yes")
        else:
            drop_and_undrop(stage, app, "")
        if app.has_scoped_token:
            status = cluster.request(cluster.nodes[0], "/v1/whoami", token=app.token).status
            require(status == 401, f"the revoked token of {app.name} gets the status {status}")
            stage.issue_token(app)
            stage.perform(app, app.reconnect)

    apps = [app for app in stage.apps() if not isinstance(app, Bystander)]
    in_parallel(drop_and_undo, apps, threads=2)


def revert(stage: Stage) -> None:
    """Reverts bad batches: in the keys of two applications, and beside the keys of two others."""
    cluster = stage.cluster

    def spoil(app: Application) -> None:
        def revert_its_keys() -> None:
            try:
                spoil_and_revert(cluster, name, data, None)
            except RingwoodError as error:
                # A second attempt would take the spoiled keys for the good ones.
                raise Violation(str(error)) from error

        (name,) = app.namespaces()
        data = client.namespace(name)
        # The policy stays, so that the later events also run with past versions.
        cluster.cli(f"namespace set {name} --keep-versions 10m")
        if app in stage.apps("transfers", "timeline"):
            # These applications check all keys in each step, so they wait. The watcher continues.
            stage.perform(app, revert_its_keys)
        else:
            write(data, [Op.put(f"{CATALOG}{number}", str(number)) for number in range(300)])
            spoil_and_revert(cluster, name, data, CATALOG)

    urls = [node.url for node in cluster.nodes]
    limit = stage.options.limit
    with Client(urls, token=cluster.token, ca_file=cluster.ca, timeout=limit) as client:
        in_parallel(spoil, stage.apps("transfers", "timeline", "gunicorn", "limiter"))


def drop_and_undrop(stage: Stage, app: Application, flags: str) -> None:
    cluster = stage.cluster
    node = cluster.nodes[0]
    before = {name: cluster.get(node, f"/v1/namespaces/{name}") for name in app.namespaces()}
    stage.drop_namespaces(app)
    time.sleep(REACTION * stage.options.patience)
    for name, old in before.items():
        new = json.loads(cluster.cli(f"namespace undrop {name} {flags} -o json"))
        require(new["policy"] == old["policy"], f"the undrop has turned {old} into {new}")


def spoil_and_revert(cluster: Cluster, name: str, data: Namespace, prefix: str | None) -> None:
    """Overwrites, deletes and creates keys, and requires that a revert undoes all of that."""

    def contents(at: datetime | None = None) -> dict[str, str]:
        entries = data.scan(prefix) if at is None else data.scan(prefix, at=at)
        return {entry.key: entry.text for entry in entries}

    good = contents()
    require(good, f"{name} has no keys to spoil")
    time.sleep(MARGIN)
    moment = datetime.now(UTC)
    time.sleep(MARGIN)
    keys = list(good)
    puts = [Op.put(key, "-1000000") for key in [*keys[::2], f"{keys[0]}-stray"]]
    write(data, puts + [Op.delete(key) for key in keys[1::2]])
    require(contents(moment) == good, f"the past of {name} differs from {good}")

    scope = f"--prefix {prefix}" if prefix else "--all"
    cluster.cli(f"-n {name} revert {scope} --to {moment.isoformat()} --yes")
    found = contents()
    require(found == good, f"the revert of {name} has left {found.items() ^ good.items()}")


def write(data: Namespace, ops: list[Op]) -> None:
    errors = [result.error for result in data.batch(ops) if result.error]
    require(not errors, f"a batch has failed: {errors[:1]}")
