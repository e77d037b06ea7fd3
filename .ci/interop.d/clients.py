"""Writes and reads keys through other projects' Redis and gRPC clients.

Each client talks to one node. The values are text, because some of the clients are programs.
"""

import base64
import json
import re
import subprocess
from abc import ABC, abstractmethod
from typing import Any

import grpc
import redis
from ringwood.v1 import kv_pb2, kv_pb2_grpc

from launcher import HOST, PATIENCE, Node, Process

# The strong namespace that grpcio uses. grpcurl uses the default namespace, which is eventual.
STRONG_NAMESPACE = "accounts"


class Client(ABC):
    """A client of one node."""

    def __init__(self, node: Node) -> None:
        self.node = node

    @abstractmethod
    def write(self, key: str, value: str) -> bool:
        """Stores a key, and returns whether the write was acknowledged."""

    @abstractmethod
    def read(self, prefix: str) -> dict[str, str]:
        """Returns all keys that start with a prefix, and their values."""

    def close(self) -> None:  # noqa: B027
        """Frees the client's connection, if it keeps one."""


class RedisCli(Client):
    """One run of redis-cli for each command."""

    def run(self, *words: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        command = ["redis-cli", "-e", "-h", HOST, "-p", str(self.node.redis_port), *words]
        return subprocess.run(
            command, input=stdin, capture_output=True, text=True, timeout=PATIENCE
        )

    def output(self, *words: str, stdin: str = "") -> str:
        result = self.run(*words, stdin=stdin)
        assert result.returncode == 0, result
        return result.stdout

    def write(self, key: str, value: str) -> bool:
        return self.run("SET", key, value).stdout == "OK\n"

    def read(self, prefix: str) -> dict[str, str]:
        keys = self.output("--scan", "--pattern", f"{prefix}*").split()
        return dict(zip(keys, self.output("MGET", *keys).split(), strict=True))


class RedisCliPipe(RedisCli):
    """The mass insertion mode of redis-cli."""

    def write(self, key: str, value: str) -> bool:
        commands = f"SET {key} temporary\r\nDEL {key}\r\nAPPEND {key} {value}\r\n"
        return "errors: 0, replies: 3" in self.run("--pipe", stdin=commands).stdout


class RedisPy(Client):
    """redis-py, with a transaction for each write."""

    def __init__(self, node: Node) -> None:
        super().__init__(node)
        assert node.redis_port is not None
        self._redis = redis.Redis(
            HOST, node.redis_port, socket_timeout=PATIENCE, decode_responses=True
        )

    def write(self, key: str, value: str) -> bool:
        transaction = self._redis.pipeline(transaction=True)
        transaction.hset(key, "value", value)
        transaction.expire(key, 3600)
        try:
            transaction.execute()
        except redis.RedisError:
            return False
        return True

    def read(self, prefix: str) -> dict[str, str]:
        keys = self._redis.scan_iter(f"{prefix}*")
        return {str(key): str(self._redis.hget(key, "value")) for key in keys}

    def close(self) -> None:
        self._redis.close()


class StreamProducer(RedisPy):
    """Appends each key and value to a stream."""

    def write(self, key: str, value: str) -> bool:
        try:
            self._redis.xadd("events", {key: value})
        except redis.RedisError:
            return False
        return True


class StreamConsumer(RedisPy):
    """A member of a consumer group. Its write is to take some entries and acknowledge them."""

    def __init__(self, node: Node) -> None:
        super().__init__(node)
        self.received: set[tuple[str, str]] = set()

    def write(self, key: str, value: str) -> bool:
        name = self.node.name
        try:
            # An entry stays pending if its reply was lost, or if the node of its consumer died.
            claimed: Any = self._redis.xautoclaim("events", "workers", name, min_idle_time=500)
            new: Any = self._redis.xreadgroup("workers", name, {"events": ">"}, block=200)
            for entry_id, fields in claimed[1] + (new[0][1] if new else []):
                self.received.update(fields.items())
                self._redis.xack("events", "workers", entry_id)
        except redis.RedisError:
            return False
        return True


class IoRedis(Client):
    """ioredis, in a process that runs `node/commands.mjs`."""

    def __init__(self, node: Node) -> None:
        super().__init__(node)
        self._process = Process(["node", "node/commands.mjs", str(node.redis_port)], is_piped=True)

    def write(self, key: str, value: str) -> bool:
        return self._call("SET", key, value) == "OK"

    def read(self, prefix: str) -> dict[str, str]:
        keys = self._call("KEYS", f"{prefix}*")
        assert isinstance(keys, list), keys
        values = self._call("MGET", *keys)
        assert isinstance(values, list), values
        return dict(zip(keys, values, strict=True))

    def close(self) -> None:
        self._process.kill()
        self._process.communicate()

    def _call(self, *words: str) -> object:
        """Returns the reply, or an exception that holds the error."""
        self._process.write_line(json.dumps(words))
        result = json.loads(self._process.read_line())
        return result["reply"] if "reply" in result else RuntimeError(result["error"])


class GrpcIo(Client):
    """The Python client that grpcio generates from the `.proto` files."""

    def __init__(self, node: Node) -> None:
        super().__init__(node)
        options = [("grpc.enable_http_proxy", 0), ("grpc.max_reconnect_backoff_ms", 1000)]
        self._channel = grpc.insecure_channel(f"{HOST}:{node.http_port}", options)
        self._kv = kv_pb2_grpc.KvServiceStub(self._channel)

    def write(self, key: str, value: str) -> bool:
        put = kv_pb2.PutRequest(namespace=STRONG_NAMESPACE, key=key.encode(), value=value.encode())
        try:
            self._kv.Put(put, timeout=PATIENCE / 10)
        except grpc.RpcError:
            return False
        return True

    def read(self, prefix: str) -> dict[str, str]:
        scan = kv_pb2.ScanRequest(namespace=STRONG_NAMESPACE, prefix=prefix.encode(), page_size=10)
        entries = (e for page in self._kv.Scan(scan, timeout=PATIENCE) for e in page.entries)
        return {entry.key.decode(): entry.values[0].data.decode() for entry in entries}

    def close(self) -> None:
        self._channel.close()


class GrpcUrl(Client):
    """One run of grpcurl for each call. It learns the messages through reflection."""

    def write(self, key: str, value: str) -> bool:
        return self._run("Put", key=key, value=value).returncode == 0

    def read(self, prefix: str) -> dict[str, str]:
        result = self._run("Scan", prefix=prefix)
        assert result.returncode == 0, result
        # grpcurl prints each message of a stream as an object that starts at the margin.
        pages = map(json.loads, re.split(r"\n(?=\{)", result.stdout))
        entries = (entry for page in pages for entry in page.get("entries", []))
        return {decode(entry["key"]): decode(entry["values"][0]["data"]) for entry in entries}

    def _run(self, method: str, **fields: str) -> subprocess.CompletedProcess[str]:
        request = {name: base64.b64encode(text.encode()).decode() for name, text in fields.items()}
        command = ["grpcurl", "-plaintext", "-connect-timeout", "2", "-d", json.dumps(request)]
        command += [f"{HOST}:{self.node.http_port}", f"ringwood.v1.KvService/{method}"]
        return subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE)


def decode(field: str) -> str:
    return base64.b64decode(field).decode()
