"""Runs the tests, examples and scenarios of the installed clients. `.ci/clients` starts it."""

import secrets
import subprocess
import sys
from pathlib import Path

import faults
from cluster import PATIENCE, cluster
from launcher import environment, node

ROOT = Path(__file__).resolve().parents[2]
PYTHON = ROOT / "clients/python"
EXAMPLES = {
    "sessions": ["session/ada ended", "session/ada home", "session/ada home,shop"],
    "cart": ["2 siblings", "bread milk tea"],
    "election": ["a led", "b led", "c led"],
}
APPLICATION_LINES_MAX = 15


def run(work: Path, *command: str | Path, **variables: str) -> list[str]:
    result = subprocess.run(
        command,
        cwd=work,
        env=environment() | variables,
        capture_output=True,
        text=True,
        timeout=3 * PATIENCE,
    )
    assert result.returncode == 0, f"{command}\n{result.stdout}{result.stderr}"
    return result.stdout.splitlines()


def tests(binary: Path, work: Path) -> None:
    """Runs the tests against a node with TLS and a token."""
    token = secrets.token_hex(32)
    (work / "token").touch(0o600)
    (work / "token").write_text(token)
    run(work, binary, "cert", "create", "n1", "--client=app")
    run(work, binary, "cert", "create", "--client=app", "--dir=certs/foreign")
    tls = "--tls-cert", work / "certs/n1/tls.crt", "--tls-key", work / "certs/n1/tls.key"
    ca, admin = f"{work}/certs/ca.crt", f"--token-file={work}/token"
    with node(binary, *tls, "--tls-client-ca", ca, admin, patience=PATIENCE) as server:
        rights = "--certificate=app", "--role=writer", "--namespace=default", "--prefix=certified"
        target = "--url", server.url, "--ca-cert", ca, admin
        run(work, binary, "token", "create", "app", *rights, *target)
        access = {"TEST_URL": server.url, "TEST_TOKEN": token, "TEST_CA": ca}
        pytest = "pytest", "--quiet", "--tb=short", "-p", "no:cacheprovider", PYTHON / "tests"
        print("Python:", run(work, *pytest, f"--ringwood-binary={binary}", **access)[-1])
        report = run(
            work, "node", "--test", "--test-reporter=tap", *work.glob("test/*.test.mjs"), **access
        )
        print("Node.js:", *(line[2:] for line in report if line.startswith("# pass")))


def examples(url: str, work: Path) -> None:
    for name, expected in EXAMPLES.items():
        commands: list[tuple[str | Path, Path]] = [
            (sys.executable, PYTHON / f"examples/{name}.py"),
            ("node", work / f"examples/{name}.mjs"),
        ]
        if name == "sessions":
            commands.append((work / "from-git/bin/python", commands[0][1]))
            for _, script in commands:
                assert len(script.read_text().splitlines()) <= APPLICATION_LINES_MAX, script
        for command in commands:
            output = run(work, *command, url)
            assert sorted(output) == expected, f"{command}: {output}"


def main(binary: Path, work: Path) -> None:
    tests(binary, work)
    with cluster(binary) as running:
        examples(running.nodes[0].url, work)
        for fault, times in faults.run(running, work).items():
            steps = ", ".join(f"{sdk} {seconds:.1f} s" for sdk, seconds in times.items())
            print(f"Longest step with a {fault} leader: {steps}")


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
