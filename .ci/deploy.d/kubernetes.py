"""Runs a Kubernetes API server, and stands in for the kubelet.

The server validates and stores what Helm installs. No scheduler or kubelet runs, so this module
turns a StatefulSet into containers itself. A check can also start the controllers.
"""

import base64
import json
import os
import re
import secrets
import ssl
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import httpx

from containers import HOST, Spec
from launcher import PATIENCE, server, wait_until
from programs import DEPLOY, run

CHART = DEPLOY / "helm/ringwood"
IMAGE = "--set=image.repository=ringwood"
# Renders the chart without a server. The chart then generates no secrets.
TEMPLATE = ("helm", "template", "--set=auth.existingSecret=mine,tls.existingSecret=mine")
NAMESPACE = "db"
CORE = f"/api/v1/namespaces/{NAMESPACE}"
APPS = f"/apis/apps/v1/namespaces/{NAMESPACE}"
URL = "https://127.0.0.1:6443"
ETCD = "http://127.0.0.1:2379"


class Kubernetes:
    """A client of the API server, for one namespace."""

    def __init__(self, client: httpx.Client, folder: Path) -> None:
        self._client, self._folder = client, folder

    def call(self, method: str, path: str, body: object = None) -> dict[str, Any]:
        response = self._client.request(method, path, json=body)
        assert response.is_success, f"{method} {path}: {response.text}"
        return dict(response.json())

    def patch(self, path: str, body: object) -> httpx.Response:
        """Merges `body` into an object. The server may refuse."""
        headers = {"Content-Type": "application/merge-patch+json"}
        return self._client.patch(path, json=body, headers=headers)

    def autoscale(self, name: str, replicas: int) -> None:
        """Sends the request with which an autoscaler resizes a StatefulSet."""
        path = f"{APPS}/statefulsets/{name}/scale?fieldManager=kube-controller-manager"
        self.patch(path, {"spec": {"replicas": replicas}}).raise_for_status()

    @contextmanager
    def controllers(self) -> Iterator[None]:
        """Runs the controllers of StatefulSets and autoscalers."""
        flags = {
            "kubeconfig": self._folder / "config",
            "controllers": "statefulset,horizontalpodautoscaling,pvc-protection",
            "horizontal-pod-autoscaler-sync-period": "1s",
            "leader-elect": "false",
            "secure-port": 0,
        }
        arguments = [f"--{name}={value}" for name, value in flags.items()]
        with server(self._folder / "controllers.log", "kube-controller-manager", *arguments):
            yield

    def is_ready(self) -> bool:
        with suppress(httpx.TransportError):
            return self._client.get("/readyz").is_success
        return False

    def secret(self, name: str) -> dict[str, bytes]:
        data = self.call("GET", f"{CORE}/secrets/{name}")["data"]
        return {key: base64.b64decode(value) for key, value in data.items()}

    def stateful_set(self, name: str) -> dict[str, Any]:
        return dict(self.call("GET", f"{APPS}/statefulsets/{name}")["spec"])

    def pod(self, name: str, ordinal: int) -> Spec:
        """Has the server admit a pod of a StatefulSet, and prepares the pod's volumes."""
        stateful_set, pod_name = self.stateful_set(name), f"{name}-{ordinal}"
        pod = stateful_set["template"]["spec"]
        [container] = pod["containers"]
        sources = {volume["name"]: volume["secret"]["secretName"] for volume in pod["volumes"]}
        [claim] = [one["metadata"]["name"] for one in stateful_set["volumeClaimTemplates"]]
        pod["volumes"].append({"name": claim, "persistentVolumeClaim": {"claimName": claim}})
        self.call("POST", f"{CORE}/pods?dryRun=All", {"metadata": {"name": pod_name}, "spec": pod})

        environment: dict[str, str] = {}
        for variable in container["env"]:
            if "valueFrom" in variable:
                assert variable["valueFrom"]["fieldRef"]["fieldPath"] == "metadata.name"
            environment[variable["name"]] = expand(variable.get("value", pod_name), environment)
        arguments = [expand(argument, environment) for argument in container["args"]]
        spec = Spec(
            pod_name, self._dns_name(stateful_set, pod_name), arguments, environment, {}, {}
        )
        for mount in container["volumeMounts"]:
            folder = self._folder / pod_name / mount["name"]
            folder.mkdir(parents=True, exist_ok=True)
            (spec.read_only if mount.get("readOnly") else spec.volumes)[mount["mountPath"]] = folder
            if mount["name"] != claim:
                self._write_secret(sources[mount["name"]], folder)
        return spec

    def _dns_name(self, stateful_set: dict[str, Any], pod_name: str) -> str:
        name = stateful_set["serviceName"]
        service = self.call("GET", f"{CORE}/services/{name}")["spec"]
        assert service["clusterIP"] == "None" and service["publishNotReadyAddresses"]
        assert service["selector"].items() <= stateful_set["template"]["metadata"]["labels"].items()
        return f"{pod_name}.{name}.{NAMESPACE}.svc.cluster.local"

    def _write_secret(self, name: str, folder: Path) -> None:
        for key, value in self.secret(name).items():
            (folder / key).write_bytes(value)
            (folder / key).chmod(0o640)


