"""Runs the cluster of the Compose file, without TLS and with it. Prometheus scrapes the latter.

Usage: compose.py BINARY
"""

import json
import os
import shutil
import sys
import tempfile
from pathlib import Path
from typing import Any

from containers import Container, Runtime, Spec, wait_for_cluster
from launcher import PATIENCE
from monitoring import REDIS_PORT, check_monitoring
from programs import DEPLOY, expect_failure, run


def main(binary: Path, folder: Path) -> None:
    # `create-secrets` finds the binary on the PATH.
    (folder / "ringwood").symlink_to(binary)
    os.environ["PATH"] = f"{folder}:{os.environ['PATH']}"
    runtime = Runtime(binary, folder)

    nodes = create(runtime, folder / "plain")
    with runtime.running(nodes[0]):
        assert nodes[0].passes_health_check("--live", f"--wait={PATIENCE}s")
        assert not nodes[0].passes_health_check(), "a node without its peers must not be healthy"
        with runtime.running(*nodes[1:]):
            use(nodes)
            import_large_value(nodes[0])
            nodes[0].stop()
    print("Compose without TLS: ok")

    project = folder / "tls"
    nodes = create(runtime, project, "--tls")
    add_optional_features(nodes, binary, project)
    with runtime.running(*nodes):
        use(nodes)
        print("Compose with TLS: ok")
        check_monitoring(nodes, project / "secrets/certs/ca.crt", folder / "prometheus")


def create(runtime: Runtime, project: Path, *flags: str) -> list[Container]:
    """Follows the manual in a copy of the Compose files, and creates their containers."""
    shutil.copytree(DEPLOY / "compose", project, ignore=shutil.ignore_patterns("secrets", ".env"))
    expect_failure("create-secrets", "docker-compose", "--file", project / "compose.yaml", "config")
    run(project / "create-secrets", *flags)
    before = secrets(project)
    run(project / "create-secrets")
    assert secrets(project) == before, "a second run must change nothing"
    config = json.loads(run("docker-compose", "config", "--format=json", cwd=project))
    specs = [spec(project, config, name) for name in config["services"]]
    return [runtime.create(one) for one in specs]


def secrets(project: Path) -> dict[Path, bytes]:
    files = [project / ".env", *(project / "secrets").rglob("*")]
    return {file: file.read_bytes() for file in files if file.is_file()}


def spec(project: Path, config: dict[str, Any], name: str) -> Spec:
    service = config["services"][name]
    files = config["secrets"]
    read_only = {one["target"]: Path(files[one["source"]]["file"]) for one in service["secrets"]}
    volumes = {}
    for volume in service["volumes"]:
        if volume["type"] == "volume":
            volumes[volume["target"]] = project / volume["source"]
            (project / volume["source"]).mkdir()
        else:
            read_only[volume["target"]] = Path(volume["source"])
    # The sandbox maps the image's user to the owner of these files, and a real runtime does not.
    for source in read_only.values():
        for path in source, *source.rglob("*"):
            status = path.stat()
            assert [str(status.st_gid)] == service["group_add"], f"{path} has another group"
            assert status.st_mode & 0o044 == 0o040, f"only the group may read {path}"
    environment = service["environment"]
    return Spec(service["hostname"], name, service["command"], environment, volumes, read_only)


def add_optional_features(nodes: list[Container], binary: Path, project: Path) -> None:
    """Adds encryption, an audit log, Redis, etcd and backups, so that all metrics exist."""
    key, backups = project / "encryption.key", project / "backups"
    run(binary, "encryption", "create-key", key)
    backups.mkdir()
    for node in nodes:
        node.spec.volumes["/backups"] = backups
        node.spec.read_only["/run/secrets/key"] = key
        node.spec.environment["RINGWOOD_ENCRYPTION_KEY_FILE"] = "/run/secrets/key"
        node.spec.environment["RINGWOOD_BACKUP_KEY_FILE"] = "/run/secrets/key"
        node.spec.environment["RINGWOOD_AUDIT_LOG"] = "/var/lib/ringwood/audit.log"
        node.spec.environment["RINGWOOD_RESP_LISTEN"] = f"{node.address}:{REDIS_PORT}"
        node.spec.environment["RINGWOOD_ETCD_LISTEN"] = f"{node.address}:2379"


def use(nodes: list[Container]) -> None:
    wait_for_cluster(nodes)
    nodes[0].ringwood("put", "greeting", "hello", "--consistency=all")
    # Another container on the network addresses a node by its service name.
    scheme = "https" if "RINGWOOD_TLS_CERT" in nodes[0].spec.environment else "http"
    assert nodes[1].ringwood("get", "greeting", f"--url={scheme}://n3:7400").strip() == "hello"


def import_large_value(node: Container) -> None:
    """Imports a value that passes through a temporary file, although the root is read-only."""
    volume, size = "/var/lib/ringwood", 20 << 20
    (node.spec.volumes[volume] / "value").write_bytes(b"x" * size)
    node.ringwood("put", "large", f"--file={volume}/value")
    node.ringwood("export", "ndjson", f"{volume}/export")
    node.ringwood("delete", "large")
    node.ringwood("import", "ndjson", f"{volume}/export")
    assert len(node.ringwood("get", "large").strip()) == size


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        main(Path(sys.argv[1]), Path(temporary))
