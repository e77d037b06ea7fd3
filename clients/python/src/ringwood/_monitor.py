"""Enforces deadlines, probes nodes, and tells a frozen node from a slow request.

The kernel of a frozen node still accepts connections, so only silence reveals the fault. A node
that keeps a request waiting is pinged. It counts as frozen if it stays silent while another node
responds, so a pause of the client condemns no node. One background task does this for all requests.
"""

import copy
import threading
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from time import monotonic

from ._call import Call
from ._errors import RingwoodError, closed, transient
from ._ring import Node, rotated
from ._runtime import Exchange, Runtime, Signal

TICK = 0.05
# A request that is faster than this causes no ping.
FIRST_PING = 0.25
# A node that has responded within this time needs no ping.
QUIET = 0.75
# The time that a node has for a ping before other nodes are pinged.
PATIENCE = 0.7
PROBE_TIMEOUT = 2
PROBE_PAUSE = 0.5
WITNESSES = 3
# The statuses with which servers and proxies refuse plain text, or redirect it to TLS.
TLS_STATUSES = (301, 302, 303, 307, 308, 400, 426)


@dataclass(eq=False, slots=True)
class Wait:
    """A wait for a node. A background probe has no `call`."""

    node: Node
    exchange: Exchange
    call: Call | None
    deadline: float
    started: float = field(default_factory=monotonic)


@dataclass(slots=True)
class SharedPing:
    """A ping for which requests wait. `error` is set if the node has failed it."""

    done: Signal
    error: RingwoodError | None = None


class Monitor:
    def __init__(
        self,
        runtime: Runtime,
        nodes: Callable[[], list[Node]],
        is_repeatable: Callable[[Call, float], Awaitable[bool]],
        *,
        has_plain_token: bool,
    ) -> None:
        self._has_plain_token = has_plain_token
        self._runtime, self._nodes, self._is_repeatable = runtime, nodes, is_repeatable
        self._waits: set[Wait] = set()
        self._pings: dict[Node, SharedPing] = {}
        self._probed: set[Node] = set()
        self._examined: set[Node] = set()
        self._wakeup = runtime.signal()
        self._lock = threading.Lock()
        self._is_running = self.is_closed = False

    def begin(self, wait: Wait) -> None:
        with self._lock:
            if self.is_closed:
                raise closed()
            if not self._is_running:
                self._runtime.spawn(self._run())
                self._is_running = True
            self._waits.add(wait)

    def end(self, wait: Wait) -> None:
        self._waits.discard(wait)

    def wake(self) -> None:
        """Lets the background task end now, unless a request is waiting."""
        self._wakeup.set()

    async def drain(self, seconds: float) -> None:
        """Waits up to `seconds` for the requests in flight."""
        deadline = monotonic() + seconds
        while self._waits and monotonic() < deadline:
            await self._runtime.sleep(TICK)

    def close(self) -> None:
        with self._lock:
            self.is_closed = True
        for wait in self._waits.copy():
            wait.exchange.abort(closed())

    async def confirm(self, node: Node, deadline: float) -> None:
        """Waits until a quiet node has responded. Concurrent requests share one ping."""
        started = monotonic()
        while started - node.responded_at > QUIET:
            own = SharedPing(self._runtime.signal())
            shared = self._pings.setdefault(node, own)
            if shared is own:
                await self._share_ping(node, deadline, own)
            elif not await shared.done.wait(deadline - monotonic()):
                raise transient("TIMED_OUT", f"no response from {node.url}")
            elif shared.error:
                # Each request records its own outcome in its error.
                raise copy.copy(shared.error)

    async def _share_ping(self, node: Node, deadline: float, shared: SharedPing) -> None:
        try:
            await self._ping(node, deadline)
        except RingwoodError as error:
            # If this request ran out of time or was cancelled, another one pings again.
            if monotonic() < deadline:
                shared.error = copy.copy(error)
            raise
        finally:
            del self._pings[node]
            shared.done.set()

    async def _ping(self, node: Node, deadline: float, *, is_probe: bool = False) -> None:
        """Checks, without the token, that the expected node responds at its address."""
        call = Call("/livez", 0, {}, pool="unlimited")
        exchange = self._runtime.exchange(node.url)
        wait = Wait(node, exchange, None if is_probe else call, deadline)
        self.begin(wait)
        try:
            await exchange.send(call)
        finally:
            self.end(wait)
        if node.identity not in (None, exchange.headers.get("ringwood-node")):
            raise transient("UNREACHABLE", f"{node.url} is not the node that the ring lists")
        if self._has_plain_token and exchange.status in TLS_STATUSES:
            detail = (
                f"{node.url} does not serve plain text (status {exchange.status}), so the token "
                "was not sent; use https:// or ca_file"
            )
            raise RingwoodError("TLS_REQUIRED", detail)
        node.responded_at, node.is_up = monotonic(), True

    def probe(self, node: Node) -> None:
        """Pings a node in the background, unless a probe is running or has just failed."""
        if node.next_probe <= monotonic() and node not in self._probed and not self.is_closed:
            self._probed.add(node)
            self._runtime.spawn(self._probe(node))

    async def _probe(self, node: Node) -> None:
        try:
            await self._ping(node, monotonic() + PROBE_TIMEOUT, is_probe=True)
            node.next_probe = monotonic() + TICK
        except RingwoodError:
            if not self.is_closed:
                node.is_up, node.next_probe = False, monotonic() + PROBE_PAUSE
        finally:
            self._probed.discard(node)

    async def _run(self) -> None:
        while True:
            try:
                if await self._wakeup.wait(TICK):
                    self._wakeup = self._runtime.signal()
            except BaseException:
                # A program that has cancelled all tasks may still send requests while it stops.
                self._is_running = False
                raise
            with self._lock:
                if self.is_closed or not self._waits:
                    self._is_running = False
                    return
            now = monotonic()
            for wait in self._waits.copy():
                node = wait.node
                is_slow = now - wait.started > FIRST_PING and now - node.responded_at > QUIET
                if now >= wait.deadline:
                    wait.exchange.abort(transient("TIMED_OUT", f"no response from {node.url}"))
                elif is_slow and wait.call and node not in self._examined and self.others(node):
                    self._examined.add(node)
                    self._runtime.spawn(self._examine(node))

    def others(self, node: Node) -> list[Node]:
        return [other for other in self._nodes() if other.url != node.url]

    async def _examine(self, node: Node) -> None:
        if await self._is_frozen(node):
            node.is_up = False
            for wait in self._waits_for(node):
                self._runtime.spawn(self._abandon(wait))
        self._examined.discard(node)

    async def _abandon(self, wait: Wait) -> None:
        # Any other write keeps waiting, because only its node can report the outcome.
        if wait.call and await self._is_repeatable(wait.call, wait.deadline):
            detail = f"{wait.node.url} is silent while another node responds"
            wait.exchange.abort(transient("TIMED_OUT", detail))

    async def _is_frozen(self, node: Node) -> bool:
        pinged = monotonic()
        self.probe(node)
        await self._runtime.sleep(PATIENCE)
        suspected = monotonic()
        while node.responded_at < pinged and self._waits_for(node) and not self.is_closed:
            others = sorted(rotated(self.others(node)), key=lambda other: not other.is_up)
            if any(other.responded_at > suspected for other in others):
                return True
            for one in (node, *others[:WITNESSES]):
                self.probe(one)
            await self._runtime.sleep(TICK)
        return False

    def _waits_for(self, node: Node) -> list[Wait]:
        return [wait for wait in self._waits.copy() if wait.node is node and wait.call]
