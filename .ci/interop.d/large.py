"""Streams a large value between curl and grpcio, in both directions and with ranges.

It also runs a hundred uploads at once on one channel.

Usage: large.py BINARY
"""

import random
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import grpc
from ringwood.v1 import kv_pb2, kv_pb2_grpc

from launcher import PATIENCE, node

VALUE = random.Random(1).randbytes(5_000_000)
PIECE_LEN = 700_000


def main(binary: Path) -> None:
    patient = ("--set", f"limits.request_timeout={PATIENCE}s")
    with node(binary, *patient) as server, tempfile.TemporaryDirectory() as directory:
        target = server.url.removeprefix("http://")
        with grpc.insecure_channel(target, [("grpc.enable_http_proxy", 0)]) as channel:
            kv = kv_pb2_grpc.KvServiceStub(channel)
            from_curl_to_grpc(server.url, kv, Path(directory) / "upload")
            from_grpc_to_curl(server.url, kv, Path(directory) / "download")
            upload_concurrently(kv)
    print("large values: ok")


def from_curl_to_grpc(url: str, kv: kv_pb2_grpc.KvServiceStub, file: Path) -> None:
    file.write_bytes(VALUE)
    curl("-T", str(file), f"{url}/kv/sized")
    curl("-T", "-", f"{url}/kv/chunked", stdin=VALUE)
    curl("--http2-prior-knowledge", "-T", str(file), f"{url}/kv/http2")
    for key in [b"sized", b"chunked", b"http2"]:
        assert read(kv, kv_pb2.GetStreamRequest(key=key)) == VALUE, key
    part = kv_pb2.GetStreamRequest(key=b"sized", offset=1_000_000, length=2_000_000)
    assert read(kv, part) == VALUE[1_000_000:3_000_000]
    found = kv.Get(kv_pb2.GetRequest(key=b"sized", report_large=True), timeout=PATIENCE).values[0]
    assert (found.size, found.data) == (len(VALUE), b"")


def from_grpc_to_curl(url: str, kv: kv_pb2_grpc.KvServiceStub, file: Path) -> None:
    kv.PutStream(pieces(VALUE), timeout=PATIENCE)
    assert curl(f"{url}/kv/grpc") == VALUE
    assert curl("--http2-prior-knowledge", f"{url}/kv/grpc") == VALUE
    file.write_bytes(VALUE[:1_234_567])
    curl("--continue-at", "-", "--output", str(file), f"{url}/kv/grpc")
    assert file.read_bytes() == VALUE


def upload_concurrently(kv: kv_pb2_grpc.KvServiceStub) -> None:
    calls = [kv.PutStream.future(pieces(VALUE[:1_500_000]), timeout=PATIENCE) for _ in range(100)]
    errors = [str(error) for call in calls if (error := call.exception())]
    assert not errors, f"{len(errors)} uploads failed: {errors[0]}"


def pieces(value: bytes) -> Iterator[kv_pb2.PutStreamRequest]:
    yield kv_pb2.PutStreamRequest(key=b"grpc", size=len(value))
    for start in range(0, len(value), PIECE_LEN):
        yield kv_pb2.PutStreamRequest(data=value[start : start + PIECE_LEN])


def read(kv: kv_pb2_grpc.KvServiceStub, request: kv_pb2.GetStreamRequest) -> bytes:
    return b"".join(message.data for message in kv.GetStream(request, timeout=PATIENCE))


def curl(*words: str, stdin: bytes = b"") -> bytes:
    command = ["curl", "--silent", "--show-error", "--fail", "--noproxy", "*", *words]
    done = subprocess.run(command, input=stdin, capture_output=True, timeout=PATIENCE, check=False)
    assert done.returncode == 0, f"{command}: {done.stderr!r}"
    return done.stdout


if __name__ == "__main__":
    main(Path(sys.argv[1]))
