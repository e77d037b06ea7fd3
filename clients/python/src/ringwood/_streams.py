"""Scans, watches and downloads. Each continues on another node without a gap or a repetition."""

import json
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from time import monotonic
from typing import Any, Self

from ._call import Call
from ._errors import RingwoodError, closed, from_problem, transient
from ._executor import Executor, backoff
from ._executors import Executors
from ._model import Entry, Event, entry_of_json, event_of_json
from ._monitor import Wait
from ._process import keep_after_fork

# A server sends a line of a watch every five seconds.
SILENCE_MAX = 7
# A scan doubles its pages from the server's default, because large pages cost far less per key.
FIRST_PAGE = 100
GROWN_PAGE_MAX = 3200


class AsyncScan:
    """An iterator of entries. After a retryable error, it can continue."""

    def __init__(self, executors: Executors, call: Callable[[], Call], grows: bool = False) -> None:
        self._executors, self._call = executors, call
        self._size = FIRST_PAGE
        self._size_max = GROWN_PAGE_MAX if grows else FIRST_PAGE
        self._entries: deque[Entry] = deque()
        self._cursor: str | None = None
        self._is_last_page = False
        self._watch_cursor: str | None = None

    @property
    def watch_cursor(self) -> str | None:
        """In a strong namespace, once iteration has begun: a watch from here misses no change."""
        return self._watch_cursor

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Entry:
        while not self._entries:
            if self._is_last_page:
                raise StopAsyncIteration
            page = await self._fetch()
            self._entries.extend(map(entry_of_json, page["items"]))
            self._cursor, self._is_last_page = page["cursor"], page["cursor"] is None
            self._watch_cursor = self._watch_cursor or page.get("watch_cursor")
        return self._entries.popleft()

    async def _fetch(self) -> dict[str, Any]:
        while True:
            size, self._size = self._size, FIRST_PAGE
            limit = size if size > FIRST_PAGE else None
            call = self._call().query(cursor=self._cursor, limit=limit)
            try:
                page: dict[str, Any] = (await self._executors.send(call)).json
            except RingwoodError as error:
                if limit is None or error.code != "PARAMETER_INVALID":
                    raise
                # The server has a lower limit.
                self._size = self._size_max = size // 2
            else:
                self._size = min(2 * size, self._size_max)
                return page


@dataclass(eq=False)
class Connection:
    """An open response, which only the executor that opened it may read."""

    executor: Executor
    wait: Wait

    async def read(self, timeout: float) -> bytes:
        return await self.executor.read(self.wait, timeout)


class Resumable:
    """A response body that is read from one connection after another.

    In another process or event loop, it continues on a connection of its own.
    """

    def __init__(self, executors: Executors, call: Callable[[], Call], timeout: float) -> None:
        self._executors, self._call, self._timeout = executors, call, timeout
        self._stream: Connection | None = None
        self._is_closed = False
        self._failures, self._failing_since = 0, 0.0

    async def close(self) -> None:
        """Closes the connection. Another task or thread may be waiting for the next item."""
        self._is_closed = True
        self._disconnect()

    def __aiter__(self) -> Self:
        return self

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def _connect(self, call: Call) -> Connection:
        call.expects, call.pool = "stream", "unlimited"
        executor = self._executors.current()
        self._stream = stream = Connection(executor, await executor.open(call))
        keep_after_fork(stream)
        if self._is_closed:
            self._disconnect()
        return stream

    def _usable_stream(self) -> Connection | None:
        if (stream := self._stream) and stream.executor is not self._executors.current():
            self._disconnect()
        return self._stream

    def _disconnect(self) -> None:
        stream, self._stream = self._stream, None
        if stream and not stream.executor.is_inherited:
            stream.wait.exchange.abort(closed())

    async def _recover(self, error: RingwoodError) -> None:
        """Pauses before the next connection, or raises `error` if there should be none."""
        self._disconnect()
        if not self._failures:
            self._failing_since = monotonic()
        self._failures += 1
        if not error.retryable or monotonic() - self._failing_since > self._timeout:
            self._failures = 0
            raise error
        await self._executors.sleep(backoff(self._failures, 0.05))


class AsyncWatch(Resumable):
    """An iterator of events, which ends when it is closed.

    If no node responds within the timeout, it raises a retryable error, and can then continue.
    After `HISTORY_COMPACTED`, scan the keys and watch from the scan's `watch_cursor`.
    """

    def __init__(
        self, executors: Executors, call: Callable[[], Call], timeout: float, cursor: str | None
    ) -> None:
        super().__init__(executors, call, timeout)
        self._buffer = bytearray()
        self._events: deque[Event] = deque()
        # The cursors before and after the latest line.
        self._before = self._after = cursor

    @property
    def cursor(self) -> str:
        """A watch from here misses no undelivered event. It may repeat the latest few."""
        return (self._before if self._events else self._after) or ""

    async def __anext__(self) -> Event:
        while not self._is_closed:
            if self._events:
                return self._events.popleft()
            try:
                await self._advance()
            except RingwoodError:
                if not self._is_closed:
                    raise
        raise StopAsyncIteration

    async def _advance(self) -> None:
        while True:
            if not (stream := self._usable_stream()):
                self._buffer.clear()
                stream = await self._connect(self._call().query(cursor=self._after))
            try:
                line = json.loads(await self._line(stream))
                if line.get("error"):
                    raise from_problem(line["error"])
                self._events = deque(map(event_of_json, line["events"]))
                self._before, self._after, self._failures = self._after, line["cursor"], 0
                return
            except RingwoodError as error:
                await self._recover(error)
            except (ValueError, KeyError, KeyboardInterrupt):
                # Bytes may have been consumed, so a further iteration must start at the cursor.
                self._disconnect()
                raise

    async def _line(self, stream: Connection) -> bytearray:
        searched = 0
        while (end := self._buffer.find(b"\n", searched)) < 0:
            searched = len(self._buffer)
            if not (chunk := await stream.read(SILENCE_MAX)):
                raise transient("CONNECTION_LOST", f"{stream.wait.node.url} ended the watch")
            self._buffer += chunk
        line = self._buffer[:end]
        del self._buffer[: end + 1]
        return line


class AsyncDownload(Resumable):
    """An iterator of the chunks of one version of a value, which has `size` bytes.

    It fails if the connection breaks and that version has been replaced or deleted.
    """

    size: int
    content_type: str

    async def _start(self) -> None:
        headers = (await self._connect(self._call())).wait.exchange.headers
        if "content-length" not in headers or "etag" not in headers:
            self._disconnect()
            raise RingwoodError("UNEXPECTED_RESPONSE", "a proxy removed a value's size or version")
        self.size, self.content_type = int(headers["content-length"]), headers["content-type"]
        self._etag, self._offset = headers["etag"], 0

    async def __anext__(self) -> bytes:
        while self._usable_stream() or self._offset < self.size:
            stream = self._stream or await self._resume()
            try:
                if chunk := await stream.read(self._timeout):
                    self._offset, self._failures = self._offset + len(chunk), 0
                    return chunk
                self._stream = None
            except RingwoodError as error:
                await self._recover(error)
        raise StopAsyncIteration

    async def _resume(self) -> Connection:
        if self._is_closed:
            raise closed()
        call = self._call()
        call.headers |= {"if-match": self._etag, "range": f"bytes={self._offset}-"}
        stream = await self._connect(call)
        if self._offset and stream.wait.exchange.status != 206:
            self._disconnect()
            raise RingwoodError("UNEXPECTED_RESPONSE", "a proxy ignored the range of a download")
        return stream
