"""Generates a Python client from the OpenAPI document of a node.

Usage: generate.py BINARY PACKAGE-FOLDER
"""

import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import httpx

from launcher import node

CONFIG = """
# The default hooks only format the generated code.
post_hooks: []
# The generator does not support the stream of a watch. Each line of it is JSON.
content_type_overrides:
  application/x-ndjson: application/json
"""


def generate(binary: Path, package: Path) -> None:
    with node(binary) as server:
        response = httpx.get(f"{server.url}/openapi.json", trust_env=False).raise_for_status()
    shutil.rmtree(package, ignore_errors=True)
    package.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "openapi.json").write_bytes(response.content)
        Path(folder, "config.yaml").write_text(CONFIG)
        # A warning means that the generator left out an operation or a schema.
        command = ["openapi-python-client", "generate", "--fail-on-warning", "--meta", "none"]
        command += ["--path", "openapi.json", "--config", "config.yaml"]
        subprocess.run([*command, "--output-path", package.resolve()], cwd=folder, check=True)


if __name__ == "__main__":
    generate(Path(sys.argv[1]), Path(sys.argv[2]))
