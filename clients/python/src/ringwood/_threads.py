"""The runtime of `Client`: threads, and connections of urllib3.

The pool is our own, because that of urllib3 hides the socket that an abort must shut down.
"""

import socket
import ssl
import threading
import time
from collections import defaultdict, deque
from collections.abc import Callable, Coroutine, Iterator
from contextlib import suppress
from http.client import HTTPException
from typing import Any, NoReturn

from urllib3 import HTTPResponse
from urllib3.connection import HTTPConnection, HTTPSConnection
from urllib3.exceptions import HTTPError
from urllib3.util import parse_url

from ._call import Call, Upload
from ._errors import RingwoodError, connection_failure, transient
from ._runtime import CHUNK_SIZE, CONNECT_TIMEOUT, Exchange, Signal, T, finish

# A firewall may drop an idle connection silently.
IDLE_MAX = 15
# Longer than a probe takes.
JOIN_TIMEOUT = 5
JOIN_PAUSE = 0.001
THREAD_NAME = "ringwood"


class ThreadRuntime:
    def __init__(self, tls: ssl.SSLContext | None) -> None:
        self._tls = tls
        self._idle = defaultdict[str, deque[tuple[HTTPConnection, float]]](deque)
        self._closed = threading.Event()
        self._threads: set[threading.Thread] = set()

    def signal(self) -> Signal:
        return ThreadSignal()

    def exchange(self, url: str) -> Exchange:
        return ThreadExchange(self, url)

    def spawn(self, task: Coroutine[Any, Any, object]) -> None:
        thread = threading.Thread(target=finish, args=[task], name=THREAD_NAME, daemon=True)
        thread.start()
        self._threads.add(thread)
        self._forget_ended_threads()

    def is_background(self) -> bool:
        return threading.current_thread().name == THREAD_NAME

    def join(self, remaining: int = 0) -> None:
        """Waits until only `remaining` background threads exist, and lets those reach a wait."""
        deadline = time.monotonic() + JOIN_TIMEOUT
        while self._threads and time.monotonic() < deadline:
            time.sleep(JOIN_PAUSE)
            self._forget_ended_threads()
            if len(self._threads) <= remaining:
                return

    async def sleep(self, seconds: float) -> None:
        self._closed.wait(seconds)

    async def call_blocking(self, function: Callable[[], T]) -> T:
        return function()

    async def close(self) -> None:
        self._closed.set()
        for idle in list(self._idle.values()):
            with suppress(IndexError):
                while True:
                    idle.pop()[0].close()

    def connect(self, url: str) -> HTTPConnection:
        with suppress(IndexError):
            while True:
                connection, since = self._idle[url].popleft()
                if time.monotonic() - since < IDLE_MAX and connection.is_connected:
                    return connection
                connection.close()
        host = str(parse_url(url).netloc)
        connection = (
            HTTPSConnection(host, ssl_context=self._tls) if self._tls else HTTPConnection(host)
        )
        connection.timeout = CONNECT_TIMEOUT
        connection.connect()
        # From here on, the monitor enforces the deadlines.
        connection.timeout = None
        return connection

    def recycle(self, url: str, connection: HTTPConnection) -> None:
        self._idle[url].append((connection, time.monotonic()))
        if self._closed.is_set():
            connection.close()

    def _forget_ended_threads(self) -> None:
        self._threads -= {thread for thread in self._threads.copy() if not thread.is_alive()}


class ThreadSignal:
    def __init__(self) -> None:
        self._event = threading.Event()

    def set(self) -> None:
        self._event.set()

    async def wait(self, seconds: float) -> bool:
        return self._event.wait(min(seconds, threading.TIMEOUT_MAX))


class ThreadExchange(Exchange):
    def __init__(self, runtime: ThreadRuntime, url: str) -> None:
        self._runtime, self._url = runtime, url
        # The lock keeps an abort away from a connection that is back in the pool.
        self._lock = threading.Lock()
        self._connection: HTTPConnection | None = None
        self._socket: socket.socket | None = None
        self._response: HTTPResponse | None = None
        self._reason: RingwoodError | None = None
        self._is_busy = False

    async def send(self, call: Call) -> None:
        try:
            connection = self._runtime.connect(self._url)
            self._connection, self._socket = connection, connection.sock
            self._set_busy(True)
            self.may_be_sent = True
            body = _chunks(call.body) if isinstance(call.body, Upload) else call.body
            # The server may reject a request, and close the connection, before the body ends.
            with suppress(BrokenPipeError, ConnectionResetError, ssl.SSLEOFError):
                connection.request(
                    call.method, call.path, body, call.headers, preload_content=False
                )
            self._response = response = connection.getresponse()
            self.status = response.status
            self.headers = {name.lower(): value for name, value in response.headers.items()}
            if call.expects == "stream" and self.status < 300:
                self._set_busy(False)
            else:
                self.body = response.read()
                self._release(is_reusable=True)
        except BaseException as error:
            self._fail(error)

    async def read(self) -> bytes:
        assert self._response is not None
        try:
            self._set_busy(True)
            chunk = self._response.read1(CHUNK_SIZE)
            self._set_busy(False)
        except BaseException as error:
            self._fail(error)
        if not chunk:
            self._release(is_reusable=True)
        return chunk

    def abort(self, reason: RingwoodError) -> None:
        with self._lock:
            self._reason = reason
            if self._socket:
                # Unlike a close, this also ends a connection that a forked process has inherited.
                # `SSLSocket.shutdown` would turn off TLS.
                with suppress(OSError):
                    socket.socket.shutdown(self._socket, socket.SHUT_RDWR)
                if self._is_busy:
                    # The waiting thread closes the connection.
                    return
        self._release(is_reusable=False)

    def _set_busy(self, is_busy: bool) -> None:
        with self._lock:
            if self._reason:
                raise self._reason
            self._is_busy = is_busy

    def _release(self, *, is_reusable: bool) -> None:
        with self._lock:
            connection, self._connection, self._socket = self._connection, None, None
        if connection and is_reusable and not self._reason:
            self._runtime.recycle(self._url, connection)
        elif connection:
            connection.close()
            if self._response:
                self._response.close()

    def _fail(self, error: BaseException) -> NoReturn:
        self._release(is_reusable=False)
        reason = self._reason
        self._reason = reason or transient("CONNECTION_LOST", "a read was interrupted")
        if not isinstance(error, (OSError, HTTPError, HTTPException)):
            raise error
        if reason:
            raise reason from None
        if (
            isinstance(error, ssl.SSLError)
            and not self.may_be_sent
            and not isinstance(error, ssl.SSLEOFError)
        ):
            raise RingwoodError("TLS_FAILED", connection_failure(self._url, error)) from error
        code = "CONNECTION_LOST" if self.may_be_sent else "UNREACHABLE"
        raise transient(code, connection_failure(self._url, error)) from error


def _chunks(upload: Upload) -> Iterator[bytes]:
    with suppress(StopAsyncIteration):
        while True:
            yield finish(upload.__anext__())
