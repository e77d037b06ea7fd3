"""The secured cluster, and the operator's access to it. Its files are in the working directory.

Procedures use the command line, as the manual does. Waits poll the HTTP API, which costs less.
"""

import copy
import logging
import secrets
import shlex
import shutil
import ssl
import subprocess
from functools import cached_property
from pathlib import Path
from urllib.parse import quote

import urllib3
from redis import Redis, RedisError

from drill.checks import NotYet, eventually, require, retry
from drill.options import Options
from drill.site.machine import create_network
from drill.site.node import REDIS_PORT, Node
from launcher import Json

REGION = "eu"
REPLICAS = 3

log = logging.getLogger(__name__)


class Cluster:
    def __init__(self, options: Options) -> None:
        self.options = options
        # The binary with which nodes start.
        self.release = options.binary
        # The members in the applications' region, including those that are down.
        self.nodes: list[Node] = []
        self.ca = Path("certs/ca.crt").resolve()
        self.token = secrets.token_hex(32)
        self._created: list[Node] = []

    @cached_property
    def _http(self) -> urllib3.PoolManager:
        tls = ssl.create_default_context(cafile=self.ca)
        return urllib3.PoolManager(ssl_context=tls, retries=False, maxsize=4)

    @property
    def outages(self) -> int:
        """The number of times that clients have lost a node."""
        return sum(node.outages for node in self._created)

    def found(self) -> None:
        create_network()
        Path("admin.token").write_text(self.token)
        self.cli("encryption create-key master.key backup.key")
        self._found_nodes()

    def found_another(self) -> "Cluster":
        """Founds a second cluster on the same network, with the same CA, keys and admin token."""
        other = copy.copy(self)
        other._found_nodes()
        return other

    def _found_nodes(self) -> None:
        self.nodes = [self.create_node() for _ in range(REPLICAS)]
        self.start(*self.nodes, flags=f"--bootstrap-expect {REPLICAS}")
        self.await_settled()

    def create_node(self, region: str = REGION) -> Node:
        node = Node(self.release, len(self._created) + 1, region)
        self._created.append(node)
        self.cli(f"cert create {node.name}={node.address}")
        return node

    def start(self, *nodes: Node, flags: str = "") -> None:
        """Starts the nodes together, and waits until they are ready."""

        def check() -> None:
            for node in nodes:
                node.check_running()
                eventually(self.is_ready(node), f"{node.name} is not ready")

        for node in nodes:
            log.info("starting %s", node.name)
            node.launch(self.release, self.nodes, flags)
        retry(check, self.options.limit)

    def rebuild(self, node: Node) -> None:
        """Starts a stopped node with an empty data directory."""
        shutil.rmtree(node.data)
        self.start(node)
        self.await_settled()

    def others(self, node: Node) -> list[Node]:
        return [other for other in self.nodes if other is not node]

    def leader(self, namespace: str) -> Node:
        """Returns the leader of one of the namespace's shards."""

        def find() -> Node:
            names = {shard["leader"] for shard in self.shards(namespace)}
            leaders = [node for node in self.nodes if node.name in names]
            eventually(leaders, f"{namespace} has no leader")
            return leaders[0]

        return retry(find, self.options.limit)

    def shards(self, namespace: str | None = None) -> list[Json]:
        rows = self.get(self.nodes[0], "/v1/cluster/shards")["shards"]
        return [r for r in rows if r["state"] != "retired" and namespace in (None, r["namespace"])]

    def await_settled(self) -> None:
        """Waits until all nodes are healthy, and no data is missing or moving."""
        work = ["partitions_under_replicated", "moves", "rebuilding", "rebalance_pending"]
        work += ["hints_waiting", "leaderless", "moving", "splitting"]

        def check() -> None:
            for node in self.nodes:
                node.check_running()
                summary = self.get(node, "/v1/cluster")
                figures = summary | summary["shards"]
                left = {name: figures[name] for name in work if figures.get(name)}
                left |= {state: n for state, n in summary["nodes"].items() if n}
                is_settled = left.keys() <= {"healthy", "removed"}
                eventually(is_settled, f"{node.name} still reports {left}")

        retry(check, self.options.limit, pause=1)

    def command(self, arguments: str, node: Node | None = None) -> list[str]:
        """Returns a command line that addresses one node, or all running nodes."""
        running = [node] if node else [one for one in self.nodes if one.process.poll() is None]
        access = [f"--url={one.url}" for one in running]
        access += ["--ca-cert=certs/ca.crt", "--token-file=admin.token"] if running else []
        return [str(self.options.binary), *access, *shlex.split(arguments)]

    def cli(self, arguments: str, node: Node | None = None) -> str:
        """Runs a command that must succeed, and returns its output."""
        log.info("ringwood %s", arguments)
        result = subprocess.run(
            self.command(arguments, node),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=self.options.limit,
        )
        output = " ".join((result.stdout + result.stderr).split())[-600:]
        require(result.returncode == 0, f"`ringwood {arguments}` failed: {output}")
        return result.stdout

    def request(
        self,
        node: Node,
        path: str,
        *,
        method: str = "GET",
        body: bytes | None = None,
        token: str | None = None,
        timeout: float = 20,
    ) -> urllib3.BaseHTTPResponse:
        """Sends one request, without retries."""
        headers = {"Authorization": f"Bearer {token or self.token}"}
        try:
            url = node.url + path
            return self._http.request(method, url, body=body, headers=headers, timeout=timeout)
        except urllib3.exceptions.HTTPError as error:
            raise NotYet(f"{node.name} does not respond: {error}") from error

    def get(self, node: Node, path: str) -> Json:
        response = self.request(node, path)
        eventually(response.status == 200, f"{node.url}{path} returns {response.data!r}")
        return dict(response.json())

    def is_ready(self, node: Node) -> bool:
        try:
            return self.request(node, "/readyz", timeout=2).status == 200
        except NotYet:
            return False

    def redis_url(self, host: str, database: int, token: str | None = None) -> str:
        tls = f"ssl_cert_reqs=required&ssl_ca_certs={quote(str(self.ca))}"
        return f"rediss://:{token or self.token}@{host}:{REDIS_PORT}/{database}?{tls}"

    def redis(self, database: int, *command: str) -> None:
        """Runs a Redis command as the administrator."""
        url = self.redis_url(self.nodes[0].address, database)
        try:
            with Redis.from_url(url, socket_timeout=self.options.limit) as client:
                client.execute_command(*command)
        except RedisError as error:
            raise NotYet(f"{command[0]} fails: {error}") from error
