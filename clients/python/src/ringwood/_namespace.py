"""The operations on the data of a namespace."""

import math
from collections.abc import AsyncIterable, Callable, Iterable
from time import monotonic
from typing import BinaryIO, Literal

from ._call import Call, Effect, Upload
from ._errors import RingwoodError, from_problem, transient
from ._executor import ATTEMPT_MIN, Executor, backoff, conclude, namespace_path
from ._leases import AsyncLease, AsyncLock
from ._model import (
    Condition,
    Consistency,
    Data,
    Entry,
    LeaseStatus,
    Op,
    OpResult,
    Ttl,
    TxnResult,
    Written,
    base64,
    entry_of_headers,
    entry_of_json,
    lease_of_json,
    result_of_json,
    to_bytes,
    written_of_headers,
)
from ._runtime import CHUNK_SIZE, Exchange
from ._streams import AsyncDownload, AsyncScan, AsyncWatch


class AsyncNamespace:
    """A handle for one namespace. Keys and values are bytes, and a `str` is encoded as UTF-8."""

    def __init__(
        self, executor: Executor, name: str, consistency: Consistency | None, timeout: float
    ) -> None:
        self._executor, self._name, self._path = executor, name, namespace_path(name)
        self._consistency, self._timeout = consistency, timeout
        # The default namespace is always eventual.
        self._effect: Effect = "write" if name == "default" else "keyed_if_strong"

    async def get(self, key: Data) -> Entry | None:
        """Returns the entry, or `None` for a missing key. Raises `SIBLINGS` for several values."""
        reply = await self._executor.send(self._read(key, "KEY_NOT_FOUND"))
        return None if reply.json else entry_of_headers(key, reply.headers, reply.body)

    async def siblings(self, key: Data) -> list[Entry]:
        """Returns all concurrent values, newest first. The context of each covers them all."""
        return (await self._siblings(key))[0]

    async def put(
        self,
        key: Data,
        value: Data,
        *,
        ttl: Ttl = None,
        content_type: str | None = None,
        context: str | None = None,
        lease: int | None = None,
        if_revision: int | None = None,
        idempotent: bool = False,
    ) -> Written:
        """Stores a value.

        Args:
            ttl: Whole seconds, or `"never"`. The default is the namespace's.
            context: The causal context of the siblings to replace.
            lease: The id of a lease whose end deletes the key.
            if_revision: Raises `PRECONDITION_FAILED` unless the key has this revision. A missing
                key has 0. Only for strong namespaces.
            idempotent: Allows a retry after an unknown outcome in an eventual namespace, although
                the second copy could undo another client's write.
        """
        call = self._write("PUT", key, context, if_revision, idempotent)
        return await self._store(call.query(ttl=ttl, lease=lease), to_bytes(value), content_type)

    async def delete(
        self,
        key: Data,
        *,
        context: str | None = None,
        if_revision: int | None = None,
        idempotent: bool = False,
    ) -> None:
        """Deletes a key, which may be missing. The options are those of `put`."""
        await self._executor.send(self._write("DELETE", key, context, if_revision, idempotent))

    async def exists(self, key: Data) -> bool:
        """Returns whether the key has a value, several siblings or a collection."""
        return bool((await self._executor.send(self._call("exists").at_key(key))).json["exists"])

    async def expire(
        self, key: Data, ttl: int | Literal["never"], *, if_revision: int | None = None
    ) -> int:
        """Changes only the TTL of a key in a strong namespace, and returns its new revision.

        Raises `KEY_NOT_FOUND` for a missing key.
        """
        call = self._call("expire").at_key(key).write("POST", "keyed").json({"ttl": ttl})
        call.header("if-match", None if if_revision is None else f'"{if_revision}"')
        return int((await self._executor.send(call)).json["revision"])

    async def update(
        self,
        key: Data,
        change: Callable[[bytes | None], Data | None],
        *,
        merge: Callable[[list[bytes]], Data] | None = None,
        ttl: Ttl = None,
    ) -> bytes | None:
        """Replaces the value with `change(value)`, and returns that. `None` is a missing key.

        In a strong namespace, `change` runs again if another client wrote first. With siblings,
        `merge` first combines the concurrent values. Under last write wins, an update can be lost.
        The key keeps its content type and its lease, but gets a new TTL as in `put`.
        """
        deadline, conflicts = monotonic() + self._timeout, 0
        scope = AsyncNamespace(self._executor, self._name, self._consistency, self._timeout)
        while True:
            scope._timeout = deadline - monotonic()
            entries, reply = await scope._siblings(key)
            if reply.headers.get("ringwood-replicas") == "one":
                # A strong namespace has served a stale read, which may lack the key.
                scope._consistency = "quorum"
                entries, reply = await scope._siblings(key)
            old = entries[0].value if entries else None
            if len(entries) > 1:
                if merge is None:
                    raise from_problem(reply.json)
                old = to_bytes(merge([entry.value for entry in entries]))
            new = None if (changed := change(old)) is None else to_bytes(changed)
            scope._timeout = deadline - monotonic()
            if await scope._replace(key, entries[0] if entries else None, reply, new, ttl):
                return new
            conflicts += 1
            await self._executor.runtime.sleep(backoff(conflicts, 0.002, 0.1))
            if monotonic() + ATTEMPT_MIN >= deadline:
                raise transient(
                    "CONTENDED", "other clients kept changing the key until the timeout"
                )

    def scan(
        self,
        prefix: Data | None = None,
        *,
        start: Data | None = None,
        end: Data | None = None,
        reverse: bool = False,
        keys_only: bool = False,
        page_size: int | None = None,
    ) -> AsyncScan:
        """Iterates over entries in key order. `start` is inclusive, and `end` is exclusive."""

        def page() -> Call:
            call = self._call("kv").query(prefix=prefix, start=start, end=end)
            return call.query(reverse=reverse, keys_only=keys_only, limit=page_size)

        return AsyncScan(self._executor, page, grows=page_size is None)

    async def batch(self, ops: Iterable[Op], *, idempotent: bool = False) -> list[OpResult]:
        """Runs gets, puts and deletes in one request. Check the `error` of each result."""
        items = [op._json for op in ops]
        call = self._call("batch").json({"items": items})
        if any(item["op"] != "get" for item in items):
            call.write("POST", "idempotent" if idempotent else self._effect)
        results = [result_of_json(one) for one in (await self._executor.send(call)).json["results"]]
        for item, result in zip(items, results, strict=True):
            if result.error and item["op"] != "get":
                conclude(call, result.error)
        return results

    async def txn(
        self,
        *,
        when: Iterable[Condition] = (),
        then: Iterable[Op] = (),
        otherwise: Iterable[Op] = (),
    ) -> TxnResult:
        """Atomically runs `then` if all conditions hold, or else `otherwise`."""
        body = {
            "if": [one._json for one in when],
            "then": [op._json for op in then],
            "else": [op._json for op in otherwise],
        }
        reply = (
            await self._executor.send(self._call("txn").write("POST", "keyed").json(body))
        ).json
        return TxnResult(
            succeeded=reply["succeeded"], results=[result_of_json(one) for one in reply["results"]]
        )

    async def increment(self, key: Data, by: int = 1) -> int:
        """Adds to a counter, and returns its new value."""
        call = self._crdt("counters", key).write("POST", self._effect).json({"by": by})
        return int((await self._executor.send(call)).json["value"])

    async def get_counter(self, key: Data) -> int:
        """Returns the value of a counter, or 0 if it is missing."""
        call = self._crdt("counters", key)
        call.accepted = ("KEY_NOT_FOUND",)
        return int((await self._executor.send(call)).json.get("value", 0))

    async def change_set(
        self,
        key: Data,
        *,
        add: Iterable[str] = (),
        remove: Iterable[str] = (),
        idempotent: bool = False,
    ) -> None:
        """Adds and removes elements of a set. A change of several elements is not atomic."""
        if isinstance(add, str) or isinstance(remove, str):
            raise TypeError("expected a collection of elements, not one str")
        call = self._crdt("sets", key).write("POST", "idempotent" if idempotent else "write")
        call.expects, call.headers["prefer"] = "nothing", "return=minimal"
        await self._executor.send(call.json({"add": list(add), "remove": list(remove)}))

    async def get_set(self, key: Data) -> set[str]:
        """Returns all elements of a set. A missing set is empty."""
        elements: set[str] = set()
        cursor = None
        while True:
            call = self._crdt("sets", key).query(cursor=cursor)
            call.accepted = ("KEY_NOT_FOUND",)
            page = (await self._executor.send(call)).json
            elements.update(page.get("elements", ()))
            if not (cursor := page.get("cursor")):
                return elements

    async def put_stream(
        self,
        key: Data,
        source: BinaryIO | Iterable[bytes] | AsyncIterable[bytes],
        *,
        ttl: Ttl = None,
        content_type: str | None = None,
        context: str | None = None,
        lease: int | None = None,
        if_revision: int | None = None,
    ) -> Written:
        """Stores a value of any size from a binary file or from chunks, with the options of `put`.

        The timeout limits each wait for the server. Once begun, a transfer is not retried.
        """
        if isinstance(source, (str, bytes, bytearray)):
            raise TypeError("expected an open file or chunks; use put() for a whole value")
        # `to_bytes` rejects a chunk that is `None`, which would otherwise end the value early.
        if isinstance(source, AsyncIterable):
            stream = (to_bytes(chunk) async for chunk in source)
            upload = Upload(lambda: anext(stream, None))
        else:
            read = getattr(source, "read", None)
            chunks = (
                iter(lambda: to_bytes(read(CHUNK_SIZE)), b"") if read else map(to_bytes, source)
            )
            upload = Upload(
                lambda: self._executor.runtime.call_blocking(lambda: next(chunks, None))
            )
        call = self._write("PUT", key, context, if_revision, False).query(ttl=ttl, lease=lease)
        # Without an idempotency key, the server checks the condition before the transfer.
        call.headers.pop("idempotency-key", None)
        call.effect, call.is_unqueued = "write", True
        return await self._store(call, upload, content_type)

    async def get_stream(self, key: Data) -> AsyncDownload:
        """Opens a value of any size. Raises `KEY_NOT_FOUND` for a missing key."""
        download = AsyncDownload(self._executor, lambda: self._read(key), self._timeout)
        await download._start()
        return download

    async def watch(
        self, key: Data | None = None, *, prefix: Data | None = None, cursor: str | None = None
    ) -> AsyncWatch:
        """Watches a key, a prefix or all keys, from `cursor` or from the return of this call."""
        watch = AsyncWatch(
            self._executor,
            lambda: self._call("watch").query(key=key, prefix=prefix),
            self._timeout,
            cursor,
        )
        try:
            await watch._advance()
        except BaseException:
            await watch.close()
            raise
        return watch

    async def hold_lease(self, *, ttl: int = 10, for_key: Data | None = None) -> AsyncLease:
        """Grants a lease and keeps it alive. With several shards, `for_key` must select one."""
        lease = AsyncLease(
            self._executor, self._call, None if for_key is None else to_bytes(for_key), ttl
        )
        await lease._grant()
        return lease

    async def grant_lease(self, *, ttl: int = 10, for_key: Data | None = None) -> LeaseStatus:
        """Like `hold_lease`, but the caller must renew the lease with `keep_lease_alive`."""
        place = {} if for_key is None else {"for_key64": base64(to_bytes(for_key))}
        call = self._call("leases").write("POST", "keyed").json({"ttl": ttl, **place})
        return lease_of_json((await self._executor.send(call)).json)

    async def leases(self) -> list[LeaseStatus]:
        """Returns all leases in the order of their ids."""
        leases = await self._executor.collect(lambda: self._call("leases"), "leases")
        return [lease_of_json(one) for one in leases]

    async def get_lease(self, lease: int) -> LeaseStatus:
        """Describes a lease. Raises `LEASE_NOT_FOUND` if it has ended."""
        return lease_of_json((await self._executor.send(self._call(f"leases/{lease:d}"))).json)

    async def keep_lease_alive(self, lease: int) -> LeaseStatus:
        """Restarts the timer of a lease once. Raises `LEASE_NOT_FOUND` if it has ended."""
        call = self._call(f"leases/{lease:d}/keep-alive").json({})
        call.is_unqueued = True
        return lease_of_json((await self._executor.send(call)).json)

    async def revoke_lease(self, lease: int) -> int:
        """Ends a lease, and returns the number of keys that were deleted with it."""
        call = self._call(f"leases/{lease:d}").write("DELETE", "keyed")
        return int((await self._executor.send(call)).json["deleted"])

    async def lock(
        self, key: Data, *, ttl: int = 10, wait: float | None = None, value: Data = b""
    ) -> AsyncLock:
        """Acquires a lock, which is released `ttl` seconds after its holder dies.

        Raises `LOCK_HELD` after `wait`, which has no limit by default. The key stores `value`.
        """
        deadline = math.inf if wait is None else monotonic() + wait
        while True:
            lock = AsyncLock(self._executor, self._call, to_bytes(key), ttl)
            try:
                await lock._acquire(to_bytes(key), to_bytes(value), deadline)
                return lock
            except RingwoodError as error:
                # The lease has guarded nothing yet, so a new one can take its place.
                if error.code != "LEASE_NOT_FOUND" or monotonic() >= deadline:
                    raise

    def _call(self, resource: str) -> Call:
        call = Call(f"{self._path}/{resource}", self._timeout, {}, self._name)
        if self._consistency:
            call.header("ringwood-consistency", self._consistency)
        return call

    def _crdt(self, kind: str, key: Data) -> Call:
        call = self._call(kind)
        if self._name == "default":
            call.path, call.namespace = f"/v1/{kind}", kind
        return call.at_key(key)

    def _read(self, key: Data, *accepted: str) -> Call:
        call = self._call("raw").at_key(key)
        call.expects, call.accepted = "value", accepted
        return call

    def _write(
        self, method: str, key: Data, context: str | None, revision: int | None, idempotent: bool
    ) -> Call:
        call = self._call("raw").at_key(key)
        call.expects = "nothing"
        call.header("ringwood-context", context)
        if revision is None:
            return call.write(method, "idempotent" if idempotent else self._effect)
        # Only a strong namespace accepts a condition.
        call.header("if-match", f'"{revision}"')
        return call.write(method, "keyed")

    async def _store(self, call: Call, body: bytes | Upload, content_type: str | None) -> Written:
        call.body, call.expects = body, "value"
        call.header("content-type", content_type)
        return written_of_headers((await self._executor.send(call)).headers)

    async def _siblings(self, key: Data) -> tuple[list[Entry], Exchange]:
        reply = await self._executor.send(self._read(key, "KEY_NOT_FOUND", "SIBLINGS"))
        if not reply.json:
            return [entry_of_headers(key, reply.headers, reply.body)], reply
        shared = {"key": key, "context": reply.headers.get("ringwood-context")}
        entries = [entry_of_json(value | shared) for value in reply.json.get("values", ())]
        for entry in entries:
            if not entry.has_value:
                call = self._read(key, "KEY_NOT_FOUND").query(version=entry.version)
                large = await self._executor.send(call)
                if large.json:
                    raise transient("CONTENDED", "a large sibling was replaced during the read")
                entry._value = large.body
        return entries, reply

    async def _replace(
        self, key: Data, old: Entry | None, read: Exchange, new: bytes | None, ttl: Ttl
    ) -> bool:
        """Writes the result of an update. Returns false if another client wrote first."""
        if self._timeout <= 0:
            raise transient("TIMED_OUT", "the update ran out of time before its write")
        context = read.headers.get("ringwood-context")
        revision = old.revision if old else 0 if "ringwood-revision" in read.headers else None
        try:
            if new is not None:
                call = self._write("PUT", key, context, revision, False)
                call.query(ttl=ttl, lease=old.lease if old else None)
                await self._store(call, new, old.content_type if old else None)
            elif old:
                await self.delete(key, context=context, if_revision=revision)
        except RingwoodError as error:
            if (error.code, error.outcome) != ("PRECONDITION_FAILED", "not_applied"):
                raise
            return False
        return True
