"""One node of the cluster: the launcher's node, secured and on a machine of its own."""

import signal
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import launcher
from drill.checks import require
from drill.site.machine import Machine
from drill.site.process import Process

HTTP_PORT, PEER_PORT, REDIS_PORT = 7400, 7410, 6379
ETCD_PORT = 2379
# The clients of etcd reach each node through one of these loopback ports.
ETCD_RELAY_PORTS = range(2401, 2417)
REQUEST_LIMIT = 128
# These settings and the launcher's memory budget scale a node down, so that light loads reach its
# limits. Failure detection and all timeouts keep their defaults.
SETTINGS = {
    "cluster.partitions": 16,
    "storage.chunk_reclaim_delay": "10s",
    "limits.requests": REQUEST_LIMIT,
    "limits.value_len": "128KiB",
    "limits.object_len": "1GiB",
}
# `object_store` serves this loopback port on each machine, with these credentials.
S3_PORT, S3_KEY_ID, S3_SECRET_KEY = 8333, "drill-id", "drill-secret"
VARIABLES = {
    # The deployment files set this variable too.
    "RINGWOOD_CLUSTER_HOLD_UPGRADE": "true",
    "AWS_ACCESS_KEY_ID": S3_KEY_ID,
    "AWS_SECRET_ACCESS_KEY": S3_SECRET_KEY,
    "AWS_ENDPOINT_URL": f"http://{launcher.HOST}:{S3_PORT}",
    # Even a node that overlooks its credentials must not try a cloud's metadata address.
    "AWS_METADATA_ENDPOINT": f"http://{launcher.HOST}:{S3_PORT}",
}


class Node(launcher.Node):
    def __init__(self, binary: Path, number: int, region: str) -> None:
        self.machine = machine = Machine(number)
        data = machine.disk / "data"
        super().__init__(
            binary, data, machine.name, machine.address, HTTP_PORT, REDIS_PORT, PEER_PORT
        )
        self.region = region
        self.url = f"https://{self.address}:{HTTP_PORT}"
        self.etcd_endpoint = f"{launcher.HOST}:{ETCD_RELAY_PORTS[number - 1]}"
        # The number of times that the node's clients have lost it.
        self.outages = 0
        self.was_damaged = False

    def launch(self, binary: Path, peers: list["Node"], flags: str = "") -> None:
        """Starts the process as in "A secured cluster in ten commands"."""
        self.binary = binary
        tls = f"certs/{self.name}/tls"
        arguments = f"""
            --region {self.region} --join {",".join(peer.peer_address for peer in peers)} {flags}
            --tls-cert {tls}.crt --tls-key {tls}.key
            --peer-tls-cert {tls}.crt --peer-tls-key {tls}.key --peer-tls-ca certs/ca.crt
            --encryption-key-file master.key --backup-key-file backup.key --token-file admin.token
        """.split()
        arguments += [f"--set={key}={value}" for key, value in SETTINGS.items()]
        self.etcd_port = ETCD_PORT
        arguments += ["--etcd-advertise", self.etcd_endpoint, "--tls-client-ca=certs/ca.crt"]
        log = Path(f"{self.name}.log")
        self.process = Process([*self.machine.enter, *self.command(*arguments)], log, VARIABLES)

    def check_running(self) -> None:
        require("panicked" not in self.process.output(), f"{self.name} has panicked")
        require(self.process.poll() is None, self.process.describe_exit())

    def stop(self, seconds: float) -> None:
        self.check_running()
        self.outages += 1
        self.process.terminate()
        require(self.process.wait(seconds) == 0, self.process.describe_exit())

    def kill(self) -> None:
        self.check_running()
        self.outages += 1
        super().kill()

    @contextmanager
    def frozen(self) -> Iterator[None]:
        self.outages += 1
        self.process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.process.send_signal(signal.SIGCONT)
