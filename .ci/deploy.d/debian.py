"""Checks the Debian package. With --install, also installs it here and runs the quick start.

systemd does not run the service. This script starts the unit's command as the unit's user, and
receives its notifications.

Usage: debian.py PACKAGE [--install]
"""

import os
import re
import shutil
import signal
import socket
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from launcher import PATIENCE, Process, server
from programs import ROOT, attempt, run

UNIT = Path("usr/lib/systemd/system/ringwood.service")
CONFIG = Path("etc/ringwood/ringwood.toml")
DATA = Path("/var/lib/ringwood")
# The directories that a purge keeps.
KEPT = [Path("/etc/ringwood"), DATA, Path("/var/log/ringwood")]
# Indexing the manual pages is slow, so the triggers run only once, at the end.
DPKG = ("dpkg", "--no-triggers")
# The highest exposure that `systemd-analyze security` may report, out of 100.
EXPOSURE_MAX = 20


def main(package: Path, install: bool, folder: Path) -> None:
    files = folder / "files"
    run("dpkg-deb", "--extract", package, files)
    check_contents(files)
    check_example_settings(files, folder / "etc")
    if not install:
        print("Debian package: ok; SKIPPED its installation, which needs --install")
        return
    if found := traces(files):
        sys.exit(f"Ringwood is on this machine already ({found[0]}); run without --install")
    try:
        check_installation(package, folder)
        assert traces(files), "a second run must refuse this installation"
    finally:
        attempt(*DPKG, "--purge", "ringwood")
        attempt("dpkg", "--triggers-only", "--pending")
        for directory in KEPT:
            shutil.rmtree(directory, ignore_errors=True)
        attempt("userdel", "ringwood")
        attempt("groupdel", "ringwood")
    assert not traces(files), "the check must leave nothing behind"
    print("Debian package: installed, ran the quick start, and purged")


def check_contents(files: Path) -> None:
    share = files / "usr/share"
    run("bash", "-n", share / "bash-completion/completions/ringwood")
    for name in "ringwood", "ringwood-serve", "ringwood-cluster-leave":
        page = attempt("man", "--warnings", "--local-file", share / f"man/man1/{name}.1.gz")
        assert "SYNOPSIS" in page.stdout and not page.stderr, f"{name}: {page.stderr}"
    limit = f"--threshold={EXPOSURE_MAX}"
    run("systemd-analyze", "security", "--offline=true", limit, files / UNIT)


def check_example_settings(files: Path, etc: Path) -> None:
    """Checks that the configuration file is valid with all its examples switched on."""
    binary = files / "usr/bin/ringwood"
    run(binary, "cert", "create", "--dir", etc, "tls=n1.db.example")
    for key in "encryption.key", "backup.key":
        run(binary, "encryption", "create-key", etc / key)
    (etc / "tokens").write_text("0123456789abcdef\n")
    text = re.sub(r"^#(?=\w)", "", (files / CONFIG).read_text(), flags=re.MULTILINE)
    (etc / "ringwood.toml").write_text(text.replace("/etc/ringwood", str(etc)))
    run(binary, "config", "show", "--config", etc / "ringwood.toml")


def traces(files: Path) -> list[str]:
    """Lists the signs of an installation on this machine."""
    paths = [Path("/", file.relative_to(files)) for file in files.rglob("*") if file.is_file()]
    paths += [*KEPT, Path("/etc/systemd/system/ringwood.service")]
    found = [str(path) for path in paths if os.path.lexists(path)]
    for query in ("dpkg", "--status"), ("getent", "passwd"), ("getent", "group"):
        if attempt(*query, "ringwood").returncode == 0:
            found.append(f"`{' '.join(query)} ringwood`")
    return found


def check_installation(package: Path, folder: Path) -> None:
    os.environ["PATH"] = "/usr/bin:/bin:/usr/sbin:/sbin"
    run("ip", "link", "set", "lo", "up")
    run(*DPKG, "--install", package)
    assert not run("dpkg", "--verify", "ringwood")
    assert not any(DATA.iterdir()), "the installation must not start a node"
    verified = attempt("systemd-analyze", "verify", "/" / UNIT)
    assert verified.returncode == 0 and "ringwood" not in verified.stderr, verified.stderr

    with server(folder / "dev.log", "ringwood", "dev", cwd=folder):
        run("ringwood", "health", f"--wait={PATIENCE}s")
        run_quick_start(folder)
    with service(folder):
        run_quick_start(folder)

    # The node was killed. An upgrade keeps an edited configuration, and a purge keeps the data.
    edited = ("/" / CONFIG).read_text() + "# edited\n"
    ("/" / CONFIG).write_text(edited)
    run(*DPKG, "--install", package)
    assert ("/" / CONFIG).read_text() == edited
    key = KEPT[0] / "encryption.key"
    key.touch()
    assert "was kept" in run(*DPKG, "--purge", "ringwood")
    assert key.exists() and not shutil.which("ringwood")
    run(*DPKG, "--install", package)
    with service(folder) as node:
        assert run("ringwood", "get", "greeting").strip() == "hello"
        node.send_signal(signal.SIGTERM)
        assert node.wait(PATIENCE) == 0


@contextmanager
def service(folder: Path) -> Iterator[Process]:
    """Runs the unit's command, and waits for its readiness notification."""
    unit = dict(re.findall(r"^(\w+)=(.*)", ("/" / UNIT).read_text(), re.MULTILINE))
    with (
        tempfile.TemporaryDirectory() as sockets,
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notify,
    ):
        path = f"{sockets}/notify"
        notify.bind(path)
        notify.settimeout(PATIENCE)
        for name in sockets, path:
            shutil.chown(name, unit["User"])
        with server(
            folder / "service.log",
            *unit["ExecStart"].split(),
            user=unit["User"],
            group=unit["Group"],
            extra_groups=[],
            cwd="/",
            env={"NOTIFY_SOCKET": path},
        ) as node:
            while b"READY=1" not in notify.recv(1024):
                pass
            yield node


def run_quick_start(folder: Path) -> None:
    """Runs the client commands of the section "One node", and compares their results."""
    page = (ROOT / "docs/quick-start.md").read_text()
    section = page.partition("\n## One node\n")[2].partition("\n## ")[0]
    (folder / "photo.jpg").write_bytes(os.urandom(1000))
    steps: list[tuple[str, str | None]] = []
    for language, code in re.findall(r"^```(\w+)\n(.*?)^```", section, re.MULTILINE | re.DOTALL):
        if language == "console":
            steps += re.findall(r"^\$ (.*)\n((?:[^$].*\n)*)", code, re.MULTILINE)
        else:
            steps += [(line, None) for line in code.splitlines() if line != "ringwood dev"]
    assert len(steps) > 10, "the quick start has changed its form"
    for command, output in steps:
        result = attempt("env", "no_proxy=*", "sh", "-c", command, cwd=folder)
        failure = re.search(r"fails with (\w+) and exit code (\d)", command)
        assert result.returncode == (int(failure[2]) if failure else 0), result
        assert output is None or result.stdout.strip() == output.strip(), result
    assert (folder / "copy.jpg").read_bytes() == (folder / "photo.jpg").read_bytes()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        main(Path(sys.argv[1]), sys.argv[2:] == ["--install"], Path(temporary))
