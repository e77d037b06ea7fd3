"""Runs the README's commands and then the quick start, as written and on the same data.

The given binary stands in for `cargo run` and `cargo install`. The ports of the examples must be
free. A command must succeed, unless its comment names the error and the exit code. Its output must
be the one that the page shows. The README shows a terminal, and the quick start shows what a pipe
receives. If `redis-cli` is not on the PATH, micromamba installs it below the target folder.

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
from contextlib import ExitStack, chdir, suppress
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TIMEOUT = 300
README = "README.md"
PAGES = [README, "docs/quick-start.md"]
PORTS = [7379, 7400, *range(7501, 7506)]
# The commands that keep running, and the output after which a reader continues.
SERVERS = {"ringwood dev": "ringwood is ready", "ringwood demo --nodes 5": "started 5 nodes"}
SKIPPED = ("cargo install ", "cargo xtask test")


def main(binary: Path, sequel: list[str]) -> None:
    for port in PORTS:
        socket.create_server(("127.0.0.1", port)).close()
    redis_cli = find_redis_cli()
    with tempfile.TemporaryDirectory() as folder, chdir(folder):
        Path("ringwood").symlink_to(binary)
        Path("redis-cli").symlink_to(redis_cli)
        shutil.copy(ROOT / README, ".")
        shutil.copytree(ROOT / "docs", "docs")
        path = f"{folder}:{os.environ['PATH']}"
        emulator = {name: value for name, value in os.environ.items() if name.startswith("QEMU_")}
        os.environ.clear()
        os.environ.update(emulator, PATH=path, HOME=folder, TMPDIR=folder)
        for page in PAGES:
            steps = list(commands(Path(page).read_text()))
            assert len(steps) > 10, f"{page} has changed its form"
            with ExitStack() as servers:
                for line, output in steps:
                    run(line, output, servers, on_terminal=page == README)
                print(f"{page}: {len(steps)} commands ran", flush=True)
                if sequel and page == PAGES[-1]:
                    subprocess.run(sequel, check=True)


def find_redis_cli() -> Path:
    if found := shutil.which("redis-cli"):
        return Path(found).absolute()
    prefix = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "tour"
    program = prefix / "bin/redis-cli"
    if not program.exists():
        shutil.rmtree(prefix, ignore_errors=True)
        create = ["micromamba", "create", "--quiet", "--yes", "--prefix", str(prefix)]
        channel = ["--override-channels", "--channel", "conda-forge"]
        subprocess.run([*create, *channel, "redis-server=8.8"], check=True)
    return program


def commands(page: str) -> Iterator[tuple[str, str | None]]:
    """Yields each command, with its output if the page shows it."""
    for language, code in re.findall(r"^```(sh|console)\n(.*?)^```", page, re.M | re.S):
        if language == "console":
            yield from re.findall(r"^\$ (.*)\n((?:[^$].*\n)*)", code, re.M)
        else:
            lines = code.replace("cargo run --release --", "ringwood").splitlines()
            yield from ((line, None) for line in lines if line and not line.startswith(SKIPPED))


def run(line: str, output: str | None, servers: ExitStack, *, on_terminal: bool) -> None:
    command = line.partition(" #")[0].strip()
    if ready := next((text for name, text in SERVERS.items() if command.startswith(name)), None):
        start(command, ready, servers)
    elif variable := re.fullmatch(r"export (\w+)=(\S+)", command):
        os.environ[variable[1]] = variable[2]
    elif on_terminal:
        shown = (output or "").splitlines()
        printed = run_on_terminal(line).splitlines()
        # On a slow machine, notices about waiting or retrying can precede the result.
        assert shown and printed[-len(shown) :] == shown, f"`{line}` printed {printed}, not {shown}"
    else:
        if command.startswith("ringwood bench") and "QEMU_LD_PREFIX" in os.environ:
            # An emulator needs many minutes to load that many records.
            line = re.sub(r"--records \d+", "--records 500", command)
        result = subprocess.run(line, shell=True, capture_output=True, text=True, timeout=TIMEOUT)
        failure = re.search(r"fails with (\w+) and exit code (\d)", line)
        assert result.returncode == (int(failure[2]) if failure else 0), result
        assert not failure or failure[1] in result.stderr, result
        assert output is None or result.stdout.strip() == output.strip(), result


def run_on_terminal(line: str) -> str:
    """Returns a command's output without colours. It must fit into the terminal's buffer."""
    reader, terminal = os.openpty()
    result = subprocess.run(
        line,
        shell=True,
        stdin=subprocess.DEVNULL,
        stdout=terminal,
        stderr=terminal,
        timeout=TIMEOUT,
    )
    os.close(terminal)
    output = b""
    # Linux reports the end of a terminal's output as an error.
    with suppress(OSError):
        while chunk := os.read(reader, 4096):
            output += chunk
    os.close(reader)
    assert result.returncode == 0, (result, output)
    return re.sub(r"\x1b\[[0-9;]*[A-Za-z]", "", output.decode())


def start(command: str, ready: str, servers: ExitStack) -> None:
    """Starts a server that runs until the end of the page."""
    log = Path(f"{command}.log")
    with log.open("w") as file:
        server = subprocess.Popen(command.split(), stdout=file, stderr=file)
    servers.callback(server.wait, TIMEOUT)
    servers.callback(server.terminate)
    deadline = time.monotonic() + TIMEOUT
    while ready not in log.read_text():
        assert server.poll() is None and time.monotonic() < deadline, log.read_text()
        time.sleep(0.1)


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve(), sys.argv[2:])
