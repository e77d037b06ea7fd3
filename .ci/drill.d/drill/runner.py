"""Drives one application on a thread, and records its progress and its first failure.

All calls into an application happen on that thread, so applications need no locks.
"""

import itertools
import logging
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass

from drill.apps.base import Application
from drill.checks import NotYet, describe

# The seconds after which a failed step or task is repeated.
RETRY_INTERVAL = 1


@dataclass
class Task:
    """An action that is repeated between the steps until it succeeds."""

    action: Callable[[], None]
    is_done: bool = False


class Runner:
    def __init__(self, app: Application) -> None:
        self.app = app
        self._interval = app.interval * app.cluster.options.patience
        self.failure: str | None = None
        self._log = logging.getLogger(f"drill.{app.name}")
        self._obstacle = "a request has not returned"
        # The start of the latest successful step, and the ends of all successful steps.
        self._progressed_from = 0.0
        self._progress: list[float] = []
        self._task: Task | None = None
        self._is_stopped = False
        self._wake = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def hurry(self) -> None:
        """Starts the next step without the usual sleep."""
        self._wake.set()

    def await_progress(self, since: float, seconds: float) -> None:
        """Fails the application unless a step that starts after `since` succeeds in time."""
        self._await(lambda: self._progressed_from > since, since, seconds, "no progress")

    def perform(self, action: Callable[[], None], seconds: float) -> None:
        """Fails the application unless `action` succeeds on its thread in time."""
        self._task = task = Task(action)
        self.hurry()
        self._await(lambda: task.is_done, time.monotonic(), seconds, f"`{action.__name__}` fails")

    def longest_pause(self, since: float) -> float:
        """Returns the longest time without a successful step, less the sleep between steps."""
        times = [since, *(end for end in self._progress if end > since), time.monotonic()]
        return max(0, max(b - a for a, b in itertools.pairwise(times)) - self._interval)

    def fail(self, reason: str) -> None:
        self._log.error("failed: %s", reason)
        self.failure = self.failure or reason

    def stop(self) -> None:
        """Ends the application. A thread that hangs in a library is left behind."""
        self._is_stopped = True
        self.hurry()
        self._thread.join(timeout=2)
        self.app.disconnect()

    def _await(self, is_met: Callable[[], bool], since: float, seconds: float, fault: str) -> None:
        while not self.failure and not is_met():
            if time.monotonic() > since + seconds:
                self.fail(f"{fault} for {seconds:.0f} s: {self._obstacle}")
            time.sleep(0.1)

    def _run(self) -> None:
        is_connected = False
        while not self._is_stopped and not self.failure:
            task = self._task
            if not is_connected:
                is_connected = self._attempt(self.app.reconnect)
            elif task and not task.is_done:
                task.is_done = self._attempt(task.action)
            if is_connected and self._attempt(self.app.step):
                self._progress.append(time.monotonic())
                self._progressed_from = self.app.history.now
            is_behind = self._progressed_from < self.app.history.now or (task and not task.is_done)
            self._wake.wait(RETRY_INTERVAL if is_behind else self._interval)
            self._wake.clear()

    def _attempt(self, action: Callable[[], None]) -> bool:
        tolerated: tuple[type[Exception], ...] = (NotYet, *self.app.errors)
        try:
            self.app.begin_turn()
            action()
        except tolerated as error:
            self._obstacle = describe(error)
            self._log.info("%s: %s", action.__name__, self._obstacle)
            return False
        except Exception as error:
            self._log.exception("%s raised an error", action.__name__)
            self.fail(describe(error))
            return False
        return True
