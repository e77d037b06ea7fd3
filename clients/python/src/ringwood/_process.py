"""Detects a fork, and keeps the new process away from the resources that it has inherited.

uWSGI forks without running Python's fork hooks, so a process is recognized by its id. The hooks
cover the remaining case, in which a descendant gets the id of its ancestor.

An inherited connection is neither used nor closed. Closing it could end the parent's TLS session,
remove it from the parent's event loop, or wait for a lock whose thread does not exist here.
"""

import os
import random
import weakref

Identity = tuple[int, int]

# The source of jitter and of the choice among nodes. Each process seeds it again.
RANDOM = random.Random()

_pid, _forks = os.getpid(), 0
_owners: set[weakref.ref[object]] = set()
_inherited: list[object] = []


def identity() -> Identity:
    """Returns a value that differs from that of every ancestor of this process."""
    if (pid := os.getpid()) != _pid:
        _enter_child()
    return pid, _forks


def keep_after_fork(owner: object) -> None:
    """Prevents the garbage collector of a forked process from closing `owner`'s connections."""
    identity()
    _owners.add(weakref.ref(owner, _owners.discard))


def _enter_child() -> None:
    # Several threads may run this at once, which is harmless. A lock could be inherited as held.
    global _pid
    _inherited.extend([owner() for owner in _owners.copy()])
    RANDOM.seed()
    _pid = os.getpid()


def _count_fork() -> None:
    global _forks
    _forks += 1
    _enter_child()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_count_fork)
