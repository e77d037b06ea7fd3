"""The runtime of `AsyncClient`: asyncio and aiohttp."""

import asyncio
import ssl
from collections.abc import AsyncGenerator, Callable, Coroutine
from contextlib import suppress
from io import BytesIO
from typing import Any, NoReturn

import aiohttp
from yarl import URL

from ._call import Call, Pool
from ._errors import RingwoodError, connection_failure, transient
from ._executor import Config, Executor
from ._executors import ScopedExecutors
from ._runtime import CHUNK_SIZE, CONNECT_TIMEOUT, Exchange, Signal, T, finish

# The most busy connections to one node and to all nodes. The sum stays below the usual limit of
# 1,024 open files, and a frozen node cannot take all connections. 0 means no limit.
CONNECTIONS: dict[Pool, tuple[int, int]] = {
    "data": (128, 512),
    "leases": (64, 192),
    "unlimited": (0, 0),
}
HEADER_MAX = 128 * 1024


class LoopExecutors(ScopedExecutors[asyncio.AbstractEventLoop]):
    """Has an executor for each event loop, and closes it when that loop ends."""

    def __init__(self, config: Config) -> None:
        super().__init__(config)
        self._finalizers: dict[asyncio.AbstractEventLoop, AsyncGenerator[None]] = {}

    def _scope(self) -> asyncio.AbstractEventLoop:
        return asyncio.get_running_loop()

    def _create(self, scope: asyncio.AbstractEventLoop) -> Executor:
        runtime = AsyncioRuntime(self.config.tls)
        # A program that does not use `asyncio.run` may close a loop without its generators.
        for loop in self._scopes():
            if loop.is_closed():
                runtime.spawn(self._retire(loop))
        self._finalizers[scope] = finalizer = self._finalizer(scope)
        finish(finalizer.asend(None))
        return Executor(self.config, self._directory, runtime)

    async def _finalizer(self, loop: asyncio.AbstractEventLoop) -> AsyncGenerator[None]:
        """A loop has no hook for its end, except that it closes the suspended generators."""
        try:
            yield
        finally:
            if self._finalizers.pop(loop, None) and not self._is_closed:
                # The application's generators close now too, and may still release a lock.
                await asyncio.sleep(0)
                await self.current().monitor.drain(self.config.timeout)
            await super()._retire(loop)

    async def _retire(self, scope: asyncio.AbstractEventLoop) -> None:
        if scope is not self._scope() and not scope.is_closed():
            # Only the other loop may touch its connections.
            with suppress(RuntimeError):
                scope.call_soon_threadsafe(lambda: scope.create_task(self._retire(scope)))
        elif finalizer := self._finalizers.pop(scope, None):
            await finalizer.aclose()


class AsyncioRuntime:
    def __init__(self, tls: ssl.SSLContext | None) -> None:
        self._tls, self.loop = tls, asyncio.get_running_loop()
        self._sessions: dict[Pool, aiohttp.ClientSession] = {}
        self._tasks: set[asyncio.Task[object]] = set()

    def signal(self) -> Signal:
        return AsyncioSignal()

    def exchange(self, url: str) -> Exchange:
        return AsyncioExchange(self, url)

    def spawn(self, task: Coroutine[Any, Any, object]) -> None:
        running = asyncio.create_task(task)
        self._tasks.add(running)
        running.add_done_callback(self._tasks.discard)

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def call_blocking(self, function: Callable[[], T]) -> T:
        return await asyncio.to_thread(function)

    async def close(self) -> None:
        if not self.loop.is_closed():
            for task in self._tasks:
                task.cancel()
            await asyncio.gather(*self._tasks, return_exceptions=True)
        for session in self._sessions.values():
            await session.close()

    def session(self, pool: Pool) -> aiohttp.ClientSession:
        if pool not in self._sessions:
            per_node, total = CONNECTIONS[pool]
            self._sessions[pool] = aiohttp.ClientSession(
                connector=aiohttp.TCPConnector(
                    ssl=self._tls or True, limit=total, limit_per_host=per_node
                ),
                timeout=aiohttp.ClientTimeout(sock_connect=CONNECT_TIMEOUT),
                cookie_jar=aiohttp.DummyCookieJar(),
                max_field_size=HEADER_MAX,
            )
        return self._sessions[pool]


class AsyncioSignal:
    def __init__(self) -> None:
        self._event, self._loop = asyncio.Event(), asyncio.get_running_loop()

    def set(self) -> None:
        # The caller may be in another loop. The call fails if this one has been closed.
        with suppress(RuntimeError):
            self._loop.call_soon_threadsafe(self._event.set)

    async def wait(self, seconds: float) -> bool:
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._event.wait()
        return self._event.is_set()


class AsyncioExchange(Exchange):
    def __init__(self, runtime: AsyncioRuntime, url: str) -> None:
        self._runtime, self._url = runtime, url
        self._response: aiohttp.ClientResponse | None = None
        self._wait: asyncio.Timeout | None = None
        self._reason: RingwoodError | None = None

    async def send(self, call: Call) -> None:
        self.may_be_sent = True
        body = call.body
        # Compression by a proxy would hide the size of a download.
        call.headers["accept-encoding"] = "identity"
        try:
            async with asyncio.timeout(None) as self._wait:
                self._response = response = await self._runtime.session(call.pool).request(
                    call.method,
                    URL(self._url + call.path, encoded=True),
                    headers=call.headers,
                    data=BytesIO(body)
                    if isinstance(body, bytes) and len(body) > CHUNK_SIZE
                    else body,
                    allow_redirects=False,
                    # Both options cost time, and a read needs neither.
                    skip_auto_headers=["Content-Type"] if call.method == "PUT" else None,
                    middlewares=None if call.effect == "read" else [_send_once],
                )
                self.status, self.headers = response.status, response.headers
                if call.expects != "stream" or self.status >= 300:
                    self.body = await response.read()
        except (OSError, aiohttp.ClientError) as error:
            self._fail(error)
        finally:
            self._wait = None

    async def read(self) -> bytes:
        assert self._response is not None
        if self._reason:
            raise self._reason
        try:
            async with asyncio.timeout(None) as self._wait:
                return await self._response.content.readany()
        except (OSError, aiohttp.ClientError) as error:
            self._fail(error)
        finally:
            self._wait = None

    def abort(self, reason: RingwoodError) -> None:
        self._reason = reason
        if asyncio.get_running_loop() is not self._runtime.loop:
            # The call fails if that loop has been closed.
            with suppress(RuntimeError):
                self._runtime.loop.call_soon_threadsafe(self.abort, reason)
            return
        if self._wait and not self._wait.expired():
            self._wait.reschedule(0)
        if self._response:
            self._response.close()

    def _fail(self, error: Exception) -> NoReturn:
        if self._reason:
            raise self._reason from None
        if isinstance(error, (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError)):
            self.may_be_sent = False
        if isinstance(error, aiohttp.ClientSSLError):
            raise RingwoodError("TLS_FAILED", connection_failure(self._url, error)) from error
        code = "CONNECTION_LOST" if self.may_be_sent else "UNREACHABLE"
        raise transient(code, connection_failure(self._url, error)) from error


async def _send_once(
    request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType
) -> aiohttp.ClientResponse:
    """Replaces the errors after which aiohttp would silently repeat a PUT or a DELETE."""
    try:
        return await send(request)
    except aiohttp.ClientConnectorError:
        raise
    except (aiohttp.ClientOSError, aiohttp.ServerDisconnectedError) as error:
        raise aiohttp.ClientConnectionError(str(error)) from error
