"""Runs the commands of the manual's path to a secured cluster, behind recording relays.

The commands run as they are written, with one change: the ports are replaced by free ones. Each
node listens on a hidden port, and clients and peers reach it through a relay. For that, the node
also gets `--peer-advertise`.
"""

import re
import shlex
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from launcher import HOST, NODES, PATIENCE, Process, environment, free_ports
from secure_relay import Relay

PAGE = Path(__file__).resolve().parents[2] / "docs/deployment/security.md"
SECTION = "\n## A secured cluster in ten commands\n"
COMMANDS_MAX = 10
# The manual's ports, without their last digit, which is the number of the node.
STEMS = {"http": "740", "peer": "741", "redis": "742"}
SECURITY_FLAGS = re.compile(r" --((peer-)?tls-\w+|(encryption|backup)-key-file) \S+")
# After a failure, the nodes would keep the shell's output open.
PROLOGUE = "trap 'kill $(jobs -p)' ERR\n"
# The shell prints this line when the commands have run, and stops the nodes when stdin closes.
DONE = "the commands have run"
EPILOGUE = f"""
echo {DONE}
cat
nodes=$(jobs -p)
kill $nodes
for node in $nodes; do wait $node; done
"""


@dataclass
class Cluster:
    """A running cluster, and the means to reach it."""

    folder: Path
    is_secured: bool
    shell: Process
    variables: dict[str, str]
    stems: dict[str, int]
    relays: dict[str, list[Relay]]

    def port(self, kind: str, node: int) -> int:
        """Returns the port of the relay in front of a node. Nodes count from 1."""
        return self.stems[kind] * 10 + node

    def run(self, *command: str) -> subprocess.CompletedProcess[str]:
        """Runs a client in the cluster's folder."""
        return subprocess.run(
            command,
            cwd=self.folder,
            env=self.variables,
            capture_output=True,
            text=True,
            timeout=PATIENCE,
        )

    def stop(self) -> None:
        self.shell.communicate(timeout=PATIENCE)
        assert self.shell.returncode == 0, "a node did not stop cleanly"


@contextmanager
def manual_cluster(binary: Path, *, is_secured: bool) -> Iterator[Cluster]:
    """Yields the manual's cluster. Unless `is_secured`, it has neither TLS nor encryption."""
    script = manual_script()
    if not is_secured:
        script = SECURITY_FLAGS.sub("", script).replace("https://", "http://")
    public = {kind: free_stem() for kind in STEMS}
    hidden = {kind: free_stem() for kind in STEMS}
    with tempfile.TemporaryDirectory() as temporary, ExitStack() as running:
        folder = Path(temporary, "cluster")
        folder.mkdir()
        Path(temporary, "ringwood").symlink_to(binary)
        variables = environment()
        variables["PATH"] = f"{temporary}:{variables['PATH']}"
        relays = {kind: start_relays(public[kind], hidden[kind], running) for kind in STEMS}
        script = with_ports(script, public, hidden)
        shell = running.enter_context(run_script(script, folder, variables))
        yield Cluster(folder, is_secured, shell, variables, public, relays)


def manual_script() -> str:
    """Returns the commands of the section, after checking the length of the path."""
    section = PAGE.read_text().partition(SECTION)[2].partition("\n## ")[0]
    path, first_use = re.findall(r"^```sh\n(.*?)^```", section, re.MULTILINE | re.DOTALL)
    commands, repeats = 0, 1
    for line in path.replace("\\\n", "").splitlines():
        if line.startswith("for "):
            repeats = len(line.partition(" in ")[2].partition(";")[0].split())
        elif line == "done":
            repeats = 1
        else:
            words = shlex.shlex(line, punctuation_chars=True)
            commands += repeats * (1 + sum(word in {";", "&&", "||", "|"} for word in words))
    assert commands <= COMMANDS_MAX, f"the path has {commands} commands"
    return f"{path}{first_use}"


def free_stem() -> int:
    """Returns a number that gives an unused port for each node when its number is appended."""
    return free_ports(NODES + 1).start // 10


def start_relays(public: int, hidden: int, running: ExitStack) -> list[Relay]:
    relays = [Relay(public * 10 + n + 1, hidden * 10 + n + 1) for n in range(NODES)]
    for relay in relays:
        running.callback(relay.close)
    return relays


def with_ports(script: str, public: dict[str, int], hidden: dict[str, int]) -> str:
    script = re.sub(r"--peer-listen (\S+)", r"\g<0> --peer-advertise \1", script)
    for kind, stem in STEMS.items():
        script = script.replace(f"listen {HOST}:{stem}", f"listen {HOST}:{hidden[kind]}")
        script = script.replace(f":{stem}", f":{public[kind]}")
    return script


@contextmanager
def run_script(script: str, folder: Path, variables: dict[str, str]) -> Iterator[Process]:
    """Runs the script in a shell that stays open, and ends the shell's process group afterwards."""
    with Process(
        ["bash", "-euo", "pipefail", "-c", PROLOGUE + script + EPILOGUE],
        variables=variables,
        is_piped=True,
        cwd=folder,
        stderr=subprocess.STDOUT,
        process_group=0,
    ) as shell:
        try:
            output = ""
            while (line := shell.read_line()) != f"{DONE}\n":
                assert line, f"the manual's commands failed:\n{output}"
                output += line
            yield shell
        except BaseException:
            for log in sorted(folder.glob("*.log")):
                print(f"--- {log.name}\n{log.read_text()}")
            raise
