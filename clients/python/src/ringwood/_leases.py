"""Leases and locks, which a background task keeps alive."""

import math
from collections.abc import Callable
from contextlib import suppress
from time import monotonic
from typing import Self

from ._call import Call
from ._errors import RingwoodError
from ._executors import Executors
from ._model import Condition, Duration, base64, seconds
from ._monitor import TICK

# The longest wait of one request for a lock.
WAIT_STEP = 10
# The timeouts of the first keep-alive, before it gets the client's. A node that is cut off from its
# peers holds a request until its timeout, which could outlast the new lease. A short TTL
# shortens them.
FIRST_TIMEOUTS = (2, 2)


class AsyncLease:
    """A lease that is kept alive until `release`. Pass `id` to a put to attach its key.

    It belongs to the process and the event loop that acquired it, and is lost when they end. In a
    forked process, `lost` is true and `release` does nothing.
    """

    id: int

    def __init__(
        self, executors: Executors, call: Callable[[str], Call], key: bytes | None, ttl: int
    ) -> None:
        self._executors, self._new_call, self._key, self._ttl = executors, call, key, ttl
        self._owner = executors.current()
        self._stop = self._owner.runtime.signal()
        # A lease lasts at least one TTL from the sending of its latest confirmed keep-alive.
        self._valid_until = math.inf
        self._is_lost = self._is_released = False

    @property
    def lost(self) -> bool:
        """Whether the lease has ended or may have ended. Once true, it stays true."""
        owner = self._owner
        if monotonic() >= self._valid_until or owner.monitor.is_closed or owner.is_inherited:
            self._is_lost = True
        return self._is_lost

    async def wait_lost(self, timeout: Duration | None = None) -> bool:
        """Waits until `lost` is true or the timeout passes, and returns `lost`."""
        deadline = math.inf if timeout is None else monotonic() + seconds(timeout)
        while not self.lost and monotonic() < deadline:
            try:
                await self._executors.sleep(TICK)
            except RingwoodError:
                # The client has been closed.
                self._is_lost = True
        return self.lost

    async def release(self) -> None:
        """Ends the lease and deletes its keys. Raises `LEASE_NOT_FOUND` if it had expired."""
        if not self._is_released and not self._owner.is_inherited:
            self._stop_renewing()
            await self._executors.send(self._call(f"leases/{self.id}").write("DELETE", "keyed"))
            self._is_released = True

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: object, *_: object) -> None:
        try:
            await self.release()
        except RingwoodError:
            if kind is None:
                raise

    def _stop_renewing(self) -> None:
        self._is_lost = True
        self._owner.held_leases.discard(self._stop)
        self._stop.set()

    def _call(self, resource: str) -> Call:
        call = self._new_call(resource)
        # A stale read could miss a lock that was just acquired.
        call.headers["ringwood-consistency"] = "quorum"
        call.key, call.pool = self._key, "leases"
        return call

    async def _grant(self) -> None:
        place = {} if self._key is None else {"for_key64": base64(self._key)}
        call = self._call("leases").write("POST", "keyed").json({"ttl": self._ttl, **place})
        self.id = int((await self._executors.send(call)).json["lease"])
        # The grant may have spent most of the TTL on a failover.
        await self._renew_first(call.timeout)
        self._owner.held_leases.add(self._stop)
        self._owner.runtime.spawn(self._keep_alive())
        self._owner.settle()

    async def _renew_first(self, timeout: float) -> None:
        shortened = (min(one, self._ttl / 4) for one in FIRST_TIMEOUTS)
        for short in (one for one in shortened if one < timeout):
            try:
                return await self._renew(short)
            except RingwoodError as error:
                if not error.retryable:
                    raise
        return await self._renew(timeout)

    async def _renew(self, timeout: float) -> None:
        call, sent_at = self._call(f"leases/{self.id}/keep-alive").json({}), monotonic()
        call.timeout = timeout
        await self._executors.send(call)
        self._valid_until = sent_at + self._ttl

    async def _keep_alive(self) -> None:
        while not self.lost:
            due = self._valid_until - self._ttl * 2 / 3
            if await self._stop.wait(max(due - monotonic(), TICK)) or self.lost:
                break
            try:
                # A node that hangs must leave time for another one.
                await self._renew(self._ttl / 4)
            except RingwoodError as error:
                if not error.retryable:
                    break
        self._stop_renewing()


class AsyncLock(AsyncLease):
    """A lock, with the lease that holds it. Every later holder has a greater fencing `token`.

    A paused holder can continue after it has lost the lock, so guard its writes with `condition`.
    Each keep-alive also checks that the lock's key still exists and belongs to the lease.
    """

    token = 0
    condition: Condition

    async def _acquire(self, key: bytes, value: bytes, deadline: float) -> None:
        await self._grant()
        try:
            while not self.token and not self.lost:
                await self._request(key, value, max(0, deadline - monotonic()))
            if self.lost:
                raise RingwoodError(
                    "LEASE_NOT_FOUND", "the lease of the lock was not renewed in time"
                )
        except BaseException:
            # The request may have succeeded. If the release fails too, the lease expires.
            self._stop_renewing()
            self._owner.runtime.spawn(self._release_quietly())
            self._owner.settle()
            raise
        self.condition = Condition.create_revision(key, self.token)

    async def _request(self, key: bytes, value: bytes, left: float) -> None:
        call = self._call("locks").at_key(key)
        # The holder's lease gets the same token again.
        call.effect, call.server_wait = "idempotent", min(left, WAIT_STEP)
        if call.server_wait:
            call.pool = "unlimited"
        call.accepted = ("LOCK_HELD",) if left > WAIT_STEP else ()
        call.json(
            {"lease": str(self.id), "wait_ms": int(call.server_wait * 1000), "value": base64(value)}
        )
        self.token = int((await self._executors.send(call)).json.get("token", 0))

    async def _release_quietly(self) -> None:
        with suppress(RingwoodError):
            await self.release()

    async def _renew(self, timeout: float) -> None:
        await super()._renew(timeout)
        if self.token and self._key:
            call = self._call("kv").at_key(self._key)
            call.timeout = timeout
            found = (await self._executors.send(call)).json
            if (found["create_revision"], found.get("lease")) != (str(self.token), str(self.id)):
                self._is_lost = True
