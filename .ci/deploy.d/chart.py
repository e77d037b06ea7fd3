"""Installs and upgrades the Helm chart on a Kubernetes API server, and runs the nodes of its pods.

Usage: chart.py BINARY
"""

import json
import ssl
import sys
import tempfile
from functools import partial
from pathlib import Path

import httpx

from containers import Container, Runtime, wait_for_cluster
from kubernetes import CHART, CORE, IMAGE, NAMESPACE, TEMPLATE, Kubernetes, api_server, helm_upgrade
from launcher import PATIENCE, wait_until
from programs import documents, expect_failure, run
from rules import RULES
from scaling import check_scaling

SECURED = (
    "--set=encryption.existingSecret=encryption,encryption.backupSecret=backup",
    "--set=audit.enabled=true,audit.path=/var/lib/ringwood/audit/audit.log",
    "--set=redis.enabled=true,redis.sentinel=true,redis.cluster=true,service.type=LoadBalancer",
    "--set=etcd.enabled=true,tls.clientCaSecret=clients",
    "--set=autoscaling.enabled=true,monitoring.dashboard.enabled=true",
    "--set=extraHosts={db.example,203.0.113.7}",
    '--set-json=config={"limits": {"value_len": 4194304}, "log.format": "json"}',
)
MARKER = "a value that must not appear on an encrypted volume"


def main(binary: Path, folder: Path) -> None:
    runtime = Runtime(binary, folder)
    check_templates(binary)
    with api_server(binary, folder / "kubernetes") as kubernetes:
        check_plain_release(runtime, kubernetes)
        print("Helm chart without TLS: ok")
        for name in "encryption", "backup":
            run(binary, "encryption", "create-key", folder / name)
            key = {"key": (folder / name).read_text()}
            secret = {"metadata": {"name": name}, "stringData": key}
            kubernetes.call("POST", f"{CORE}/secrets", secret)
        run(binary, "cert", "create", "--client=app", "--dir", folder / "clients")
        ca = {"ca.crt": (folder / "clients/ca.crt").read_text()}
        secret = {"metadata": {"name": "clients"}, "stringData": ca}
        kubernetes.call("POST", f"{CORE}/secrets", secret)
        check_secured_release(runtime, kubernetes, folder / "clients/app")
        print("Helm chart with TLS, encryption and an audit log: ok")
        check_scaling(kubernetes)
        print("Helm chart through scaling, rollbacks and a rolling update: ok")


def check_templates(binary: Path) -> None:
    """Checks refusals, and the objects that the API server could not accept without an operator."""
    [chart] = documents((CHART / "Chart.yaml").read_text())
    assert run(binary, "--version").split()[1] == chart["appVersion"] == chart["version"]
    run("helm", "lint", "--strict", CHART, IMAGE)
    expect_failure("set image.repository", *TEMPLATE, CHART)
    for message, values in [
        ("replicaCount", "replicaCount=5"),
        ("tokenSecret", "monitoring.podMonitor.enabled=true"),
        ("needs tls.enabled", "tls.enabled=false,tls.clientCaSecret=clients"),
        ("choose one source", "tls.existingSecret=mine,tls.issuerRef.name=ca"),
        ("set auth.existingSecret", "auth.existingSecret="),
        ("set tls.existingSecret or tls.issuerRef", "tls.existingSecret="),
    ]:
        expect_failure(message, *TEMPLATE, CHART, IMAGE, f"--set={values}")

    values = "auth.existingSecret=mine,tls.issuerRef.name=ca,monitoring.rules.enabled=true"
    values += ",monitoring.podMonitor.enabled=true,monitoring.podMonitor.tokenSecret=monitor"
    rendered = documents(run("helm", "template", CHART, IMAGE, f"--set={values}"))
    specs = {document["kind"]: document.get("spec", {}) for document in rendered}
    assert "Secret" not in specs
    assert [specs["PrometheusRule"]] == documents(RULES.read_text())
    tls = specs["PodMonitor"]["podMetricsEndpoints"][0]["tlsConfig"]
    assert tls["serverName"] in specs["Certificate"]["dnsNames"]
    assert tls["ca"]["secret"]["name"] == specs["Certificate"]["secretName"]

    unguarded = run(*TEMPLATE, CHART, IMAGE, "--set=scaleDownGuard=false")
    assert "ValidatingAdmissionPolicy" not in unguarded

    second = run(*TEMPLATE, CHART, IMAGE, "--set=region=us,join={eu.example:7410}")
    assert "--region=us" in second
    assert "--join=eu.example:7410" in second
    assert "--bootstrap-expect" not in second


