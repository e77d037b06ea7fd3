"""Runs the guides and the examples of all SDKs as they are written, on the node at localhost:7400.

`.ci/clients` starts this after the tour and the quick start, so the node has a new user's data.

Usage: guides.py BINARY WORK-FOLDER RUST-EXAMPLE
"""

import re
import sys
from pathlib import Path

from check import ROOT, examples, run

INTERPRETERS = [
    ("python", "python", (sys.executable, "-W", "error::RuntimeWarning", "-c")),
    ("node", "js", ("node", "--input-type=module", "--eval")),
]


def main(binary: Path, work: Path, rust_example: Path) -> None:
    recipes = (ROOT / "docs/clients/recipes.md").read_text()
    for line in re.findall(r"^ringwood (namespace create [^#\n]*)", recipes, re.M):
        run(work, binary, *line.split())
    for name, language, command in INTERPRETERS:
        for page in (f"docs/clients/{name}.md", f"clients/{name}/README.md"):
            assert run(work, *command, program(ROOT / page, language)), page
    examples("localhost:7400", work)
    if rust_example.exists():
        assert run(work, rust_example)
    else:
        print(f"=== example of the Rust client: SKIPPED, {rust_example} is not built")
    print("The guides and the examples ran after the quick start")


def program(page: Path, language: str) -> str:
    """Joins the code blocks of a page into one program."""
    return "".join(re.findall(rf"^```{language}\n(.*?)^```", page.read_text(), re.M | re.S))


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
