"""The asynchronous client, and the settings of both clients."""

import dataclasses
import os
from collections.abc import Iterable
from typing import Self, Unpack
from urllib.parse import quote

from ._call import Call, header_value
from ._executor import Config, namespace_path
from ._executors import Executors
from ._model import (
    Compaction,
    Consistency,
    DroppedNamespace,
    Duration,
    NamespaceInfo,
    NamespaceSize,
    dropped_of_json,
    info_of_json,
    present,
    seconds,
)
from ._namespace import AsyncNamespace
from ._policy import Policy, PolicyChange, policy_json, require_fields
from ._requests import Requests
from ._ring import parse_address
from ._tls import create_context


class BaseClient:
    def __init__(
        self,
        addresses: str | Iterable[str] = "localhost:7400",
        *,
        token: str | None = None,
        ca_file: str | os.PathLike[str] | None = None,
        cert_file: str | os.PathLike[str] | None = None,
        key_file: str | os.PathLike[str] | None = None,
        timeout: Duration = 15,
        region: str | None = None,
        discover: bool = True,
    ) -> None:
        """Creates a client, which connects at its first request.

        Args:
            addresses: Nodes or load balancers, as a list or separated by commas. An `https://`
                address turns on TLS for all connections.
            token: The bearer token.
            ca_file: Turns on TLS, and trusts the CAs in this PEM file instead of the system's.
            cert_file: Turns on TLS, and presents the certificate in this PEM file. Each new
                connection reads it again. A token takes precedence over the certificate.
            key_file: The PEM file with the private key, unless the key is in `cert_file`.
            timeout: The time for all attempts of one operation.
            region: The region whose nodes to use. The default is that of an address.
            discover: Whether to use the nodes' own addresses where they are reachable.
        """
        listed = [
            one.strip()
            for one in (addresses.split(",") if isinstance(addresses, str) else addresses)
        ]
        if not listed:
            raise ValueError("the client needs at least one address")
        files = ca_file, cert_file, key_file
        uses_tls = files != (None,) * 3 or any(one.startswith("https://") for one in listed)
        config = Config(
            urls=[parse_address(one, uses_tls) for one in listed],
            authorization=f"Bearer {header_value('token', token.strip())}" if token else None,
            tls=create_context(*files) if uses_tls else None,
            timeout=_positive(timeout),
            region=region,
            discover=discover,
        )
        self._executors = self._new_executors(config)

    # A `TypeError` about the arguments prints this name.
    __init__.__qualname__ = "Client"

    def _new_executors(self, config: Config) -> Executors:
        raise NotImplementedError

    def _namespace(
        self,
        name: str = "default",
        *,
        consistency: Consistency | None = None,
        timeout: Duration | None = None,
        sloppy: bool | None = None,
    ) -> AsyncNamespace:
        """Returns a handle, without a request.

        Args:
            consistency: The level of reads and writes. The default is the namespace's.
            timeout: The default is the client's.
            sloppy: Whether other nodes may accept an eventual write for replicas that are down.
                The default is the namespace's.
        """
        timeout = self._executors.config.timeout if timeout is None else _positive(timeout)
        return AsyncNamespace(Requests(self._executors, name, consistency, timeout, sloppy))

    async def _ensure_namespace(
        self, name: str, *, home: str | None = None, **policy: Unpack[Policy]
    ) -> AsyncNamespace:
        """Returns a handle, after creating the namespace if it is missing.

        Raises `NAMESPACE_EXISTS` if an existing namespace differs in one of the given fields.
        `Policy` and `PolicyChange` describe them. A field that is `None` counts as not given.

        Args:
            home: The region whose replicas vote in a new strong namespace, or `all`.
        """
        wanted = present(**policy_json("ensure_namespace", Policy, policy))
        send, timeout = self._executors.send, self._executors.config.timeout
        # Reading first lets a token without the right to create use an existing namespace.
        reply = await send(
            Call(namespace_path(name), timeout, {}, accepted=("NAMESPACE_NOT_FOUND",))
        )
        if reply.status == 404:
            create = Call(
                "/v1/namespaces", timeout, {}, effect="idempotent", accepted=("NAMESPACE_EXISTS",)
            )
            create.json(present(name=name, policy=wanted, home=home))
            if (await send(create)).status == 201:
                return self._namespace(name)
            reply = await send(Call(namespace_path(name), timeout, {}))
        require_fields(name, reply.json["policy"], wanted)
        return self._namespace(name)

    async def _alter_namespace(self, name: str, **change: Unpack[PolicyChange]) -> NamespaceInfo:
        """Changes the given fields of a namespace's policy, which `PolicyChange` describes.

        `None` removes a limit, a duration or a level.
        """
        call = Call(namespace_path(name), self._executors.config.timeout, {})
        call.json(policy_json("alter_namespace", PolicyChange, change))
        return info_of_json((await self._executors.send(call.write("PUT", "write"))).json)

    async def _describe_namespace(self, name: str) -> NamespaceInfo:
        """Returns the policy of a namespace. Raises `NAMESPACE_NOT_FOUND` if it is missing."""
        call = Call(namespace_path(name), self._executors.config.timeout, {})
        return info_of_json((await self._executors.send(call)).json)

    async def _namespaces(self) -> list[NamespaceInfo]:
        """Lists the namespaces that the token may see, in the order of their names."""
        timeout = self._executors.config.timeout
        rows = await self._executors.collect(
            lambda: Call("/v1/namespaces", timeout, {}), "namespaces"
        )
        return list(map(info_of_json, rows))

    async def _drop_namespace(self, name: str, *, purge: bool = False) -> None:
        """Drops a namespace with all its keys. Raises `NAMESPACE_NOT_FOUND` if it is missing.

        The namespace goes to the trash, unless you pass `purge` or the trash is off.
        """
        call = Call(namespace_path(name), self._executors.config.timeout, {})
        await self._executors.send(call.query(purge=purge or None).write("DELETE", "write"))

    async def _dropped_namespaces(self) -> list[DroppedNamespace]:
        """Lists the trash, newest first."""
        reply = await self._executors.send(Call("/v1/trash", self._executors.config.timeout, {}))
        return [dropped_of_json(row) for row in reply.json["namespaces"]]

    async def _undrop_namespace(
        self,
        name: str,
        *,
        id: int | None = None,
        new_name: str | None = None,
        replace: bool = False,
        keep_tokens: bool = False,
    ) -> AsyncNamespace:
        """Brings a namespace back from the trash, and returns a handle. Its tokens stay revoked.

        Args:
            id: Selects one of several entries with this name. The default is the newest.
            new_name: The default is the old name. A name in use raises `NAMESPACE_EXISTS`.
            replace: Moves the namespace that uses the name to the trash, and revokes its tokens.
            keep_tokens: With `replace`, passes those tokens to the namespace that returns instead.
        """
        call = Call(f"{_trash_path(name)}/undrop", self._executors.config.timeout, {})
        body = present(id=id, replace=replace, keep_tokens=keep_tokens or None, **{"as": new_name})
        call.write("POST", "write").json(body)
        return self._namespace((await self._executors.send(call)).json["name"])

    async def _purge_namespace(self, name: str, *, id: int | None = None) -> list[int]:
        """Deletes the entry `id` of the trash, or all entries with this name. Returns their ids."""
        call = Call(_trash_path(name), self._executors.config.timeout, {}).query(id=id)
        return list((await self._executors.send(call.write("DELETE", "write"))).json["purged"])

    async def _server_version(self) -> str:
        """Returns the release of one node, such as `0.20.0`."""
        call = Call("/v1/cluster/nodes/self", self._executors.config.timeout, {})
        return str((await self._executors.send(call)).json["version"])

    async def _namespace_sizes(self) -> dict[str, NamespaceSize]:
        """Estimates the size of each namespace whose keys the token covers."""
        timeout = self._executors.config.timeout
        rows = await self._executors.collect(
            lambda: Call("/v1/cluster/sizes", timeout, {}), "sizes"
        )
        return {
            row["namespace"]: NamespaceSize(keys=row["keys"], bytes=row["bytes"]) for row in rows
        }

    async def _compact(self, address: str, *, timeout: Duration = 3600) -> Compaction:
        """Compacts the whole store of the node at `address`. The work continues after a timeout."""
        call = Call("/v1/cluster/nodes/self/compact", _positive(timeout), {}, effect="write")
        config = self._executors.config
        urls = [parse_address(address, config.tls is not None)]
        pinned = self._new_executors(dataclasses.replace(config, urls=urls, discover=False))
        try:
            # A wrong address must fail within the client's timeout, and not within this longer one.
            await pinned.send(Call("/v1/cluster/nodes/self", config.timeout, {}))
            done = (await pinned.send(call.json({}))).json
        finally:
            await pinned.close()
        return Compaction(bytes_before=done["bytes_before"], bytes_after=done["bytes_after"])


