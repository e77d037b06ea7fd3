"""Runs the programs that the checks need, and reads their files."""

import os
import subprocess
from pathlib import Path
from typing import Any

from ruamel.yaml import YAML

from launcher import PATIENCE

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


def documents(text: str) -> list[dict[str, Any]]:
    """Parses a stream of YAML documents."""
    return [document for document in YAML(typ="safe").load_all(text) if document]
