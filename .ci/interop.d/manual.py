"""Runs the examples in the manual's quick starts for Redis and gRPC clients.

The examples run as they are written, except that they use the ports of a node that this script
starts. The current directory must hold the folder `node`, with ioredis installed.

Usage: manual.py BINARY
"""

import re
import subprocess
import sys
import tempfile
from pathlib import Path

from launcher import PATIENCE, Node, node

ROOT = Path(__file__).resolve().parents[2]
# The languages for which each page must have an example.
PAGES = {"redis.md": {"sh", "python", "js"}, "grpc.md": {"sh", "python"}}
INTERPRETERS = {
    "sh": ["bash", "-euo", "pipefail", "-c"],
    "python": ["python", "-c"],
    "js": ["node", "--input-type=module", "--eval"],
}
# redis-cli and curl print an error reply, but exit with 0.
ERROR_REPLY = re.compile(r'^(ERR|WRONGTYPE) |"outcome": ?"not_applied"|_NOT_FOUND', re.MULTILINE)


def main(binary: Path) -> None:
    for page, languages in PAGES.items():
        examples = quick_start(ROOT / "docs/clients" / page)
        assert {language for language, _ in examples} == languages, f"{page} lacks an example"
        with (
            node(binary, redis_port=0) as server,
            # Below `node`, so that JavaScript finds its packages.
            tempfile.TemporaryDirectory(dir="node") as folder,
        ):
            Path(folder, "crates").symlink_to(ROOT / "crates")
            for language, code in examples:
                run(language, with_ports(code, server), folder)
        print(f"{page}: {len(examples)} examples ran")


def quick_start(page: Path) -> list[tuple[str, str]]:
    """Returns the language and the code of each example in the section "Quick start"."""
    section = page.read_text().partition("\n## Quick start\n")[2].partition("\n## ")[0]
    blocks = re.findall(r"^```(\w*)\n(.*?)^```", section, re.MULTILINE | re.DOTALL)
    return [(language, code) for language, code in blocks if language in INTERPRETERS]


def with_ports(code: str, server: Node) -> str:
    ports = {"7400": server.http_port, "6379": server.redis_port}
    return re.sub(r"\b(7400|6379)\b", lambda default: str(ports[default[0]]), code)


def run(language: str, code: str, folder: str) -> None:
    command = [*INTERPRETERS[language], code]
    result = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=PATIENCE)
    failed = result.returncode != 0 or ERROR_REPLY.search(result.stdout)
    assert not failed, f"this example failed:\n{code}\n{result.stdout}{result.stderr}"


if __name__ == "__main__":
    main(Path(sys.argv[1]))
