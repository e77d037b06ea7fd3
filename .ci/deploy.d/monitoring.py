"""Checks the dashboard and the alerts against a Prometheus that scrapes a real cluster."""

import json
import math
import re
import shutil
import socket
import ssl
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import httpx

from containers import Container
from launcher import PATIENCE, server, wait_until
from programs import DEPLOY, attempt
from rules import alerts

FILES = DEPLOY / "monitoring"
ADDRESS = "127.0.0.1:9090"
REDIS_PORT = 6379
CLIENT = httpx.Client(base_url=f"http://{ADDRESS}/api/v1", timeout=PATIENCE, trust_env=False)
# The values that Grafana gives to the dashboard's variables.
VARIABLES = {"$job": "ringwood", "$instance": ".*", "$__rate_interval": "1m"}
# These alerts fire on the conditions that the check creates, once their waiting time has passed.
AFTER_A_STOP = {"RingwoodNodeUnreachable", "RingwoodNodeDown", "RingwoodUnderReplicated"}


def check_monitoring(nodes: list[Container], ca: Path, folder: Path) -> None:
    shutil.copytree(FILES, folder)
    shutil.copy(ca, folder / "ca.crt")
    token = nodes[0].ringwood("token", "create", "prometheus", "--role=monitor")
    (folder / "ringwood.token").write_text(token)
    config = folder / "prometheus.yml"
    config.write_text(config.read_text().replace("15s", "1s"))
    flags = [f"--config.file={config}", f"--web.listen-address={ADDRESS}"]
    # Debian's default folder is shared by all runs, and the alerts would see their samples.
    flags.append(f"--storage.tsdb.path={folder / 'samples'}")
    with server(folder / "prometheus.log", "prometheus", *flags, cwd=folder):
        prepare(nodes[0])
        cause_redis_error(nodes[0], ca)
        nodes[0].ringwood("cluster", "maintenance", "n2", "--for=10m", "--force")
        mirror = nodes[0].command("ringwood", "mirror", "app", "standby", "--follow")
        with server(folder / "mirror.log", *mirror):
            count = expect_data(nodes[0], dashboard_queries() | alert_selectors())
        nodes[0].ringwood("namespace", "drop", "standby", "--purge", "--yes")
        nodes[0].ringwood("cluster", "maintenance", "n2", "--end")
        expect_no_alert()
        nodes[2].stop()
        wait_until("the alerts notice a stopped node", lambda: active_alerts() >= AFTER_A_STOP)
    print(f"Prometheus: {count} queries of the dashboard and the alerts return data")


def prepare(node: Container) -> None:
    """Uses the features whose metrics would otherwise be absent."""
    node.ringwood("namespace", "create", "app", "--mode=strong", "--bytes-max=1GiB")
    node.ringwood("backup", "schedule", "file:///backups", "--every=10s", "--keep-for=1h")
    thresholds = ["--suspicion-threshold=3s", "--down-threshold=4s"]
    node.ringwood("cluster", "settings", *thresholds)


def cause_redis_error(node: Container, ca: Path) -> None:
    """Selects a namespace that does not exist, so that the counter of errors has a series."""
    token = node.ringwood("token", "create", "redis", "--role=reader", "--expires=90d").strip()
    context = ssl.create_default_context(cafile=ca)
    with (
        socket.create_connection((node.address, REDIS_PORT), PATIENCE) as plain,
        context.wrap_socket(plain, server_hostname=node.spec.dns_name) as connection,
        connection.makefile("rb") as replies,
    ):
        for command, expected in (f"AUTH {token}", b"+OK"), ("SELECT missing", b"-ERR"):
            connection.sendall(f"{command}\r\n".encode())
            reply = replies.readline()
            assert reply.startswith(expected), reply


def send_requests(node: Container) -> None:
    node.ringwood("put", "greeting", "hello")
    assert attempt(*node.command("ringwood", "-n", "missing", "get", "key")).returncode == 3


def dashboard_queries() -> set[str]:
    dashboard = json.loads((FILES / "dashboard.json").read_text())
    panels = [panel for panel in dashboard["panels"] if panel["type"] != "row"]
    queries = {target["expr"] for panel in panels for target in panel["targets"]}
    assert len(queries) >= len(panels) > 0
    for variable in dashboard["templating"]["list"]:
        if found := re.fullmatch(r"label_values\((.*), (\w+)\)", variable["query"]):
            queries.add(f"count by ({found[2]}) ({found[1]})")
    return {with_variables(query) for query in queries}


def with_variables(query: str) -> str:
    for name, value in VARIABLES.items():
        query = query.replace(name, value)
    return query


def alert_selectors() -> set[str]:
    """Returns the series that the alerts read. A healthy cluster has no errors or old tokens."""
    pattern = r"\b(?:up|(?:ringwood|process)_\w+)\b(?:\{[^}]*\})?"
    found = {one for alert in alerts() for one in re.findall(pattern, alert["expr"])}
    found = {selector.replace("|INTERNAL|", "|NAMESPACE_NOT_FOUND|") for selector in found}
    found = {re.sub('stage="expir(ed|ing)"', 'stage="valid"', selector) for selector in found}
    return {selector.replace('"5xx"', '"4xx"') for selector in found}


def expect_data(node: Container, queries: Iterable[str]) -> int:
    """Sends requests until each query has returned a number. Returns the number of queries."""
    empty = sorted(queries)
    count, deadline = len(empty), time.monotonic() + PATIENCE
    while empty := [query for query in empty if not has_data(query)]:
        assert time.monotonic() < deadline, "these queries return no data:\n" + "\n".join(empty)
        send_requests(node)
        time.sleep(0.5)
    return count


def has_data(query: str) -> bool:
    return any(math.isfinite(float(sample["value"][1])) for sample in evaluate(query))


def expect_no_alert() -> None:
    deadline = time.monotonic() + PATIENCE
    while active := get("alerts").json()["data"]["alerts"]:
        assert time.monotonic() < deadline, f"alerts are active on a healthy cluster: {active}"
        time.sleep(0.1)


def active_alerts() -> set[str]:
    """Returns the alerts that are pending or firing."""
    return {alert["labels"]["alertname"] for alert in get("alerts").json()["data"]["alerts"]}


def evaluate(query: str) -> list[dict[str, Any]]:
    """Returns the result of a query, which is empty while Prometheus starts."""
    try:
        response = get("query", query=query)
    except httpx.ConnectError:
        return []
    if response.status_code == 503:
        return []
    assert response.is_success, f"{query}: {response.text}"
    return list(response.json()["data"]["result"])


def get(path: str, **parameters: str) -> httpx.Response:
    return CLIENT.get(path, params=parameters)
