"""The arguments and results of operations, and their encoding."""

from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any, Literal, Self, TypeVar

from ._errors import RingwoodError, from_problem

Data = str | bytes
Duration = float | timedelta
Ttl = int | timedelta | Literal["never"] | None
Consistency = Literal["one", "quorum", "each-quorum", "all"]
Json = dict[str, Any]
Other = TypeVar("Other")

EPOCH = datetime.fromtimestamp(0, UTC)
MILLISECOND = timedelta(milliseconds=1)
# A key can expire later than the last time that `datetime` can hold.
MILLISECONDS_MAX = (datetime.max.replace(tzinfo=UTC) - EPOCH) // MILLISECOND


@dataclass(slots=True, kw_only=True)
class Entry:
    """A key with its value. Only strong namespaces have revisions and leases.

    Bytes of `key` that are not UTF-8 use `surrogateescape`, so any key can be passed back.
    """

    key: str
    _value: bytes | None
    version: str | None
    revision: int | None
    create_revision: int | None
    context: str | None
    content_type: str | None
    expires_at: datetime | None
    lease: int | None

    @property
    def has_value(self) -> bool:
        """Whether the response included the value. It always does for `get` and `siblings`."""
        return self._value is not None

    @property
    def value(self) -> bytes:
        """The value. Raises `VALUE_OMITTED` unless `has_value`."""
        if self._value is None:
            raise RingwoodError(
                "VALUE_OMITTED",
                f"{self.key!r} is large, has siblings, is a Redis collection or was listed "
                "without its value; read it with get() or siblings()",
            )
        return self._value

    @property
    def text(self) -> str:
        """The value, decoded as UTF-8."""
        return self.value.decode()


@dataclass(slots=True, kw_only=True)
class Written:
    """The version that a put has stored."""

    version: str
    revision: int | None
    context: str | None


@dataclass(slots=True, kw_only=True)
class LeaseStatus:
    """A lease that ends in `remaining` seconds unless it is renewed, and its number of keys."""

    id: int
    ttl: int
    remaining: float
    keys: int


@dataclass(slots=True, kw_only=True)
class NamespaceInfo:
    """A namespace. `policy` has the fields of the HTTP API, such as `mode` and `default_ttl`."""

    name: str
    policy: Json


@dataclass(slots=True, kw_only=True)
class NamespaceSize:
    """Estimates. `bytes` counts keys and values before compression and replication."""

    keys: int
    bytes: int


@dataclass(slots=True, kw_only=True)
class Compaction:
    """The approximate size of a node's tables and value logs before and after a compaction."""

    bytes_before: int
    bytes_after: int


@dataclass(slots=True, kw_only=True)
class Event:
    """A change of a key. A delete has no `entry`, but a `cause` such as `expired`."""

    key: str
    revision: int
    entry: Entry | None
    cause: str | None


@dataclass(slots=True, kw_only=True)
class OpResult:
    """The result of an `Op`: the `entry` that a get found, or the `total` after an increment.

    Only an operation of a batch can have an `error`.
    """

    entry: Entry | None
    revision: int | None
    total: int | None
    error: RingwoodError | None


@dataclass(slots=True, kw_only=True)
class TxnResult:
    """Whether the conditions held, and the results of the branch that ran."""

    succeeded: bool
    results: list[OpResult]

    def __bool__(self) -> bool:
        return self.succeeded


@dataclass(frozen=True)
class Op:
    """An operation of a batch or a transaction. The options are those of `Namespace.put`."""

    _json: Json

    @classmethod
    def get(cls, key: Data) -> Self:
        return cls({"op": "get", "key64": base64(key)})

    @classmethod
    def put(
        cls,
        key: Data,
        value: Data,
        *,
        ttl: Ttl = None,
        content_type: str | None = None,
        context: str | None = None,
        lease: int | None = None,
    ) -> Self:
        """Only a batch accepts `context`, and only a transaction accepts `lease`."""
        lease_id = None if lease is None else str(lease)
        options = present(
            ttl=whole_seconds(ttl), content_type=content_type, context=context, lease=lease_id
        )
        return cls({"op": "put", "key64": base64(key), "value": base64(value), **options})

    @classmethod
    def delete(cls, key: Data, *, context: str | None = None) -> Self:
        return cls(present(op="delete", key64=base64(key), context=context))

    @classmethod
    def delete_prefix(cls, prefix: Data) -> Self:
        """Only for transactions."""
        return cls({"op": "delete_range", "prefix64": base64(prefix)})

    @classmethod
    def increment(cls, key: Data, by: int = 1) -> Self:
        """Only for transactions."""
        return cls({"op": "increment", "key64": base64(key), "by": by})


