"""The interface between the client's logic and its I/O.

The logic is written once, as coroutines that await only this interface. With threads, its methods
block and never suspend, so `finish` runs such a coroutine without an event loop.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Mapping
from typing import Any, Protocol, TypeVar, cast

from ._call import Call
from ._errors import RingwoodError

T = TypeVar("T")

CONNECT_TIMEOUT = 1.5
CHUNK_SIZE = 256 * 1024


class Exchange(ABC):
    """One HTTP request and its response. It never sends the request twice."""

    may_be_sent = False
    status = 0
    headers: Mapping[str, str]
    body = b""
    # The decoded body, if it is JSON.
    json: Any = None

    @abstractmethod
    async def send(self, call: Call) -> None:
        """Sends the request, and reads the response. The body of a stream is left for `read`."""

    @abstractmethod
    async def read(self) -> bytes:
        """Returns the next bytes of a stream, or no bytes at its end."""

    @abstractmethod
    def abort(self, reason: RingwoodError) -> None:
        """Closes an unfinished exchange, and makes its current or next wait raise `reason`."""


class Signal(Protocol):
    """An event that is set once."""

    def set(self) -> None: ...

    async def wait(self, seconds: float) -> bool:
        """Returns whether the signal was set in time."""


class Runtime(Protocol):
    def signal(self) -> Signal: ...

    def exchange(self, url: str) -> Exchange: ...

    def spawn(self, task: Coroutine[Any, Any, object]) -> None: ...

    async def sleep(self, seconds: float) -> None: ...

    async def call_blocking(self, function: Callable[[], T]) -> T: ...

    async def close(self) -> None: ...


def finish(coroutine: Coroutine[Any, Any, T]) -> T:
    try:
        coroutine.send(None)
    except StopIteration as stop:
        return cast("T", stop.value)
    coroutine.close()
    raise TypeError("Client cannot wait for asynchronous code; use AsyncClient")
