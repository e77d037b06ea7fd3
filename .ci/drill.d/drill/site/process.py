"""Child processes whose output goes to a log file."""

import os
import signal
import subprocess
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path


class Process(subprocess.Popen[str]):
    """A process in a process group of its own. Leaving its `with` block kills the group.

    It stays in the caller's session. Linux may share the CPU equally among sessions, and a build
    with a low priority would then compete with the process as an equal.
    """

    def __init__(
        self,
        command: Sequence[str | Path],
        log: Path,
        variables: dict[str, str] | None = None,
        *,
        is_piped: bool = False,
    ) -> None:
        self.log = log
        with log.open("a") as file:
            self._log_start = file.tell()
            super().__init__(
                command,
                stdin=subprocess.PIPE if is_piped else subprocess.DEVNULL,
                stdout=subprocess.PIPE if is_piped else file,
                stderr=file,
                env=os.environ | (variables or {}),
                text=True,
                process_group=0,
            )

    def write_line(self, line: object) -> None:
        print(line, file=self.stdin, flush=True)

    def read_line(self) -> str:
        """Returns the next line of a piped process with its line end, or "" after the last."""
        assert self.stdout is not None
        return self.stdout.readline()

    def output(self) -> str:
        """Returns the part of the log that this process has written."""
        return self.log.read_bytes()[self._log_start :].decode(errors="replace")

    def describe_exit(self) -> str:
        last = self.output().strip().rpartition("\n")[2]
        return f"{self.log.stem} has exited with {self.returncode}; its log ends with: {last}"

    def __exit__(self, *_: object) -> None:
        with suppress(ProcessLookupError):
            os.killpg(self.pid, signal.SIGKILL)
        self.wait()
