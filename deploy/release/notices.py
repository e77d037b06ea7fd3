"""Prints the licences of the third-party code in the binary.

The texts come from the crates themselves, including those of the C libraries that they contain.
A crate without a usable text is an error. `deny.toml` decides which licences are acceptable.

Usage: notices.py TARGET-TRIPLE
"""

import html
import json
import re
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any

LICENCE_FILE = re.compile(r"(licen[cs]e|copying|copyright|notice)", re.IGNORECASE)
UNLINKED_FOLDERS = {"contrib", "examples", "programs", "tests"}
RULE = "=" * 100


def main(triple: str) -> None:
    toolchain = Path(output("rustc", "--print", "sysroot").strip()) / "share/doc/rust"
    owners = defaultdict(list)
    for owner, text in notices(triple, toolchain):
        owners[text.strip()].append(owner)
    print("Ringwood contains the following third-party software.")
    print("Zstandard offers a choice of two licences. Ringwood uses it under the BSD licence.")
    for text, names in owners.items():
        print("", RULE, *dict.fromkeys(names), RULE, "", text, sep="\n")


def notices(triple: str, toolchain: Path) -> Iterator[tuple[str, str]]:
    """Yields the name of each component with each of its licence texts."""
    selection = "--package=ringwood", f"--target={triple}", "--edges=normal,no-proc-macro"
    tree = output("cargo", "tree", "--locked", "--prefix=none", *selection)
    linked = set(re.findall(r"^(\S+) v(\S+)", tree, re.MULTILINE))
    metadata = output(
        "cargo", "metadata", "--locked", "--format-version=1", f"--filter-platform={triple}"
    )
    for crate in json.loads(metadata)["packages"]:
        folder = Path(crate["manifest_path"]).parent
        if crate["name"] == "lua-src":
            # This build dependency supplies linked code. Lua's licence ends its header file.
            [header] = folder.glob("lua-5.1*/lua.h")
            yield "Lua 5.1 (MIT)", re.findall(r"/\*{10}.*?\*/", header.read_text(), re.DOTALL)[-1]
        elif crate["source"] and (crate["name"], crate["version"]) in linked:
            for text in licence_files(folder) or [standard_text(crate, toolchain)]:
                yield "{name} {version} ({license})".format_map(crate), text
    page = (toolchain / "COPYRIGHT-library.html").read_text()
    text = html.unescape(re.sub(r"<[^>]*>", "", page))
    yield "The Rust standard library", re.sub(r"\n\s*\n", "\n\n", text)


def licence_files(folder: Path) -> list[str]:
    return [
        path.read_text(errors="replace")
        for path in sorted(folder.rglob("*"))
        if LICENCE_FILE.match(path.name)
        and path.is_file()
        and UNLINKED_FOLDERS.isdisjoint(path.relative_to(folder).parts)
    ]


def standard_text(crate: dict[str, Any], toolchain: Path) -> str:
    """Returns the text of a licence that a crate names in its manifest but does not include."""
    authors = ", ".join(crate["authors"]) or f"the authors of {crate['name']}"
    for name in re.split(" OR |/", crate["license"] or ""):
        path = toolchain / f"licenses/{name}.txt"
        if path.exists():
            return path.read_text().replace("<year> <copyright holders>", authors)
    sys.exit(f"error: there is no licence text for the crate {crate['name']}")


def output(*command: str) -> str:
    return subprocess.check_output(command, text=True)


if __name__ == "__main__":
    main(sys.argv[1])
