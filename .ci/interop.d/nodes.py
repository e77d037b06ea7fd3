"""Runs Ringwood nodes on loopback."""

import json
import os
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

# An upper bound, in seconds, on a wait.
PATIENCE = 60


@contextmanager
def node(binary: Path, *flags: str) -> Iterator[str]:
    """Runs a node with an empty data directory, and yields its URL once it is ready."""
    with tempfile.TemporaryDirectory() as data:
        process, url = serve(binary, Path(data), "--listen", "127.0.0.1:0", *flags)
        with process:
            try:
                yield url
            finally:
                process.kill()


def serve(binary: Path, data: Path, *flags: str) -> tuple[subprocess.Popen[bytes], str]:
    """Starts a node, and returns its process and its URL once it is ready."""
    environment = {k: v for k, v in os.environ.items() if not k.startswith("RINGWOOD_")}
    command = [str(binary), "--output", "json", "serve", "--data-dir", str(data), *flags]
    command += ["--memory-budget", "64MiB", "--set", "log.filter=error"]
    process = subprocess.Popen(command, stdout=subprocess.PIPE, env=environment)
    watchdog = threading.Timer(PATIENCE, process.kill)
    watchdog.start()
    try:
        assert process.stdout is not None
        announcement = process.stdout.readline()
        assert announcement, f"the node did not become ready: {command}"
        return process, json.loads(announcement)["url"]
    except BaseException:
        process.kill()
        raise
    finally:
        watchdog.cancel()


def wait_until(description: str, condition: Callable[[], bool], seconds: int = PATIENCE) -> None:
    deadline = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting until {description}"
        time.sleep(0.1)
