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

# An upper bound, in seconds, on every wait.
PATIENCE = 60


@contextmanager
def node(binary: Path, *flags: str) -> Iterator[str]:
    """Runs a node with an empty data directory, and yields its URL once it is ready."""
    environment = {k: v for k, v in os.environ.items() if not k.startswith("RINGWOOD_")}
    with tempfile.TemporaryDirectory() as data:
        command = [str(binary), "--output", "json", "serve", "--data-dir", data, *flags]
        command += ["--listen", "127.0.0.1:0", "--memory-budget", "64MiB"]
        command += ["--set", "log.filter=error"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, env=environment) as process:
            watchdog = threading.Timer(PATIENCE, process.kill)
            watchdog.start()
            try:
                assert process.stdout is not None
                announcement = process.stdout.readline()
                watchdog.cancel()
                assert announcement, f"the node did not become ready: {command}"
                yield json.loads(announcement)["url"]
            finally:
                watchdog.cancel()
                process.kill()


def wait_until(description: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting until {description}"
        time.sleep(0.1)
