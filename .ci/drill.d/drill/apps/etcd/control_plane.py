"""The command lines of a Kubernetes control plane, and a client of its API server."""

import json
import secrets
from pathlib import Path

import urllib3

from drill.checks import NotYet
from drill.site.cluster import Cluster
from launcher import HOST, Json, free_ports

# The seconds between the API server's compactions. Each keeps the versions since the previous one.
COMPACTION_INTERVAL = 30
CONTROLLERS = "deployment,replicaset,garbagecollector,serviceaccount"
# These programs exit when they lose the lease that has their name.
LEADERS = ("kube-controller-manager", "kube-scheduler")


class Expired(NotYet):
    """The revision of a list has been compacted."""


class ControlPlane:
    def __init__(self, cluster: Cluster, folder: Path) -> None:
        self._folder = folder
        [self._port] = free_ports(1)
        self._url = f"https://{HOST}:{self._port}"
        self._token = secrets.token_hex()
        self._timeout = 10 * cluster.options.patience
        cluster.cli(f"cert create api={HOST} --dir {folder}")
        ca = str(folder / "ca.crt")
        self._http = urllib3.PoolManager(ca_certs=ca, retries=False, maxsize=16)
        (folder / "tokens.csv").write_text(f"{self._token},admin,admin,system:masters\n")
        server = {"server": self._url, "certificate-authority": ca}
        config = {
            "clusters": [{"name": "drill", "cluster": server}],
            "users": [{"name": "drill", "user": {"token": self._token}}],
            "contexts": [{"name": "drill", "context": {"cluster": "drill", "user": "drill"}}],
            "current-context": "drill",
        }
        (folder / "config").write_text(json.dumps(config))

    def api_server(self, endpoints: list[str], identity: Path, has_cache: bool) -> list[str]:
        flags = {
            "etcd-servers": ",".join(f"https://{endpoint}" for endpoint in endpoints),
            "etcd-cafile": identity / "ca.crt",
            "etcd-certfile": identity / "tls.crt",
            "etcd-keyfile": identity / "tls.key",
            "etcd-compaction-interval": f"{COMPACTION_INTERVAL}s",
            "watch-cache": has_cache,
            "bind-address": HOST,
            "advertise-address": HOST,
            "secure-port": self._port,
            "endpoint-reconciler-type": "none",
            # Services only get numbers from this range. Nothing connects to them.
            "service-cluster-ip-range": "198.51.100.0/24",
            "tls-cert-file": self._folder / "api/tls.crt",
            "tls-private-key-file": self._folder / "api/tls.key",
            "token-auth-file": self._folder / "tokens.csv",
            "service-account-issuer": self._url,
            "service-account-key-file": self._folder / "api/tls.crt",
            "service-account-signing-key-file": self._folder / "api/tls.key",
        }
        return ["kube-apiserver", *(f"--{name}={value}" for name, value in flags.items())]

    def leader(self, program: str) -> list[str]:
        """Returns the command of one of `LEADERS`. It has no listener and no cloud provider."""
        flags = [f"--controllers={CONTROLLERS}"] if program == "kube-controller-manager" else []
        return [program, f"--kubeconfig={self._folder}/config", "--secure-port=0", *flags]

    def get(self, path: str) -> Json:
        return dict(json.loads(self.request("GET", path)))

    def apply(self, collection: str, name: str, item: Json) -> Json:
        """Creates or updates an object."""
        path = f"{collection}/{name}?fieldManager=drill&force=true"
        body = {"apiVersion": "v1", "metadata": {"name": name}} | item
        return dict(json.loads(self.request("PATCH", path, body, "apply-patch+yaml")))

    def request(self, method: str, path: str, body: object = None, form: str = "json") -> bytes:
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": f"application/{form}"}
        try:
            response = self._http.request(
                method, self._url + path, json=body, headers=headers, timeout=self._timeout
            )
        except urllib3.exceptions.HTTPError as error:
            raise NotYet(f"{method} {path} fails: {error}") from error
        if response.status >= 300:
            kind = Expired if response.status == 410 else NotYet
            lines = [line for line in response.data.splitlines() if not line.startswith(b"[+]")]
            raise kind(f"{method} {path} returns {response.status}: {lines}")
        return response.data
