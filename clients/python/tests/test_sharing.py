"""One client in several processes and event loops, and the package beside generated code."""

import asyncio
import ctypes
import gc
import json
import os
import signal
import socket
import subprocess
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import urllib3

from ringwood import AsyncClient, Client, RingwoodError
from ringwood._ring import rotated

URL, TOKEN, CA = (os.environ[f"TEST_{name}"] for name in ("URL", "TOKEN", "CA"))
PATIENCE = 60
ACCESS = {"token": TOKEN, "ca_file": CA, "timeout": PATIENCE}
Fork = Callable[[], int]


def fork_without_hooks() -> int:
    """Forks as a C program does. That is safe only while no other thread needs the interpreter."""
    for thread in threading.enumerate():
        if thread.name == "ringwood":
            thread.join(PATIENCE)
    return ctypes.PyDLL(None).fork()


def in_child(fork: Fork, action: Callable[[], object]) -> str:
    """Returns the text of the result or the error of `action` in a forked process."""
    reader, writer = os.pipe()
    if not (child := fork()):
        try:
            signal.alarm(PATIENCE)
            os.write(writer, str(action()).encode())
            gc.collect()
        except BaseException:
            os.write(writer, traceback.format_exc().encode())
        finally:
            os._exit(0)
    os.close(writer)
    with os.fdopen(reader) as output:
        result = output.read()
    assert os.waitpid(child, 0)[1] == 0
    return result


def open_files() -> int:
    return len(list(Path("/dev/fd").iterdir()))


@pytest.fixture
def client() -> Iterator[Client]:
    with Client(URL, **ACCESS) as client:
        yield client


@pytest.mark.parametrize("flags", [["--master"], []])
def test_uwsgi_workers_get_their_own_values(flags: list[str]) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url, descriptor = f"http://127.0.0.1:{listener.getsockname()[1]}", listener.fileno()
        command = ["pyuwsgi", *flags, "--need-app", "--processes", "3", "--disable-logging"]
        command += ["--http-socket", f"fd://{descriptor}"]
        command += ["--wsgi-file", str(Path(__file__).with_name("uwsgi_app.py"))]
        server = subprocess.Popen(
            command, stdin=subprocess.DEVNULL, pass_fds=[descriptor], start_new_session=True
        )

    def get(key: str) -> dict[str, object]:
        return urllib3.request("GET", url + key, timeout=PATIENCE, retries=False).json()

    try:
        keys = [f"/{number}" for number in range(24)]
        workers, deadline = set(), time.monotonic() + PATIENCE
        while len(workers) < 3:
            assert time.monotonic() < deadline, "a worker hangs"
            with ThreadPoolExecutor(6) as pool:
                replies = list(pool.map(get, keys))
            assert [reply["value"] for reply in replies] == keys
            assert replies[0]["threads"] == [1, 2]
            workers |= {reply["worker"] for reply in replies}
    finally:
        os.killpg(server.pid, signal.SIGKILL)
        server.wait()


@pytest.mark.parametrize("fork", [os.fork, fork_without_hooks])
def test_child_has_its_own_connections_and_random_numbers(client: Client, fork: Fork) -> None:
    kv = client.namespace()
    kv.put("forked", "before")

    def write_and_draw() -> list[object]:
        kv.put("forked", "child")
        client.close()
        return [rotated(list(range(1000)))[0] for _ in range(5)]

    first, second = (json.loads(in_child(fork, write_and_draw)) for _ in range(2))
    assert first != second
    # This write is not retried, so it would fail on a connection that a child has used.
    kv.put("other", "v")
    assert kv.get("forked").text == "child"


