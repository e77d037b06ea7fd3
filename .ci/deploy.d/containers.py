"""Runs nodes the way a container runtime does, without needing one.

Each container has its own network namespace, address and host name. Its read-only root holds only
the files of the image, and the node runs as process 1 under the image's user. Arguments, variables
and paths therefore work exactly as a Compose file or a chart gives them.

The calling process must be root in network and mount namespaces of its own.
"""

import json
import os
import re
import shlex
import signal
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from launcher import PATIENCE, Process, server, wait_until
from programs import DEPLOY, attempt, run

SUBNET = "192.0.2"
# The address of the calling process on the bridge.
HOST = f"{SUBNET}.254"


@dataclass
class Spec:
    """What an orchestrator asks the runtime for."""

    host_name: str
    dns_name: str
    arguments: list[str]
    environment: dict[str, str]
    # Each maps a path in the container to a path outside.
    volumes: dict[str, Path]
    read_only: dict[str, Path]


class Image:
    """The files and settings of the Dockerfile's last stage."""

    def __init__(self, binary: Path, root: Path) -> None:
        run(DEPLOY / "docker/make-root", binary, root)
        self.files = {f"/{f.relative_to(root)}": f for f in root.rglob("*") if f.is_file()}
        stage = (DEPLOY / "docker/Dockerfile").read_text().rpartition("\nFROM ")[2]
        settings = dict(re.findall(r"^([A-Z]+) (.*)", stage, re.MULTILINE))
        self.environment = dict(pair.split("=") for pair in shlex.split(settings["ENV"]))
        self.user, self.group = settings["USER"].split(":")
        self.entrypoint: list[str] = json.loads(settings["ENTRYPOINT"])
        self.health_check: list[str] = json.loads(settings["HEALTHCHECK"].partition("CMD")[2])


class Container:
    """A node, and the commands that `docker exec` would run beside it."""

    def __init__(self, image: Image, spec: Spec, address: str, log: Path) -> None:
        self.spec, self.address, self.log, self._image = spec, address, log, image
        self.process: Process | None = None

    def command(self, *program: str) -> list[str]:
        """Returns the command that runs a program in this container."""
        image, spec = self._image, self.spec
        command = ["ip", "netns", "exec", self.address, "bwrap", "--die-with-parent", "--clearenv"]
        command += [
            "--unshare-user",
            "--uid",
            image.user,
            "--gid",
            image.group,
            "--cap-drop",
            "ALL",
        ]
        command += ["--unshare-pid", "--as-pid-1", "--unshare-uts", "--hostname", spec.host_name]
        command += ["--proc", "/proc", "--dev", "/dev", "--ro-bind", "/etc/hosts", "/etc/hosts"]
        for option, mounts in ("--ro-bind", image.files | spec.read_only), ("--bind", spec.volumes):
            for inside, outside in mounts.items():
                command += [option, str(outside), inside]
        for name, value in (image.environment | spec.environment).items():
            command += ["--setenv", name, value]
        return [*command, "--remount-ro", "/", *program]

    def ringwood(self, *arguments: str) -> str:
        return run(*self.command("ringwood", *arguments))

    def passes_health_check(self, *flags: str) -> bool:
        assert self.process is not None and self.process.poll() is None, "the node has exited"
        return attempt(*self.command(*self._image.health_check, *flags)).returncode == 0

    def cluster(self) -> dict[str, Any]:
        """Returns this node's summary of the cluster."""
        return dict(json.loads(self.ringwood("--output=json", "status"))["cluster"])

    def stop(self) -> None:
        """Sends SIGTERM to the node, and expects a clean exit."""
        assert self.process is not None
        wrapper = self.process.pid
        [node] = Path(f"/proc/{wrapper}/task/{wrapper}/children").read_text().split()
        os.kill(int(node), signal.SIGTERM)
        assert self.process.wait(PATIENCE) == 0


class Runtime:
    """A bridge network with host names, and the containers on it."""

    def __init__(self, binary: Path, folder: Path) -> None:
        self._image = Image(binary, folder / "image")
        self._folder = folder
        self._hosts = folder / "hosts"
        self._created = 0
        self._hosts.write_text("127.0.0.1 localhost\n")
        run("mount", "--bind", self._hosts, "/etc/hosts")
        run("mount", "--types", "tmpfs", "tmpfs", "/run")
        ip("link set lo up")
        ip("link add bridge0 up type bridge")
        ip(f"address add {HOST}/24 dev bridge0")

    def create(self, spec: Spec) -> Container:
        """Creates a container with a new address, and points its DNS name there."""
        self._created += 1
        address, link = f"{SUBNET}.{self._created}", f"veth{self._created}"
        ip(f"netns add {address}")
        ip(f"link add {link} master bridge0 up type veth peer name eth0 netns {address}")
        for step in "link set lo up", "link set eth0 up", f"address add {address}/24 dev eth0":
            ip(f"-netns {address} {step}")
        lines = self._hosts.read_text().splitlines()
        others = [line for line in lines if line.split()[1] != spec.dns_name]
        self._hosts.write_text("\n".join([*others, f"{address} {spec.dns_name}", ""]))
        return Container(self._image, spec, address, self._folder / f"{spec.host_name}.log")

    @contextmanager
    def running(self, *containers: Container) -> Iterator[None]:
        with ExitStack() as stack:
            for container in containers:
                command = container.command(*self._image.entrypoint, *container.spec.arguments)
                container.process = stack.enter_context(server(container.log, *command))
            yield


def ip(arguments: str) -> None:
    run("ip", *arguments.split())


def wait_for_cluster(containers: list[Container]) -> None:
    """Waits until the containers are healthy members of one cluster."""
    for container in containers:
        wait_until("the node is healthy", partial(container.passes_health_check, "--wait=2s"))

    def is_complete() -> bool:
        return bool(containers[0].cluster()["nodes"]["healthy"] == len(containers))

    wait_until("the first node sees all others", is_complete)
