"""Describes a request independently of the node that will serve it."""

import json
import secrets
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Literal, Self
from urllib.parse import quote_from_bytes, urlencode

from ._errors import RingwoodError
from ._model import Data, Json, base64, to_bytes

# The effect of a second copy of the request. `keyed` means that an idempotency key suppresses it.
Effect = Literal["read", "idempotent", "keyed", "keyed_if_strong", "write"]
# The connections that a request may use. Keep-alives must not wait behind data. A request that
# stays open, and the single ping of a node, must not wait at all.
Pool = Literal["data", "leases", "unlimited"]

KEY_IN_PATH_MAX = 2_000
TARGET_MAX = 60_000
QUERY_HEADER_MAX = 120_000


class Upload:
    """A request body that can be read only once. `pull` returns `None` at its end."""

    def __init__(self, pull: Callable[[], Awaitable[bytes | None]]) -> None:
        self._pull = pull
        self.is_started = self.is_complete = False
        self.failure: Exception | None = None
        # Receives True before each wait for the source, and False after it.
        self.on_wait: Callable[[bool], None] = lambda _: None

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> bytes:
        self.is_started = True
        self.on_wait(True)
        try:
            while (chunk := await self._pull()) is not None:
                if chunk:
                    return chunk
        except Exception as error:
            self.failure = error
            raise RingwoodError("SOURCE_FAILED", repr(error)) from error
        finally:
            self.on_wait(False)
        self.is_complete = True
        raise StopAsyncIteration


@dataclass(slots=True)
class Call:
    path: str
    timeout: float
    headers: dict[str, str]
    namespace: str = ""
    key: bytes | None = None
    method: str = "GET"
    effect: Effect = "read"
    body: bytes | Upload | None = None
    expects: Literal["json", "value", "nothing", "stream"] = "json"
    # The error codes that count as a result.
    accepted: tuple[str, ...] = ()
    # The time for which the server may hold the request, in addition to the timeout.
    server_wait: float = 0
    pool: Pool = "data"
    # An attempt has had an unknown outcome.
    is_in_doubt: bool = False

    def at_key(self, key: Data) -> Self:
        self.key = key = to_bytes(key)
        # A proxy would reject a long path, and normalize a dot segment.
        is_plain = len(key) <= KEY_IN_PATH_MAX and key not in (b".", b"..")
        self.path += f"/{quote_from_bytes(key, '')}" if is_plain else f"/?key64={base64(key)}"
        return self

    def query(self, **parameters: Data | int | None) -> Self:
        for name, value in parameters.items():
            if value is not None:
                text = str(value).lower() if isinstance(value, (int, float)) else to_bytes(value)
                self.path += "&" if "?" in self.path else "?"
                self.path += urlencode({name: text})
        return self

    def header(self, name: str, value: str | None) -> None:
        if value is not None:
            self.headers[name] = header_value(name, value)

    def write(self, method: str, effect: Effect) -> Self:
        self.method, self.effect = method, effect
        if effect not in ("read", "write"):
            # With this prefix, an eventual namespace ignores the key.
            self.headers["idempotency-key"] = f"rw-auto:{secrets.token_hex(16)}"
        return self

    def json(self, body: Json) -> Self:
        self.method, self.body = "POST", json.dumps(body).encode()
        self.headers["content-type"] = "application/json"
        return self

    def fit_target(self) -> None:
        """Moves a query that is too long for the request line into a header."""
        if len(self.path) > TARGET_MAX:
            path, _, query = self.path.partition("?")
            if len(query) > QUERY_HEADER_MAX:
                raise RingwoodError("KEY_TOO_LARGE", "the escaped keys do not fit in a request")
            self.path, self.headers["ringwood-query"] = f"{path}?query_in_header", query


def header_value(name: str, value: str) -> str:
    if not (value.isascii() and value.isprintable()):
        raise ValueError(f"{name} must be printable ASCII")
    return value