@pytest.mark.parametrize("fork", [os.fork, fork_without_hooks])
def test_streams_continue_in_both_processes(client: Client, fork: Fork) -> None:
    kv, value = client.ensure_namespace("forks", mode="strong"), os.urandom(600_000)
    kv.put("large", value)
    with kv.watch("k") as watch, kv.get_stream("large") as download:
        start = next(download)
        kv.put("k", "v")
        connection = watch._inner._stream

        def read() -> tuple[str, bool]:
            return next(watch).entry.text, start + b"".join(download) == value

        assert in_child(fork, read) == str(read()) == "('v', True)"
        # With TLS, the parent would notice stolen bytes and hide them by reconnecting.
        assert watch._inner._stream is connection


def test_child_neither_holds_nor_releases_a_lock(client: Client) -> None:
    kv = client.ensure_namespace("forks", mode="strong")
    with kv.lock("lock", ttl=600) as lock:
        assert in_child(os.fork, lambda: (lock.lost, lock.release())) == "(True, None)"
        assert kv.txn(when=[lock.condition]) and not lock.lost


def test_child_leaves_the_event_loop_of_its_parent_alone() -> None:
    async def parent() -> None:
        async with AsyncClient(URL, **ACCESS) as client:
            kv = client.namespace()
            await kv.put("forked", "v")
            assert in_child(os.fork, lambda: asyncio.run(kv.get("forked")).text) == "v"
            await kv.put("forked", "w")

    asyncio.run(parent())


def test_async_client_serves_many_event_loops_and_closes_their_connections() -> None:
    client, before = AsyncClient(URL, **ACCESS), open_files()
    kv = asyncio.run(client.ensure_namespace("loops", mode="strong"))
    watch, lock = asyncio.run(kv.watch("n")), asyncio.run(kv.lock("lock", ttl=600))
    with ThreadPoolExecutor(3) as pool:
        totals = pool.map(lambda _: asyncio.run(kv.increment("n")), range(9))
    assert sorted(totals) == list(range(1, 10))
    assert asyncio.run(anext(watch)).entry.text == "1"
    assert lock.lost
    asyncio.run(lock.release())
    assert not asyncio.run(kv.exists("lock"))
    assert open_files() <= before


def test_generator_releases_its_lock_when_the_loop_ends() -> None:
    kv = asyncio.run(AsyncClient(URL, **ACCESS).ensure_namespace("loops", mode="strong"))
    generators, released = [], []

    async def hold(name):
        lock = await kv.lock(name, ttl=600)
        try:
            yield
        finally:
            await lock.release()
            released.append(name)

    async def start(name):
        generators.append(hold(name))
        await anext(generators[-1])

    # The order in which a loop closes its generators varies.
    names = [f"held/{number}" for number in range(20)]
    for name in names:
        asyncio.run(start(name))
    assert released == names


def test_async_client_cleans_up_after_loops_that_are_closed_by_hand() -> None:
    client, before = AsyncClient(URL, **ACCESS), open_files()
    for _ in range(3):
        loop = asyncio.new_event_loop()
        loop.run_until_complete(client.namespace().put("loop", "v"))
        loop.close()
    asyncio.run(client.close())
    del loop
    gc.collect()
    assert open_files() <= before


def test_close_ends_the_operations_of_another_loop(loop: asyncio.AbstractEventLoop) -> None:
    client = AsyncClient(URL, **ACCESS)
    kv = asyncio.run(client.ensure_namespace("loops", mode="strong"))
    watch = asyncio.run_coroutine_threadsafe(kv.watch("quiet"), loop).result()
    waiting = asyncio.run_coroutine_threadsafe(anext(watch), loop)
    asyncio.run(client.close())
    with pytest.raises(RingwoodError, match="CLOSED"):
        waiting.result(PATIENCE)


def test_generated_grpc_package_is_found_beside_the_client(tmp_path: Path) -> None:
    (tmp_path / "ringwood/v1").mkdir(parents=True)
    (tmp_path / "ringwood/v1/kv_pb2.py").touch()
    program = "from ringwood import Client; from ringwood.v1 import kv_pb2"
    subprocess.run([sys.executable, "-c", program], cwd=tmp_path, check=True)
