"""The interface of an application, and two of its families: Redis clients and users of the SDKs."""

import json
import time
from abc import ABC, abstractmethod
from contextlib import ExitStack
from pathlib import Path
from typing import ClassVar

from redis import Redis, RedisError
from ringwood import Client, RingwoodError

from drill.apps.history import History
from drill.checks import NotYet, Violation, require
from drill.site import balancer
from drill.site.cluster import Cluster
from drill.site.process import Process
from launcher import Json


class Application(ABC):
    name: ClassVar[str]
    # The heading of its column in the manual.
    title: ClassVar[str]
    # The flags with which the operator creates its namespace.
    policy = ""
    # Whether its token is limited to the namespace that has its name.
    has_scoped_token = False
    # Whether it presents a client certificate. `token` is then the name of that certificate.
    has_certificate = False
    # Whether the operator stops it before a drop of its namespace, which revokes its token.
    stops_for_drop = False
    # The seconds between two steps.
    interval = 1.0
    # The errors after which the application tries again. Any other error fails it.
    errors: tuple[type[Exception], ...] = ()

    def __init__(self, cluster: Cluster, folder: Path) -> None:
        self.cluster, self.folder = cluster, folder
        self.token = ""
        # The name of the latest event.
        self.event = ""
        self.history = History()
        # A number that is unique to the present call of `step` or `verify`.
        self.turn = 0
        # `disconnect` closes everything in this stack.
        self.resources = ExitStack()
        self._processes: list[Process] = []

    @abstractmethod
    def namespaces(self) -> dict[str, str]:
        """Returns the policy of each of its namespaces."""

    @abstractmethod
    def connect(self) -> None:
        """Creates the clients and starts the workers."""

    @abstractmethod
    def step(self) -> None:
        """Does one unit of work. A return without an error counts as progress."""

    @abstractmethod
    def verify(self) -> None:
        """Checks all its data. This runs after each event."""

    def begin_turn(self) -> None:
        self.turn += 1
        self.history.now = time.monotonic()
        for process in [one for one in self._processes if one.poll() is not None]:
            self._processes.remove(process)
            self.on_exit(process)

    def on_exit(self, worker: Process) -> None:
        raise Violation(worker.describe_exit())

    def reconnect(self) -> None:
        """Replaces the clients and the workers, and keeps the history."""
        self.disconnect()
        self.connect()

    def disconnect(self) -> None:
        self._processes = []
        self.resources.close()

    def spawn(self, *command: str | Path, is_piped: bool = False, log: str = "worker") -> Process:
        """Starts a worker, whose exit is passed to `on_exit`."""
        variables = {
            "DRILL_URLS": ",".join(node.url for node in self.cluster.nodes),
            "DRILL_TOKEN": self.token,
            "DRILL_NAMESPACE": self.name,
            "NODE_EXTRA_CA_CERTS": str(self.cluster.ca),
        }
        process = Process(command, self.folder / f"{log}.log", variables, is_piped=is_piped)
        self._processes.append(self.resources.enter_context(process))
        return process


class RedisApplication(Application):
    """An application with one Redis database, which it reaches through the load balancer."""

    database: ClassVar[int]
    errors: tuple[type[Exception], ...] = (RedisError,)

    @property
    def url(self) -> str:
        return self.cluster.redis_url(balancer.HOST, self.database, self.token)

    def namespaces(self) -> dict[str, str]:
        return {f"redis-{self.database}" if self.database else "redis": self.policy}

    def connect(self) -> None:
        self.redis = self.resources.enter_context(Redis.from_url(self.url, decode_responses=True))

    def verify(self) -> None:
        """Checks a key from before the event, because most other keys are short-lived."""
        found, allowed = self.redis.get("marker"), self.history.allowed("marker")
        require(found in allowed, f"the marker key is {found!r} instead of {allowed}")
        with self.history.writing("marker", str(self.turn)):
            self.redis.set("marker", self.turn)


class SdkApplication(Application):
    """An application whose SDK knows the nodes, and fails over by itself."""

    has_scoped_token = True
    errors: tuple[type[Exception], ...] = (RingwoodError,)

    def namespaces(self) -> dict[str, str]:
        return {self.name: self.policy}

    def connect(self) -> None:
        self.client = self.resources.enter_context(self.new_client())
        self.data = self.client.namespace(self.name)

    def new_client(self) -> Client:
        urls = [node.url for node in self.cluster.nodes]
        return Client(urls, token=self.token, ca_file=self.cluster.ca)


class NodeProgram:
    """The part of an application that runs in Node.js. `node/serve.mjs` is the other end."""

    def __init__(self, app: Application, script: str, *arguments: str | Path) -> None:
        path = app.cluster.options.work / "node" / script
        self._process = app.spawn("node", path, *arguments, is_piped=True)

    def call(self, function: str, *arguments: object) -> Json:
        self._process.write_line(json.dumps([function, *arguments]))
        if not (line := self._process.read_line()):
            self._process.wait()
            raise Violation(self._process.describe_exit())
        reply = json.loads(line)
        if "outcome" in reply:
            error = RingwoodError(reply["code"], reply["error"])
            error.outcome = reply["outcome"]
            raise error
        if "error" in reply:
            raise NotYet(reply["error"])
        return dict(reply.get("result", {}))
