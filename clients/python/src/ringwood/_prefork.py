"""The executors of `Client`, which leave no thread running in the master process of uWSGI.

uWSGI loads an application in its master, and then forks without taking or resetting Python's
global interpreter lock. If another thread holds or awaits that lock, the new worker hangs before
any code of ours can run. In the master, each operation therefore waits for the client's threads
to end. Only a lease that is still held keeps its thread, which sleeps between renewals.
"""

import os
import sys
from collections.abc import Awaitable
from dataclasses import replace

from ._call import Call
from ._executor import Config, Executor
from ._executors import ScopedExecutors
from ._monitor import Wait
from ._ring import Directory
from ._runtime import T
from ._threads import ThreadRuntime


class ThreadExecutors(ScopedExecutors[bool]):
    def _scope(self) -> bool:
        """Returns whether uWSGI will fork this process. Without `--master`, it becomes a worker."""
        uwsgi = sys.modules.get("uwsgi")
        if not uwsgi or not hasattr(uwsgi, "worker_id"):
            return False
        return bool(uwsgi.worker_id() == 0 and uwsgi.masterpid() in (0, os.getpid()))

    def _create(self, scope: bool) -> Executor:
        if scope:
            return PreforkExecutor(self.config, self._directory)
        return Executor(self.config, self._directory, ThreadRuntime(self.config.tls))


class PreforkExecutor(Executor):
    def __init__(self, config: Config, directory: Directory) -> None:
        self._threads = ThreadRuntime(config.tls)
        self._operations: set[object] = set()
        # With discovery, operations would wait for the probes of unreachable nodes.
        super().__init__(replace(config, discover=False), directory, self._threads)

    async def open(self, call: Call) -> Wait:
        return await self._run(super().open(call))

    async def read(self, stream: Wait, timeout: float) -> bytes:
        return await self._run(super().read(stream, timeout))

    async def close(self) -> None:
        await super().close()
        self._threads.join()

    def settle(self) -> None:
        if not self._operations:
            self.monitor.wake()
            self._threads.join(len(self.held_leases))

    async def _run(self, operation: Awaitable[T]) -> T:
        if self._threads.is_background():
            return await operation
        self._operations.add(operation)
        try:
            return await operation
        finally:
            self._operations.discard(operation)
            self.settle()
