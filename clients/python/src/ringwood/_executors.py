"""Gives each process and each event loop that uses a client its own executor.

Connections, locks and background tasks belong to an executor, and work only where it was created.
The executors of a client share only their `Directory`, which is plain data. Handles, streams and
leases therefore ask for the current executor before each request.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Hashable
from typing import Generic, TypeVar

from ._call import Call
from ._errors import closed
from ._executor import Config, Executor
from ._model import Json
from ._process import Identity, identity, keep_after_fork
from ._ring import Directory, Node
from ._runtime import Exchange

# The part of a process that needs its own executor, such as an event loop.
Scope = TypeVar("Scope", bound=Hashable)


class Executors(ABC):
    def __init__(self, config: Config) -> None:
        self.config = config

    @abstractmethod
    def current(self) -> Executor:
        """Returns the executor that the caller may use. Raises `CLOSED` after `close`."""

    @abstractmethod
    async def close(self) -> None:
        """Closes the executors of this process."""

    async def send(self, call: Call) -> Exchange:
        return (await self.current().open(call)).exchange

    async def sleep(self, seconds: float) -> None:
        await self.current().runtime.sleep(seconds)

    async def collect(
        self, first_page: Callable[[], Call], field: str, limit: int | None = None
    ) -> list[Json]:
        """Returns the items in `field` of all pages of a list, or the first `limit` items."""
        items: list[Json] = []
        cursor = None
        while True:
            page = (await self.send(first_page().query(cursor=cursor))).json
            items += page[field]
            if (cursor := page["cursor"]) is None or (limit is not None and len(items) >= limit):
                return items[:limit]


class ScopedExecutors(Executors, Generic[Scope]):
    """Creates the executors on demand. It has no lock, which a fork could inherit as held."""

    def __init__(self, config: Config) -> None:
        super().__init__(config)
        self._directory = Directory([Node(url) for url in config.urls])
        self._executors: dict[tuple[Identity, Scope], Executor] = {}
        self._is_closed = False
        keep_after_fork(self)

    def current(self) -> Executor:
        key = identity(), self._scope()
        executor = self._executors.get(key)
        if not executor and not self._is_closed:
            executor = self._executors.setdefault(key, self._create(key[1]))
        if not executor or self._is_closed:
            raise closed()
        return executor

    async def close(self) -> None:
        self._is_closed = True
        for scope in self._scopes():
            await self._retire(scope)

    @abstractmethod
    def _scope(self) -> Scope: ...

    @abstractmethod
    def _create(self, scope: Scope) -> Executor: ...

    def _scopes(self) -> list[Scope]:
        return [scope for process, scope in self._executors.copy() if process == identity()]

    async def _retire(self, scope: Scope) -> None:
        if executor := self._executors.pop((identity(), scope), None):
            await executor.close()
