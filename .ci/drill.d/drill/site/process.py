"""The child processes of the drill."""

from collections.abc import Sequence
from pathlib import Path

import launcher


class Process(launcher.Process):
    """A process with a log, in a process group of its own, because workers have children.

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
        super().__init__(command, log, variables, is_piped=is_piped, process_group=0)
