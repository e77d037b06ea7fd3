"""Failures of checks, and helpers that wait."""

import time
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

T = TypeVar("T")


class Violation(Exception):
    """A broken promise. It fails the cell at once."""


class NotYet(Exception):
    """A condition that may still become true. It fails the cell only at the time limit."""


def require(condition: object, message: str) -> None:
    if not condition:
        raise Violation(message)


def eventually(condition: object, message: str) -> None:
    if not condition:
        raise NotYet(message)


def retry(attempt: Callable[[], T], seconds: float, pause: float = 0.5) -> T:
    """Repeats `attempt` while it raises `NotYet`, and returns its result."""
    deadline = time.monotonic() + seconds
    while True:
        try:
            return attempt()
        except NotYet as error:
            require(time.monotonic() < deadline, f"after {seconds:.0f} s, {error}")
        time.sleep(pause)


def in_parallel(action: Callable[[T], object], items: Iterable[T], threads: int = 4) -> None:
    """Applies `action` to all items, and raises the first error."""
    with ThreadPoolExecutor(threads) as pool:
        list(pool.map(action, items))


def describe(error: BaseException) -> str:
    is_check = isinstance(error, Violation | NotYet)
    return str(error) if is_check else f"{type(error).__name__}: {error}"
