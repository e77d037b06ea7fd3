"""Runs each check of an import with its own node, directory and processes."""

import json
import signal
import sys
import tempfile
import time
import traceback
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from launcher import PATIENCE, Json, Process, free_ports, node, wait_until


class Site:
    """An empty node. Everything that a check starts here ends with the check."""

    def __init__(self, binary: Path, stack: ExitStack, listen_flag: str) -> None:
        self.binary = binary
        self.stack = stack
        self.directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.ports = iter(free_ports(20))
        # The port on which the node speaks the source's protocol.
        self.port = next(self.ports)
        self.flags = listen_flag, f"127.0.0.1:{self.port}"
        self.node = stack.enter_context(node(binary, *self.flags, http_port=next(self.ports)))
        self.processes: list[Process] = []

    def start(self, *command: str | Path) -> Process:
        log = self.directory / f"{Path(command[0]).name}-{len(self.processes)}.log"
        process = Process(command, log, {"ETCDCTL_API": "3"}, cwd=self.directory)
        self.processes.append(self.stack.enter_context(process))
        return process

    def ringwood(self, *args: str | Path) -> Process:
        return self.start(self.binary, "--url", self.node.url, "--output", "json", *args)

    def self_signed(self, name: str, *options: str) -> tuple[str, str]:
        """Returns the files of a certificate and its key, with OpenSSL's default extensions."""
        cert, key = (str(self.directory / f"{name}.{suffix}") for suffix in ("crt", "key"))
        request = f"req -x509 -nodes -newkey rsa:2048 -subj /CN={name}".split()
        ends(self.start("openssl", *request, "-out", cert, "-keyout", key, *options))
        return cert, key


def ends(process: Process, code: int = 0, text: str = "") -> str:
    """Waits until `process` exits with `code`, and returns its output, which must have `text`."""
    assert process.wait(PATIENCE) == code and text in process.output(), process.describe_exit()
    return process.output()


def interrupt(process: Process) -> Process:
    process.send_signal(signal.SIGINT)
    return process


def records(process: Process, field: str) -> list[Json]:
    """Returns the whole lines of JSON that `process` has printed with `field`."""
    lines = [json.loads(line) for line in process.output().split("\n")[:-1] if line[:1] == "{"]
    return [line for line in lines if field in line]


def await_equal(process: Process, is_equal: bool = True) -> Json:
    def latest() -> Json | None:
        assert process.poll() is None, process.describe_exit()
        lines = records(process, "equal")
        return lines[-1] if lines and lines[-1]["equal"] == is_equal else None

    return wait_until(f"the import reports equal={is_equal}", latest)


def main(checks: list[Callable[[Site], None]], listen_flag: str) -> None:
    """Runs the checks that the command line names after the binary, or else all."""
    binary, *names = sys.argv[1:]
    # Under `nohup`, the imports would ignore SIGHUP too. A child does not inherit a handler.
    if signal.getsignal(signal.SIGHUP) == signal.SIG_IGN:
        signal.signal(signal.SIGHUP, lambda _number, _frame: None)
    by_name = {check.__name__: check for check in checks}
    has_failed = False
    for name in names or by_name:
        began = time.monotonic()
        with ExitStack() as stack:
            site = Site(Path(binary).resolve(), stack, listen_flag)
            try:
                by_name[name](site)
                print(f"ok {name} ({time.monotonic() - began:.1f} s)", flush=True)
            except Exception:
                has_failed = True
                print(f"FAILED {name}", traceback.format_exc(), sep="\n")
                for one in site.processes:
                    print(f"--- {one.name}", *one.output().splitlines()[-4:], sep="\n", flush=True)
    sys.exit(has_failed)
