"""Narrows the replies of the generated client to the types that a check expects."""

from typing import TypeVar

from ringwood_client.models import Problem

T = TypeVar("T")


def expect(kind: type[T], reply: object) -> T:
    assert isinstance(reply, kind), f"expected {kind.__name__}, got {reply!r}"
    return reply


def expect_problem(code: str, reply: object) -> Problem:
    problem = expect(Problem, reply)
    assert problem.code == code, f"expected {code}, got {problem!r}"
    return problem
