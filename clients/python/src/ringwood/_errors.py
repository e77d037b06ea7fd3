"""The error of all operations, and the warning about unsafe calls."""

import os
import socket
import ssl
import sys
import warnings
from typing import Any, Literal

Outcome = Literal["not_applied", "applied", "unknown"]

# After these errors, requests avoid the node until it passes a probe.
NODE_FAILURES = {"UNREACHABLE", "CONNECTION_LOST", "TIMED_OUT", "TLS_FAILED", "UNAVAILABLE"}


class RingwoodError(Exception):
    """A failed operation.

    Attributes:
        code: An error code of the server, or one of the client: `UNREACHABLE`, `CONNECTION_LOST`,
            `TIMED_OUT`, `TLS_FAILED`, `UNEXPECTED_RESPONSE`, `SOURCE_FAILED`, `VALUE_OMITTED`
            or `CLOSED`.
        outcome: Whether any attempt took effect. A read has `not_applied`.
        retryable: Whether the cause may pass. Check `outcome` before you repeat a write.
        request_id: The id of the last attempt in the server's log.
    """

    def __init__(self, code: str, detail: str, *, retryable: bool = False) -> None:
        super().__init__(code, detail)
        self.code = code
        self.retryable = retryable
        self.outcome: Outcome = "not_applied"
        self.request_id: str | None = None

    def __str__(self) -> str:
        doubt = "; the write may or may not have been applied" if self.outcome == "unknown" else ""
        return f"{self.code}: {self.args[1]}{doubt}"


class RingwoodWarning(RuntimeWarning):
    """A call that can lose a write or a TTL. The warning comes before the write."""


def warn(message: str) -> None:
    """Raises a `RingwoodWarning` at the line of the application that called the client."""
    frame, level = sys._getframe(), 1
    while frame.f_back and frame.f_globals.get("__name__", "").startswith("ringwood."):
        frame, level = frame.f_back, level + 1
    warnings.warn(message, RingwoodWarning, stacklevel=level)


def from_problem(problem: dict[str, Any]) -> RingwoodError:
    error = RingwoodError(problem["code"], problem["detail"], retryable=problem["retryable"])
    if (outcome := problem.get("outcome")) not in (None, "not_applied"):
        error.outcome = "applied" if outcome == "applied" else "unknown"
    error.request_id = problem.get("request_id")
    return error


def transient(code: str, detail: str) -> RingwoodError:
    return RingwoodError(code, detail, retryable=True)


def connection_failure(url: str, error: BaseException) -> str:
    """Describes the system's error, without the objects that an HTTP library wraps around it."""
    while error.__cause__ and not isinstance(error, TimeoutError):
        error = error.__cause__
    if isinstance(error, TimeoutError):
        return f"{url}: timed out"
    # The resolver and OpenSSL have their own error numbers.
    if isinstance(error, socket.gaierror | ssl.SSLError):
        return f"{url}: {getattr(error, 'verify_message', None) or error.strerror or error}"
    if isinstance(error, OSError) and error.errno:
        return f"{url}: {os.strerror(error.errno)}"
    return f"{url}: {error}"


def closed() -> RingwoodError:
    return RingwoodError("CLOSED", "the client or the stream has been closed")
