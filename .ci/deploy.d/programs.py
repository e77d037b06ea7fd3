"""Runs the programs that the checks need, and reads their files."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from ruamel.yaml import YAML

from nodes import PATIENCE

ROOT = Path(__file__).resolve().parents[2]
DEPLOY = ROOT / "deploy"

# The user's own settings must not redirect a check, for example to a real cluster.
for variable in list(os.environ):
    if variable.startswith(("RINGWOOD_", "COMPOSE_", "HELM_", "KUBE")):
        del os.environ[variable]


def attempt(*command: str | Path, cwd: Path | None = None) -> subprocess.CompletedProcess[str]:
    """Runs a command that may fail."""
    return subprocess.run(command, cwd=cwd, capture_output=True, text=True, timeout=5 * PATIENCE)


def run(*command: str | Path, cwd: Path | None = None) -> str:
    """Runs a command that must succeed, and returns its standard output."""
    result = attempt(*command, cwd=cwd)
    assert result.returncode == 0, f"{result.args} failed:\n{result.stdout}{result.stderr}"
    return result.stdout


def expect_failure(message: str, *command: str | Path) -> None:
    result = attempt(*command)
    assert result.returncode != 0 and message in result.stderr, f"expected {message!r}: {result}"


@contextmanager
def server(log: Path, *command: str | Path, **options: Any) -> Iterator[subprocess.Popen[bytes]]:  # noqa: ANN401
    """Runs a server in the background. If the block fails, prints the end of the server's log."""
    with log.open("w") as output:
        process = subprocess.Popen(command, stdout=output, stderr=output, **options)
    try:
        yield process
    except BaseException:
        print(f"--- {log.name}", *log.read_text().splitlines()[-15:], sep="\n")
        raise
    finally:
        process.kill()
        process.wait()


def documents(text: str) -> list[dict[str, Any]]:
    """Parses a stream of YAML documents."""
    return [document for document in YAML(typ="safe").load_all(text) if document]
