"""Uses the streams of HTTP and gRPC through nginx, with its defaults and as the manual sets it up.

Usage: proxy.py BINARY
"""

import json
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import grpc
import httpx
from ringwood.v1 import kv_pb2, kv_pb2_grpc, watch_pb2, watch_pb2_grpc

import large
from launcher import PATIENCE, Process, node, wait_until

MANUAL = Path(__file__).parents[2] / "docs/deployment/nginx.md"
DEFAULT_SERVER = "server { listen 8082; location / { proxy_pass http://127.0.0.1:7400; } }"
NAMESPACE = "/v1/namespaces/app"


def main(binary: Path) -> None:
    with (
        node(binary) as server,
        tempfile.TemporaryDirectory() as directory,
        nginx(Path(directory), server.url) as (manual, grpc_address, default),
        grpc.insecure_channel(grpc_address, [("grpc.enable_http_proxy", 0)]) as channel,
    ):
        namespace = {"name": "app", "policy": {"mode": "strong"}}
        large.curl(f"{server.url}/v1/namespaces", "--data", json.dumps(namespace))
        check_grpc(channel)
        large.curl("-T", "-", f"http://{manual}/kv/large", stdin=large.VALUE)
        for address in manual, default:
            check_http(f"http://{address}")
            check_command_line(binary, f"http://{address}")
    print("streams behind nginx: ok")


def check_http(url: str) -> None:
    with httpx.Client(base_url=url, timeout=PATIENCE, trust_env=False) as http:
        with http.stream("GET", f"{NAMESPACE}/watch") as watch:
            lines = map(json.loads, watch.iter_lines())
            assert next(lines)["events"] == []
            http.put(f"{NAMESPACE}/raw/http", content="value").raise_for_status()
            assert next(event for line in lines for event in line["events"])["key"] == "http"
        assert http.get("/kv/large").content == large.VALUE
        assert http.get("/kv/large", headers={"Range": "bytes=7-"}).content == large.VALUE[7:]


def check_command_line(binary: Path, url: str) -> None:
    def run(*words: str) -> bytes:
        return subprocess.check_output([binary, "--url", url, *words], timeout=PATIENCE)

    assert run("get", "large") == large.VALUE
    cursor = json.loads(large.curl(f"{url}{NAMESPACE}/kv"))["watch_cursor"]
    large.curl("-T", "-", f"{url}{NAMESPACE}/raw/cli", stdin=b"changed")
    assert b"changed" in run("-n", "app", "watch", "cli", "--cursor", cursor, "--limit", "1")


def check_grpc(channel: grpc.Channel) -> None:
    kv, watches = kv_pb2_grpc.KvServiceStub(channel), watch_pb2_grpc.WatchServiceStub(channel)
    watch = watches.Watch(watch_pb2.WatchRequest(namespace="app"), timeout=PATIENCE)
    assert not next(watch).events
    for key in b"a", b"b":
        kv.Put(kv_pb2.PutRequest(namespace="app", key=key), timeout=PATIENCE)
        assert next(event for message in watch for event in message.events).key == key
    watch.cancel()
    pages = kv.Scan(kv_pb2.ScanRequest(namespace="app", page_size=1), timeout=PATIENCE)
    assert [entry.key for page in pages for entry in page.entries] == [b"a", b"b"]
    kv.PutStream(large.pieces(large.VALUE), timeout=PATIENCE)
    assert large.read(kv, kv_pb2.GetStreamRequest(key=b"grpc")) == large.VALUE
    # The bytes are the messages `status: SERVING` and `list_services: ""`.
    health: grpc.UnaryStreamMultiCallable[bytes, bytes]
    health = channel.unary_stream("/grpc.health.v1.Health/Watch")
    assert next(health(b"", timeout=PATIENCE)) == b"\x08\x01"
    reflect: grpc.StreamStreamMultiCallable[bytes, bytes]
    reflect = channel.stream_stream("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo")
    assert b"KvService" in next(reflect(iter([b"\x3a\x00"]), timeout=PATIENCE))


@contextmanager
def nginx(directory: Path, node_url: str) -> Iterator[list[str]]:
    """Runs nginx, and yields the loopback addresses that replace the ports 8080 to 8082."""
    servers = MANUAL.read_text().split("```nginx")[1].split("```")[0] + DEFAULT_SERVER
    servers = servers.replace("127.0.0.1:7400", node_url.removeprefix("http://"))
    with ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(3)]
        addresses = [f"127.0.0.1:{one.getsockname()[1]}" for one in sockets]
    for port, address in enumerate(addresses, 8080):
        servers = servers.replace(f"listen {port}", f"listen {address}")
    modules = "client_body", "proxy", "fastcgi", "uwsgi", "scgi"
    paths = "".join(f"{module}_temp_path {module};" for module in modules)
    (directory / "nginx.conf").write_text(
        "daemon off; master_process off; pid nginx.pid; events {}"
        f"http {{ access_log off; {paths} {servers} }}"
    )
    with Process(["nginx", "-p", directory, "-c", "nginx.conf", "-e", "stderr"]):
        wait_until("nginx listens", (directory / "nginx.pid").exists)
        yield addresses


if __name__ == "__main__":
    main(Path(sys.argv[1]))
