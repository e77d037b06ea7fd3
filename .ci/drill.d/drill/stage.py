"""The cluster with its running applications, and the checks that events apply to them."""

import itertools
import math
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random

from drill.apps import APPLICATIONS, SHORT, WHOLE
from drill.apps.base import Application, RedisApplication
from drill.apps.history import Loss
from drill.checks import Violation, in_parallel, retry
from drill.options import Options
from drill.runner import Runner
from drill.site.balancer import Balancer
from drill.site.cluster import Cluster
from drill.site.node import Node
from drill.site.status import await_status

CLEAN = "nothing needs attention"
CLEAN_EXCEPT_HOLD = r"^ready .*\n! Upgrades are held[^!\n]*\nready "


class Stage:
    def __init__(self, options: Options, cluster: Cluster, random: Random) -> None:
        self.options, self.cluster, self.random = options, cluster, random
        self.runners: dict[str, Runner] = {}
        self.status_failure: str | None = None
        # A hold outlasts a rollback, so `status` must still report it.
        self.is_upgrade_held = False
        self._serials = itertools.count(1)
        self._token_names: dict[str, str] = {}
        Balancer(cluster).start()
        self.reset(options.applications or (SHORT if options.short else WHOLE))

    def apps(self, *names: str) -> list[Application]:
        """Returns the running applications with these names, or all of them."""
        return [self.runners[name].app for name in names or APPLICATIONS if name in self.runners]

    def begin(self, event: str) -> None:
        self.status_failure = None
        for app in self.apps():
            app.event = event

    def reset(self, names: list[str]) -> None:
        """Starts applications with empty namespaces, and waits until they work."""
        in_parallel(self._install, names, threads=2)
        since = time.monotonic()
        for runner in (self.runners[name] for name in names):
            runner.await_progress(since, self.options.limit)
            runner.perform(runner.app.verify, self.options.limit)
            if runner.failure:
                raise Violation(f"{runner.app.name} does not start: {runner.failure}")

    def create_namespaces(self, app: Application) -> None:
        for name, flags in app.namespaces().items():
            if isinstance(app, RedisApplication):
                # The first command of a client creates its database.
                retry(lambda: self.cluster.redis(app.database, "DEL", "none"), self.options.limit)
                if flags:
                    self.cluster.cli(f"namespace set {name} {flags}")
            else:
                self.cluster.cli(f"namespace create {name} {flags}")

    def drop_namespaces(self, app: Application) -> None:
        for name in app.namespaces():
            self.cluster.cli(f"namespace drop {name} --yes")

    def issue_token(self, app: Application) -> None:
        """Creates a token, which the application uses from its next `reconnect`."""
        name = f"{app.name}-{next(self._serials)}"
        scope = f"--namespace {app.name}" if app.has_scoped_token else ""
        command = f"token create {name} --role writer {scope}"
        if app.has_certificate:
            self.cluster.cli(f"cert create --client {name}")
            self.cluster.cli(f"{command} --certificate {name}")
            app.token = name
        else:
            app.token = self.cluster.cli(command).strip()
        self._token_names[app.token] = name

    def revoke_token(self, token: str) -> None:
        self.cluster.cli(f"token revoke {self._token_names.pop(token)}")

    def perform(self, app: Application, action: Callable[[], None]) -> None:
        """Runs a method of an application between its steps, until the method succeeds."""
        self.runners[app.name].perform(action, self.options.limit)

    @contextmanager
    def losing_writes(self, apps: Iterable[Application], since: float) -> Iterator[Loss]:
        """Allows the loss of the writes between `since` and the end of the block."""
        loss = Loss(since, until=math.inf)
        for app in apps:
            app.history.losses.append(loss)
        try:
            yield loss
        finally:
            loss.until = time.monotonic()

    def await_progress(self) -> None:
        """Requires a successful step of every application, from now on."""
        since = time.monotonic()
        for runner in self.runners.values():
            runner.hurry()
        for runner in self.runners.values():
            runner.await_progress(since, self.options.progress_limit)

    def verify_applications(self) -> None:
        in_parallel(lambda app: self.perform(app, app.verify), self.apps(), len(APPLICATIONS))

    def expect_status(self, node: Node, pattern: str) -> None:
        """Requires that the headline or a warning of `ringwood status` matches `pattern` soon."""
        self._await_status(node, pattern, self.options.progress_limit)

    def expect_clean_status(self) -> None:
        clean, limit = CLEAN_EXCEPT_HOLD if self.is_upgrade_held else CLEAN, self.options.limit
        in_parallel(lambda node: self._await_status(node, clean, limit), self.cluster.nodes)

    def _await_status(self, node: Node, pattern: str, seconds: float) -> None:
        try:
            if not self.status_failure:
                await_status(self.cluster, node, pattern, seconds)
        except Violation as error:
            self.status_failure = str(error)

    def _install(self, name: str) -> None:
        if old := self.runners.get(name):
            old.stop()
            if not old.app.has_scoped_token:
                self.revoke_token(old.app.token)
            self.drop_namespaces(old.app)
        folder = Path(f"{name}-{next(self._serials)}").resolve()
        folder.mkdir()
        app = APPLICATIONS[name](self.cluster, folder)
        self.create_namespaces(app)
        self.issue_token(app)
        self.runners[name] = Runner(app)
