"""Two PostgreSQL servers under Patroni, which uses the JSON gateway with a token as its password.

Patroni has its default timeouts. The primary must neither change nor restart, unless it has failed
or its namespace was unavailable.
"""

import json
import shutil
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psycopg
import urllib3

from drill.apps.etcd.base import OUTAGES, EtcdApplication
from drill.checks import eventually, require, retry
from drill.site.cluster import Cluster
from drill.site.process import Process
from launcher import HOST, free_ports

# PostgreSQL needs an ordinary user, and the sandbox has only root.
AS_NOBODY = ("--map-user=65534", "--map-group=65534")
# As the first process of a container, Patroni reaps its stopped server. The drill would not.
CONTAINER = ("unshare", *AS_NOBODY, "--pid", "--kill-child", "--mount-proc")


@dataclass
class Member:
    data: Path
    port: int
    api_port: int
    process: Process | None = None

    def query(self, statement: str, *values: object) -> list[Any]:
        """Returns the first column of the result."""
        with psycopg.connect(host=HOST, port=self.port, user="postgres") as connection:
            return [row[0] for row in connection.execute(statement, values)]

    def kill(self) -> None:
        """Ends Patroni and its server, without releasing the leader's key."""
        if self.process:
            self.process.kill()
            self.process = None

    def reload(self, seconds: float) -> None:
        def reloads() -> int:
            assert self.process
            return self.process.output().count("Reloading PostgreSQL configuration")

        before = reloads()
        urllib3.request("POST", f"http://{HOST}:{self.api_port}/reload", retries=False)
        retry(lambda: eventually(reloads() > before, "Patroni has not reloaded"), seconds)


class Patroni(EtcdApplication):
    name, title = "patroni", "Patroni"
    has_certificate = False
    # In an empty namespace, the replica could take the leader's key beside a running primary.
    stops_for_drop = True
    errors = (
        psycopg.OperationalError,
        psycopg.errors.ReadOnlySqlTransaction,
        urllib3.exceptions.HTTPError,
    )

    def __init__(self, cluster: Cluster, folder: Path) -> None:
        super().__init__(cluster, folder)
        ports = free_ports(4)
        self._members = [Member(folder / f"pg{n}", ports[n], ports[n + 2]) for n in range(2)]
        # The start time of the primary, which identifies its process.
        self._primary_since: object = None
        self._rows: set[int] = set()

    def reconnect(self) -> None:
        """Patroni takes a new password without a restart."""
        self.connect()

    def connect(self) -> None:
        """Starts the last primary first, so that a replica that lacks rows cannot take over."""
        limit = self.cluster.options.limit
        for member in self._members:
            config = self._configure(member)
            if member.process:
                member.reload(limit)
            else:
                member.process = self.spawn(*CONTAINER, "patroni", config, log=member.data.name)
                self.resources.callback(member.kill)
                retry(self._primary, limit)

    def on_exit(self, worker: Process) -> None:
        require(all(one.process is not worker for one in self._members), worker.describe_exit())

    def step(self) -> None:
        primary = self._primary()
        self._members.sort(key=lambda member: member is not primary)
        [since] = primary.query("SELECT pg_postmaster_start_time()")
        if self._primary_since and self.event not in (*OUTAGES, "postgres-failover"):
            require(since == self._primary_since, "Patroni has demoted a healthy primary")
        if not self._rows:
            primary.query("SELECT 1; CREATE TABLE IF NOT EXISTS turns (turn integer)")
        self._primary_since = since
        self._rows.update(primary.query("INSERT INTO turns VALUES (%s) RETURNING turn", self.turn))

    def verify(self) -> None:
        """Requires that both members use the store after the event, and that both have all rows."""
        for member in self._members:
            url = f"http://{HOST}:{member.api_port}"
            seen = urllib3.request("GET", f"{url}/patroni", retries=False).json()
            eventually("cluster_unlocked" not in seen, f"{member.data.name} sees no leader")
            reply = urllib3.request("GET", f"{url}/cluster", retries=False)
            eventually(reply.status == 200, f"{member.data.name} cannot read its cluster")
            states = sorted((one["role"], one.get("state")) for one in reply.json()["members"])
            is_whole = states == [("leader", "running"), ("replica", "streaming")]
            eventually(is_whole, f"{member.data.name} sees {states}")
            missing = self._rows - set(member.query("SELECT turn FROM turns"))
            eventually(not missing, f"{member.data.name} lacks the rows {missing}")
        self.step()

    def kill_primary(self) -> None:
        """Destroys the primary, once the replica has all its rows. `connect` replaces it."""
        for member in self._members:
            eventually(self._rows <= set(member.query("SELECT turn FROM turns")), "a replica lags")
        primary = self._primary()
        primary.kill()
        shutil.rmtree(primary.data, ignore_errors=True)

    def _primary(self) -> Member:
        primaries = []
        for member in self._members:
            with suppress(psycopg.OperationalError):
                if member.process and member.query("SELECT pg_is_in_recovery()") == [False]:
                    primaries.append(member)
        require(len(primaries) < 2, "there are two primaries")
        eventually(primaries, "there is no primary")
        return primaries[0]

    def _configure(self, member: Member) -> Path:
        def listener(port: int) -> dict[str, str]:
            return {"listen": f"{HOST}:{port}", "connect_address": f"{HOST}:{port}"}

        config = {
            "scope": "drill",
            "name": member.data.name,
            "restapi": listener(member.api_port),
            "etcd3": {
                "hosts": self.endpoints,
                "protocol": "https",
                "cacert": str(self.cluster.ca),
                "username": "patroni",
                "password": self.token,
            },
            "bootstrap": {"dcs": {}, "initdb": ["no-sync", {"wal-segsize": "1"}]},
            "postgresql": {
                **listener(member.port),
                "data_dir": str(member.data),
                "authentication": {
                    "superuser": {"username": "postgres"},
                    "replication": {"username": "replicator"},
                },
                "basebackup": ["no-sync", {"checkpoint": "fast"}],
                "parameters": {
                    "unix_socket_directories": "",
                    "dynamic_shared_memory_type": "mmap",
                    "shared_buffers": "8MB",
                    "fsync": "off",
                },
            },
            # By default, Patroni would use the machine's watchdog device.
            "watchdog": {"mode": "off"},
        }
        file = member.data.with_suffix(".yml")
        file.write_text(json.dumps(config))
        return file