def helm_upgrade(release: str, *flags: str) -> list[str]:
    return ["helm", "upgrade", "--install", release, str(CHART), IMAGE, *flags]


def expand(text: str, environment: dict[str, str]) -> str:
    return re.sub(r"\$\((\w+)\)", lambda reference: environment[reference[1]], text)


@contextmanager
def api_server(binary: Path, folder: Path) -> Iterator[Kubernetes]:
    """Runs the server, points Helm to it, and creates a namespace for restricted pods only."""
    folder.mkdir()
    run(binary, "cert", "create", "--dir", folder, "api")
    ca, key, token = folder / "ca.crt", folder / "api/tls.key", secrets.token_hex()
    (folder / "tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
    write_config(folder, ca, token)
    flags = {
        "etcd-servers": ETCD,
        "bind-address": "127.0.0.1",
        "advertise-address": HOST,
        "endpoint-reconciler-type": "none",
        "service-cluster-ip-range": "198.51.100.0/24",
        "tls-cert-file": folder / "api/tls.crt",
        "tls-private-key-file": key,
        "token-auth-file": folder / "tokens.csv",
        "service-account-issuer": URL,
        "service-account-key-file": folder / "api/tls.crt",
        "service-account-signing-key-file": key,
        "watch-cache": "false",
    }
    arguments = [f"--{name}={value}" for name, value in flags.items()]
    with (
        server(folder / "etcd.log", "etcd", f"--data-dir={folder}/etcd"),
        server(folder / "api.log", "kube-apiserver", *arguments) as process,
        httpx.Client(
            base_url=URL,
            headers={"Authorization": f"Bearer {token}"},
            verify=ssl.create_default_context(cafile=ca),
            timeout=PATIENCE,
            trust_env=False,
        ) as client,
    ):
        kubernetes = Kubernetes(client, folder)

        def is_ready() -> bool:
            assert process.poll() is None, "the API server has exited"
            return kubernetes.is_ready()

        # The start takes several seconds of CPU time, so a busy machine needs far longer.
        wait_until("the API server is ready", is_ready, 5 * PATIENCE)
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        namespace = {"metadata": {"name": NAMESPACE, "labels": labels}}
        kubernetes.call("POST", "/api/v1/namespaces", namespace)
        yield kubernetes


def write_config(folder: Path, ca: Path, token: str) -> None:
    context = {"cluster": "test", "user": "test", "namespace": NAMESPACE}
    config = {
        "clusters": [
            {"name": "test", "cluster": {"server": URL, "certificate-authority": str(ca)}}
        ],
        "users": [{"name": "test", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": context}],
        "current-context": "test",
    }
    (folder / "config").write_text(json.dumps(config))
    (folder / "config").chmod(0o600)
    os.environ |= {"KUBECONFIG": str(folder / "config"), "KUBECACHEDIR": str(folder / "cache")}
