"""Runs the cases of `writes.txt`, and compares two servers with ordinary reads."""

import shlex
from contextlib import suppress
from pathlib import Path
from typing import Any

from redis_client import Client, RefusedError
from redis_server import Server

STREAM = "; ".join(
    [
        *(f"xadd @ {number} f v" for number in range(1, 7)),
        "xgroup create @ g 0; xreadgroup group g c count 4 streams @ >",
        "xgroup create @ h 0; xreadgroup group h c count 3 streams @ >; xack @ h 1 2",
    ]
)
# The callers run SWAPDB themselves. MIGRATE is logged as DEL, and the others need a cluster.
WITHOUT_CASE = {"swapdb", "migrate", "trimslots", "cluster|flushslot"}
DATABASES = range(5)
# Redis 6 replicates TTLs instead of times, and `import aof` stores TTLs.
TTL_TOLERANCE = 10


def write_all(source: Server) -> dict[str, str]:
    """Runs every write command of `source`. Returns the mark of each case that ran, by its key."""
    source("set sample x")
    values = {"PAYLOAD": source("dump sample")}
    used = set(WITHOUT_CASE)
    marks = {}
    lines = Path(__file__).with_name("writes.txt").read_text().splitlines()
    for number, line in enumerate(lines, 1):
        if line[:1] in "#":
            continue
        key = f"line{number}:"
        case = line.lstrip("! ").replace("STREAM", STREAM).replace("FUTURE", "4102444800")
        with suppress(RefusedError):
            for command in case.replace("@", key).split("; "):
                args = shlex.split(command.replace("\\n", "\n"))
                values["LAST"] = source(*(values.get(arg, arg) for arg in args))
                used |= {args[0], "|".join(args[:2])}
            marks[key] = line[: len(line) - len(line.lstrip("!"))]
    unused = set(source("acl cat write")) - used
    assert not unused, f"writes.txt needs a case for {sorted(unused)}"
    return marks


def differences(source: Client, target: Client) -> dict[str, object]:
    """Returns both values of each key that differs."""
    found: dict[str, object] = {}
    has_field_ttls = not source.refuses("httl none fields 1 f", "unknown")
    for database in reversed(DATABASES):
        source("select", database)
        target("select", database)
        for key in {*source("keys *"), *target("keys *")}:
            one, other = (read(side, key, has_field_ttls) for side in (source, target))
            gaps = (abs(a - b) for a, b in zip(one[1], other[1], strict=True))
            if one[0] != other[0] or max(gaps) > TTL_TOLERANCE:
                found[key] = one, other
    return found


def read(server: Client, key: str, has_field_ttls: bool) -> tuple[object, list[int]]:
    """Returns the value of `key`, and the TTLs of the key and its fields."""
    ttls = [server("ttl", key)]
    value: Any = server("type", key)
    match value:
        case "string":
            value = server("get", key)
            value = server("pfcount", key) if value.startswith("HYLL") else value
        case "list":
            value = server("lrange", key, 0, -1)
        case "set":
            value = set(server("smembers", key))
        case "zset":
            value = server("zrange", key, 0, -1, "withscores")
        case "hash":
            value = pairs(server("hgetall", key))
            if has_field_ttls:
                ttls += server("httl", key, "fields", len(value), *sorted(value))
        case "stream":
            value = [server("xrange", key, "-", "+")]
            value.append(pairs(server("xinfo stream", key))["last-generated-id"])
            for group in map(pairs, server("xinfo groups", key)):
                pending = server("xpending", key, group["name"], "-", "+", 100)
                value += [group["name"], group["last-delivered-id"]]
                value += [(entry, consumer, count) for entry, consumer, _, count in pending]
    return value, ttls


def pairs(items: list[Any]) -> dict[str, Any]:
    return dict(zip(items[::2], items[1::2], strict=True))
