"""A switch to a standby cluster and back, and a change of mode, as in docs/operations/mirror.md."""

import itertools
import math
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from ringwood import Client, Namespace, RingwoodError

from drill.apps.history import History
from drill.apps.storage import Bystander
from drill.checks import eventually, in_parallel, require, retry
from drill.site.cluster import Cluster
from drill.site.process import Process
from drill.stage import Stage

# The seconds of lag below which the operator starts a switch.
LAG_MAX = 5
# The writer of `default` deletes every other key after this many further puts.
LIVE_KEYS = 200


def standby_and_back(stage: Stage) -> None:
    """Moves the applications to a second cluster and back. No acknowledged write may be lost."""
    other = stage.cluster.found_another()
    switch_to(stage, other)
    stage.await_progress()
    stage.verify_applications()
    switch_to(stage, other)
    for node in other.nodes:
        node.stop(stage.options.limit)


def switch_to(stage: Stage, standby: Cluster) -> None:
    """Promotes `standby` under load. Afterwards, that object has the nodes of the old primary."""
    primary = stage.cluster
    destination = " ".join(f"--to-url={node.url}" for node in standby.nodes)
    source = " ".join(f"--from-url={node.url}" for node in primary.nodes)
    command = f"mirror --all --follow {destination} {access('to')}"
    bystanders = [app for app in stage.apps() if isinstance(app, Bystander)]
    with Process(primary.command(command), Path("mirror-all.log")) as mirror:
        retry(lambda: check_caught_up(stage, standby, mirror), stage.options.limit)
        stage.await_progress()
        for bystander in bystanders:
            bystander.quorum_since = math.inf
        standby.cli(f"namespace promote --all {source} {access('from')}")
    check_refuses_writes(primary)

    primary.nodes, standby.nodes = standby.nodes, primary.nodes
    for app in stage.apps():
        stage.issue_token(app)
    in_parallel(lambda app: stage.perform(app, app.reconnect), stage.apps())
    for bystander in bystanders:
        bystander.quorum_since = time.monotonic()


def access(prefix: str) -> str:
    return f"--{prefix}-ca-cert=certs/ca.crt --{prefix}-token-file=admin.token"


def check_caught_up(stage: Stage, standby: Cluster, mirror: Process) -> None:
    require(mirror.poll() is None, mirror.describe_exit())
    for name in ["default", *(name for app in stage.apps() for name in app.namespaces())]:
        position = standby.get(standby.nodes[0], f"/v1/namespaces/{name}/positions/standby")
        lag = position.get("lag_ms", math.inf) / 1000
        eventually(lag < LAG_MAX, f"the standby of {name} has a lag of {lag} s")


def check_refuses_writes(cluster: Cluster) -> None:
    for node in cluster.nodes:
        status = cluster.request(node, "/kv/late", method="PUT", body=b"late").status
        require(
            status == 409, f"a write to {node.name} of the old primary gets the status {status}"
        )


def change_mode(stage: Stage) -> None:
    """Makes `default` strong and eventual again, beside a writer that keeps its token."""
    cluster = stage.cluster
    token = cluster.cli("token create mode-writer --role writer --namespace default").strip()
    history, is_done = History(), threading.Event()
    urls = [node.url for node in cluster.nodes]
    with Client(urls, token=token, ca_file=cluster.ca) as client, ThreadPoolExecutor(1) as pool:
        data = client.namespace("default")
        writer = pool.submit(write_until, is_done, data, history)
        try:
            for mode in "strong", "eventual":
                stage.await_progress()
                cluster.cli(f"namespace set default --mode {mode} --yes")
                policy = cluster.get(cluster.nodes[0], "/v1/namespaces/default")["policy"]
                require(policy["mode"] == mode, f"default has the policy {policy}")
        finally:
            is_done.set()
        writer.result()
        found = {entry.key: entry.text for entry in data.scan(prefix="mode/")}
    wrong = history.mismatches("mode/", found)
    require(found and not wrong, wrong or "the writer has stored no key")
    cluster.cli("token revoke mode-writer")


def write_until(is_done: threading.Event, data: Namespace, history: History) -> None:
    """Puts and deletes keys, each only once, so that no later write hides a lost one."""
    for number in itertools.takewhile(lambda _: not is_done.wait(0.01), itertools.count()):
        key, old = f"mode/{number}", f"mode/{number - LIVE_KEYS}"
        try:
            with history.writing(key, key):
                data.put(key, key)
            if number % 2:
                with history.writing(old, None):
                    data.delete(old)
        except RingwoodError as error:
            require(error.retryable, f"a write during the change of mode has failed: {error}")
