"""Runs the README's commands and then the quick start, as written and on the same data.

The given binary stands in for `cargo run` and `cargo install`. The ports of the examples must be
free. A command must succeed, unless its comment names the error and the exit code.

A further COMMAND runs at the end, while the node of the quick start still serves.

Usage: tour.py BINARY [COMMAND...]
"""

import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, chdir
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TIMEOUT = 300
PAGES = ["README.md", "docs/quick-start.md"]
PORTS = [7400, *range(7501, 7506)]
# The commands that keep running, and the output after which a reader continues.
SERVERS = {"ringwood dev": "127.0.0.1:7400", "ringwood demo --nodes 5": "started 5 nodes"}
SKIPPED = ("cargo install ", "cargo xtask test")


def main(binary: Path, sequel: list[str]) -> None:
    for port in PORTS:
        socket.create_server(("127.0.0.1", port)).close()
    with tempfile.TemporaryDirectory() as folder, chdir(folder):
        Path("ringwood").symlink_to(binary)
        shutil.copy(ROOT / "README.md", ".")
        shutil.copytree(ROOT / "docs", "docs")
        path = f"{folder}:{os.environ['PATH']}"
        emulator = {name: value for name, value in os.environ.items() if name.startswith("QEMU_")}
        os.environ.clear()
        os.environ.update(emulator, PATH=path, HOME=folder, TMPDIR=folder)
        for page in PAGES:
            steps = list(commands(Path(page).read_text()))
            assert len(steps) > 15, f"{page} has changed its form"
            with ExitStack() as servers:
                for line, output in steps:
                    run(line, output, servers)
                print(f"{page}: {len(steps)} commands ran", flush=True)
                if sequel and page == PAGES[-1]:
                    subprocess.run(sequel, check=True)


def commands(page: str) -> Iterator[tuple[str, str | None]]:
    """Yields each command, with its output if the page shows it."""
    for language, code in re.findall(r"^```(sh|console)\n(.*?)^```", page, re.M | re.S):
        if language == "console":
            yield from re.findall(r"^\$ (.*)\n((?:[^$].*\n)*)", code, re.M)
        else:
            lines = code.replace("cargo run --release --", "ringwood").splitlines()
            yield from ((line, None) for line in lines if line and not line.startswith(SKIPPED))


def run(line: str, output: str | None, servers: ExitStack) -> None:
    command = line.partition(" #")[0].strip()
    if command in SERVERS:
        start(command, servers)
    elif variable := re.fullmatch(r"export (\w+)=(\S+)", command):
        os.environ[variable[1]] = variable[2]
    else:
        if command.startswith("ringwood bench") and "QEMU_LD_PREFIX" in os.environ:
            # An emulator needs many minutes to load the default number of records.
            line = f"{command} --records 500"
        result = subprocess.run(line, shell=True, capture_output=True, text=True, timeout=TIMEOUT)
        failure = re.search(r"fails with (\w+) and exit code (\d)", line)
        assert result.returncode == (int(failure[2]) if failure else 0), result
        assert not failure or failure[1] in result.stderr, result
        assert output is None or result.stdout.strip() == output.strip(), result


def start(command: str, servers: ExitStack) -> None:
    """Starts a server that runs until the end of the page."""
    log = Path(f"{command}.log")
    with log.open("w") as file:
        server = subprocess.Popen(command.split(), stdout=file, stderr=file)
    servers.callback(server.wait, TIMEOUT)
    servers.callback(server.terminate)
    deadline = time.monotonic() + TIMEOUT
    while SERVERS[command] not in log.read_text():
        assert server.poll() is None and time.monotonic() < deadline, log.read_text()
        time.sleep(0.1)


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve(), sys.argv[2:])
