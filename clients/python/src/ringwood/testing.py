"""Fixtures that give a test its own Ringwood node. pytest loads this module as a plugin."""

import os
import re
import shutil
import subprocess
import sysconfig
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from . import Client

__all__ = ["Server", "ringwood_client", "ringwood_server"]

_START_SECONDS = 60
_READY = re.compile(r"ready on (http://\S+).*?(redis://\S+)\n", re.DOTALL)
_FLAGS = "--default-mode=strong", "--listen=127.0.0.1:0", "--resp-listen=127.0.0.1:0"


@dataclass(frozen=True)
class Server:
    """The addresses of a running node."""

    url: str
    redis_url: str


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--ringwood-binary", metavar="PATH", help="the program for ringwood_server")


@pytest.fixture
def ringwood_server(pytestconfig: pytest.Config) -> Iterator[Server]:
    """An empty node on free loopback ports, with a strong `default`. It ends with the test."""
    command = _find_binary(pytestconfig), "dev", *_FLAGS
    # The user's settings could name a real data directory or cluster.
    variables = {key: value for key, value in os.environ.items() if not key.startswith("RINGWOOD_")}
    with tempfile.TemporaryDirectory(prefix="ringwood-") as folder:
        log = Path(folder, "log")
        with log.open("wb") as file:
            node = subprocess.Popen(command, cwd=folder, env=variables, stdout=file, stderr=file)
        try:
            yield _wait_until_ready(node, log)
        finally:
            node.kill()
            node.wait()


@pytest.fixture
def ringwood_client(ringwood_server: Server) -> Iterator[Client]:
    """A blocking client of `ringwood_server`."""
    with Client(ringwood_server.url) as client:
        yield client


def _find_binary(config: pytest.Config) -> Path:
    if given := config.getoption("ringwood_binary"):
        path = Path(config.invocation_params.dir, given)
        if shutil.which(path) is None:
            pytest.fail(f"--ringwood-binary: {path} is not an executable file", pytrace=False)
        return path
    # The programs of a virtual environment are on the PATH only while it is activated.
    found = shutil.which("ringwood", path=sysconfig.get_path("scripts")) or shutil.which("ringwood")
    if found is None:
        pytest.fail("ringwood is not on the PATH; install it or pass --ringwood-binary=PATH", False)
    return Path(found).absolute()


def _wait_until_ready(node: subprocess.Popen[bytes], log: Path) -> Server:
    deadline = time.monotonic() + _START_SECONDS
    while node.poll() is None and time.monotonic() < deadline:
        if ready := _READY.search(log.read_text(errors="replace")):
            return Server(url=ready[1], redis_url=ready[2])
        time.sleep(0.01)
    pytest.fail(f"ringwood did not start:\n{log.read_text(errors='replace')}", pytrace=False)
