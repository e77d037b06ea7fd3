"""The runtime of `AsyncClient`: asyncio and aiohttp."""

import asyncio
import ssl
from collections.abc import Callable, Coroutine
from io import BytesIO
from typing import Any, NoReturn

import aiohttp
from yarl import URL

from ._call import Call
from ._errors import RingwoodError, transient
from ._runtime import CHUNK_SIZE, CONNECT_TIMEOUT, Exchange, T

CONNECTIONS_PER_NODE = 128
HEADER_MAX = 128 * 1024


class AsyncioRuntime:
    def __init__(self, tls: ssl.SSLContext | None) -> None:
        self._tls = tls
        self._sessions: dict[bool, aiohttp.ClientSession] = {}
        self._tasks: set[asyncio.Task[object]] = set()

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
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        for session in self._sessions.values():
            await session.close()

    def session(self, is_unqueued: bool) -> aiohttp.ClientSession:
        if is_unqueued not in self._sessions:
            limit = 0 if is_unqueued else CONNECTIONS_PER_NODE
            self._sessions[is_unqueued] = aiohttp.ClientSession(
                connector=aiohttp.TCPConnector(
                    ssl=self._tls or True, limit=0, limit_per_host=limit
                ),
                timeout=aiohttp.ClientTimeout(sock_connect=CONNECT_TIMEOUT),
                cookie_jar=aiohttp.DummyCookieJar(),
                max_field_size=HEADER_MAX,
            )
        return self._sessions[is_unqueued]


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
                self._response = response = await self._runtime.session(call.is_unqueued).request(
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
            raise RingwoodError("TLS_FAILED", f"{self._url}: {error}") from error
        code = "CONNECTION_LOST" if self.may_be_sent else "UNREACHABLE"
        raise transient(code, f"{self._url}: {error}") from error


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