class AsyncClient(BaseClient):
    """A client for asyncio. Each event loop and each process gets its own connections.

    Cancelling a write leaves its outcome unknown.
    """

    namespace = BaseClient._namespace
    ensure_namespace = BaseClient._ensure_namespace
    namespaces = BaseClient._namespaces
    describe_namespace = BaseClient._describe_namespace
    alter_namespace = BaseClient._alter_namespace
    drop_namespace = BaseClient._drop_namespace
    dropped_namespaces = BaseClient._dropped_namespaces
    undrop_namespace = BaseClient._undrop_namespace
    purge_namespace = BaseClient._purge_namespace
    server_version = BaseClient._server_version
    namespace_sizes = BaseClient._namespace_sizes
    compact = BaseClient._compact

    async def close(self) -> None:
        """Fails running operations and closes the connections. Held leases then expire."""
        await self._executors.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def _new_executors(self, config: Config) -> Executors:
        # Importing aiohttp is slow, and blocking programs do not need it.
        from ._asyncio import LoopExecutors

        return LoopExecutors(config)


def _trash_path(name: str) -> str:
    return f"/v1/trash/{quote(name, safe='')}"


def _positive(timeout: Duration) -> float:
    timeout = seconds(timeout)
    if not timeout > 0:
        raise ValueError("timeout must be a positive number of seconds")
    return timeout