@dataclass(frozen=True)
class Condition:
    """A condition of a transaction."""

    _json: Json

    @classmethod
    def exists(cls, key: Data) -> Self:
        return cls({"key64": base64(key), "exists": True})

    @classmethod
    def absent(cls, key: Data) -> Self:
        return cls({"key64": base64(key), "exists": False})

    @classmethod
    def value(cls, key: Data, value: Data) -> Self:
        return cls({"key64": base64(key), "value": base64(value)})

    @classmethod
    def revision(cls, key: Data, revision: int) -> Self:
        """The key's latest write has this revision. A missing key has 0."""
        return cls({"key64": base64(key), "revision": str(revision)})

    @classmethod
    def create_revision(cls, key: Data, revision: int) -> Self:
        """This revision created the key. For a lock, it is the fencing token."""
        return cls({"key64": base64(key), "create_revision": str(revision)})


def to_bytes(data: Data) -> bytes:
    if isinstance(data, str):
        return data.encode("utf-8", "surrogateescape")
    if isinstance(data, (bytes, bytearray, memoryview)):
        return bytes(data)
    raise TypeError(f"expected str or bytes, not {type(data).__name__}")


def base64(data: Data) -> str:
    return urlsafe_b64encode(to_bytes(data)).rstrip(b"=").decode()


def seconds(duration: Duration) -> float:
    return duration.total_seconds() if isinstance(duration, timedelta) else duration


def whole_seconds(ttl: timedelta | Other) -> int | Other:
    """Rounds a `timedelta` up, so that nothing expires early. The server checks other values."""
    return -(-ttl // timedelta(seconds=1)) if isinstance(ttl, timedelta) else ttl


def present(**fields: object) -> Json:
    return {name: value for name, value in fields.items() if value is not None}


def entry_of_headers(key: Data, headers: Mapping[str, str], value: bytes) -> Entry:
    version = headers["etag"].removeprefix("W/").strip('"')
    return Entry(
        key=_key_text(key),
        _value=value,
        version=version,
        revision=int(version) if "ringwood-revision" in headers else None,
        create_revision=_number(headers.get("ringwood-create-revision")),
        context=headers.get("ringwood-context"),
        content_type=headers.get("content-type"),
        expires_at=_time(headers.get("ringwood-expires-at")),
        lease=_number(headers.get("ringwood-lease")),
    )


def written_of_headers(headers: Mapping[str, str]) -> Written:
    version = headers["etag"].strip('"')
    revision = int(version) if "ringwood-revision" in headers else None
    return Written(version=version, revision=revision, context=headers.get("ringwood-context"))


def entry_of_json(item: Json) -> Entry:
    return Entry(
        key=_key_text(item["key"] if "key" in item else urlsafe_b64decode(item["key64"] + "==")),
        _value=urlsafe_b64decode(item["value"]) if "value" in item else None,
        version=item.get("version"),
        revision=_number(item.get("revision")),
        create_revision=_number(item.get("create_revision")),
        context=item.get("context"),
        content_type=item.get("content_type"),
        expires_at=_time(item.get("expires_at")),
        lease=_number(item.get("lease")),
    )


def event_of_json(item: Json) -> Event:
    if item["op"] not in ("put", "delete"):
        raise RingwoodError("UNEXPECTED_RESPONSE", f"unknown kind of event: {item['op']!r}")
    entry = entry_of_json(item)
    return Event(
        key=entry.key,
        revision=int(item["revision"]),
        entry=entry if item["op"] == "put" else None,
        cause=item.get("cause"),
    )


def result_of_json(item: Json) -> OpResult:
    return OpResult(
        entry=entry_of_json(item) if item["status"] == "found" else None,
        revision=_number(item.get("revision")),
        total=item.get("total"),
        error=from_problem(item) if item["status"] == "failed" else None,
    )


def _key_text(key: Data) -> str:
    return key if isinstance(key, str) else str(key, "utf-8", "surrogateescape")


def _number(text: str | None) -> int | None:
    return int(text) if text else None


def _time(milliseconds: str | int | None) -> datetime | None:
    return EPOCH + min(int(milliseconds), MILLISECONDS_MAX) * MILLISECOND if milliseconds else None


def lease_of_json(json: Json) -> LeaseStatus:
    remaining = json["remaining_ms"] / 1000
    return LeaseStatus(
        id=int(json["lease"]), ttl=json["ttl"], remaining=remaining, keys=json["keys"]
    )