def check_plain_release(runtime: Runtime, kubernetes: Kubernetes) -> None:
    name = "plain-ringwood"
    upgrade = helm_upgrade("plain", "--set=tls.enabled=false,audit.enabled=true")
    run(*upgrade)
    pods = [runtime.create(kubernetes.pod(name, ordinal)) for ordinal in range(3)]
    with runtime.running(*pods):
        use(kubernetes, name, pods)
        wait_until("the audit log is on stdout", lambda: '"greeting"' in pods[0].log.read_text())
    upgrade.append(f"--set=decommissioned={{{name}-2}}")
    expect_failure(f"cluster leave {name}-1", *upgrade, "--set=replicas=1")
    run(*upgrade, "--set=replicas=2")
    assert kubernetes.stateful_set(name)["replicas"] == 2


def check_secured_release(runtime: Runtime, kubernetes: Kubernetes, client: Path) -> None:
    name, upgrade = "ringwood", helm_upgrade("ringwood", *SECURED)

    def state() -> dict[str, object]:
        kept = {kind: kubernetes.secret(f"{name}-{kind}") for kind in ("auth", "ca", "tls")}
        return {**kept, "template": kubernetes.stateful_set(name)["template"]}

    run(*upgrade)
    installed = state()
    dashboard = kubernetes.call("GET", f"{CORE}/configmaps/{name}-dashboard")["data"]
    assert json.loads(dashboard["ringwood.json"])["panels"]
    pods = [runtime.create(kubernetes.pod(name, ordinal)) for ordinal in range(3)]
    with runtime.running(*pods):
        use(kubernetes, name, pods)
        use_etcd(kubernetes, name, pods[0], client)

        # The new pod has a renewed certificate, and the running pods still have the first one.
        run(*upgrade, "--set=tls.revision=2")
        kubernetes.autoscale(name, 4)
        renewed = state()
        assert [key for key in installed if installed[key] != renewed[key]] == ["tls"]
        added = runtime.create(kubernetes.pod(name, 3))
        with runtime.running(added):
            wait_for_cluster([*pods, added])
            assert added.ringwood("get", "greeting").strip() == MARKER
            pods[0].stop()
    check_volume(pods[0])

    run(*upgrade, "--set=tls.revision=2")
    assert state() == renewed, "an upgrade must keep the secrets"
    assert kubernetes.stateful_set(name)["replicas"] == 4, "an upgrade must keep the added pods"
    run("helm", "uninstall", name)
    run(*upgrade)
    assert all(state()[key] == installed[key] for key in ("auth", "ca")), "secrets must outlive it"


def passes(probe: str) -> bool:
    """Like the kubelet, this sends no token and does not verify the certificate."""
    return httpx.get(probe, verify=False, timeout=PATIENCE, trust_env=False).is_success


def use(kubernetes: Kubernetes, name: str, pods: list[Container]) -> None:
    """Checks the probes, and reads through the Service's name what a command in a pod wrote."""
    wait_for_cluster(pods)
    stateful_set = kubernetes.stateful_set(name)
    assert stateful_set["podManagementPolicy"] == "Parallel"
    [container] = stateful_set["template"]["spec"]["containers"]
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}
    origin = ""
    for kind in "livenessProbe", "readinessProbe":
        probe = container[kind]["httpGet"]
        origin = f"{probe['scheme'].lower()}://{pods[1].address}:{ports[probe['port']]}"
        wait_until(f"the {kind} succeeds", partial(passes, origin + probe["path"]))

    pods[0].ringwood("put", "greeting", MARKER)
    host, trust = f"{name}.{NAMESPACE}.svc", ssl.create_default_context()
    if origin.startswith("https"):
        trust.load_verify_locations(cadata=kubernetes.secret(f"{name}-tls")["ca.crt"].decode())
    token = kubernetes.secret(f"{name}-auth")["tokens"].decode()
    headers = {"Host": host, "Authorization": f"Bearer {token}"}
    with httpx.Client(verify=trust, timeout=PATIENCE, trust_env=False) as client:
        url = f"{origin}/kv/greeting"
        assert client.get(url, headers=headers, extensions={"sni_hostname": host}).text == MARKER


def use_etcd(kubernetes: Kubernetes, name: str, pod: Container, files: Path) -> None:
    """Lists the members through the etcd port, with the client certificate in `files`."""
    trust = ssl.create_default_context(cadata=kubernetes.secret(f"{name}-tls")["ca.crt"].decode())
    trust.load_cert_chain(files / "tls.crt", files / "tls.key")
    url, host = f"https://{pod.address}:2379/v3/cluster/member/list", f"{name}.{NAMESPACE}.svc"
    with httpx.Client(verify=trust, timeout=PATIENCE, trust_env=False) as client:
        request = client.build_request("POST", url, json={}, extensions={"sni_hostname": host})
        assert "members" not in client.send(request).json()
        pod.ringwood("token", "create", "app", "--certificate=app", "--role=writer")
        assert len(client.send(request).raise_for_status().json()["members"]) == 3


def check_volume(pod: Container) -> None:
    [volume] = pod.spec.volumes.values()
    assert "greeting" in (volume / "audit/audit.log").read_text()
    files = [file for file in (volume / "data").rglob("*") if file.is_file()]
    assert files and not any(MARKER.encode() in file.read_bytes() for file in files)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        main(Path(sys.argv[1]), Path(temporary))
