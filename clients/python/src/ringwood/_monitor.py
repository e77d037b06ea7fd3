"""Enforces deadlines, probes nodes, and tells a frozen node from a slow request.

The kernel of a frozen node still accepts connections, so only silence reveals the fault. A node
that keeps a request waiting is pinged. It counts as frozen if it stays silent while another node
responds, so a pause of the client condemns no node. One background task does this for all requests.
"""

import math
import threading
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from time import monotonic

from ._call import Call
from ._errors import RingwoodError, closed, transient
from ._ring import Node, rotated
from ._runtime import Exchange, Runtime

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


@dataclass(eq=False, slots=True)
class Wait:
    """A wait for a node. A background probe has no `call`."""

    node: Node
    exchange: Exchange
    call: Call | None
    deadline: float
    started: float = field(default_factory=monotonic)


class Monitor:
    def __init__(
        self,
        runtime: Runtime,
        nodes: Callable[[], list[Node]],
        is_repeatable: Callable[[Call, float], Awaitable[bool]],
    ) -> None:
        self._runtime, self._nodes, self._is_repeatable = runtime, nodes, is_repeatable
        self._waits: set[Wait] = set()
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

    def close(self) -> None:
        with self._lock:
            self.is_closed = True
        for wait in self._waits.copy():
            wait.exchange.abort(closed())

    async def ping(self, node: Node, deadline: float, *, is_probe: bool = False) -> None:
        """Checks, without the token, that the expected node responds at its address."""
        call = Call("/livez", 0, {}, is_unqueued=True)
        exchange = self._runtime.exchange(node.url)
        wait = Wait(node, exchange, None if is_probe else call, deadline)
        self.begin(wait)
        try:
            await exchange.send(call)
        finally:
            self.end(wait)
        if node.identity not in (None, exchange.headers.get("ringwood-node")):
            raise transient("UNREACHABLE", f"{node.url} is not the node that the ring lists")
        node.responded_at, node.is_up = monotonic(), True

    def probe(self, node: Node) -> None:
        """Pings a node in the background, unless a probe is running or has just failed."""
        if node.next_probe <= monotonic() and not self.is_closed:
            node.next_probe = math.inf
            self._runtime.spawn(self._probe(node))

    async def _probe(self, node: Node) -> None:
        try:
            await self.ping(node, monotonic() + PROBE_TIMEOUT, is_probe=True)
            node.next_probe = monotonic() + TICK
        except RingwoodError:
            node.is_up, node.next_probe = False, monotonic() + PROBE_PAUSE

    async def _run(self) -> None:
        while True:
            await self._runtime.sleep(TICK)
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
                elif is_slow and wait.call and not node.is_examined and self.others(node):
                    node.is_examined = True
                    self._runtime.spawn(self._examine(node))

    def others(self, node: Node) -> list[Node]:
        return [other for other in self._nodes() if other.url != node.url]

    async def _examine(self, node: Node) -> None:
        if await self._is_frozen(node):
            node.is_up = False
            for wait in self._waits_for(node):
                self._runtime.spawn(self._abandon(wait))
        node.is_examined = False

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
