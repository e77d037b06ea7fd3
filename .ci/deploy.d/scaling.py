"""Scales, rolls back and updates releases of the chart under Kubernetes' own controllers.

The commands are those of the manual. No step may remove a pod that has not left the cluster.
No nodes run, so the checks themselves report pods as ready.
"""

import time
from datetime import UTC, datetime
from typing import Any

from kubernetes import APPS, CHART, CORE, IMAGE, NAMESPACE, TEMPLATE, Kubernetes, helm_upgrade
from launcher import PATIENCE, wait_until
from programs import documents, expect_failure, run

# The seconds for which a node keeps running after the previous one has become ready.
PAUSE = 30


class Release:
    """A release of the chart. Its StatefulSet has the same name."""

    def __init__(self, kubernetes: Kubernetes, name: str, *flags: str) -> None:
        self.kubernetes, self.name = kubernetes, name
        self.path = f"{APPS}/statefulsets/{name}"
        self.install = helm_upgrade(name, "--set=tls.enabled=false", *flags)
        self.upgrade = helm_upgrade(name, "--reuse-values")
        run(*self.install)
        self.wait_for(3)

    def replicas(self) -> int:
        return int(self.kubernetes.stateful_set(self.name)["replicas"])

    def pods(self) -> list[dict[str, Any]]:
        path = f"{CORE}/pods?labelSelector=app.kubernetes.io/instance={self.name}"
        return list(self.kubernetes.call("GET", path)["items"])

    def wait_for(self, count: int) -> None:
        description = f"{self.name} has {count} pods"
        wait_until(description, lambda: len(self.pods()) == count == self.replicas(), 5 * PATIENCE)

    def wait_for_guard(self) -> None:
        """The API server loads a new admission policy in the background."""
        path, fewer = f"{self.path}/scale?dryRun=All", {"spec": {"replicas": 1}}
        wait_until(
            "scaling down is refused",
            lambda: "may hold data" in self.kubernetes.patch(path, fewer).text,
        )

    def remove_node(self, ordinal: int) -> None:
        pod = f"{self.name}-{ordinal}"
        values = f"--set=replicas={ordinal},decommissioned={{{pod}}},autoscaling.enabled=false"
        run(*self.upgrade, "--force-conflicts", values)
        self.wait_for(ordinal)
        self.kubernetes.call("DELETE", f"{CORE}/persistentvolumeclaims/data-{pod}")
        run(*self.upgrade, "--set-json=decommissioned=[]")

    def report_ready(self, pod: dict[str, Any], since: datetime) -> None:
        ready = {"type": "Ready", "status": "True", "lastTransitionTime": since.isoformat()}
        status = {"status": {"phase": "Running", "conditions": [ready]}}
        path = f"{CORE}/pods/{pod['metadata']['name']}/status"
        self.kubernetes.patch(path, status).raise_for_status()


def check_scaling(kubernetes: Kubernetes) -> None:
    with kubernetes.controllers():
        check_rollback_keeps_added_pods(kubernetes)
        check_rendered_manifests_remove_only_decommissioned_pods(kubernetes)
        check_scaling_beside_the_autoscaler(kubernetes)
        check_reinstallation_keeps_added_pods(kubernetes)
        check_update_pauses_between_nodes(kubernetes)


def check_rollback_keeps_added_pods(kubernetes: Kubernetes) -> None:
    release = Release(kubernetes, "ringwood-grown", "--set=image.tag=old")
    name = release.name
    run(*release.upgrade, "--set=replicas=4,image.tag=new")
    release.wait_for(4)
    release.wait_for_guard()
    expect_failure(f"would remove {name}-3", "helm", "rollback", name, "1")
    assert release.replicas() == 4

    # The refused rollback is revision 3. This upgrade completes it, and keeps the pods.
    run(*release.upgrade, "--set=replicas=4")
    [container] = kubernetes.stateful_set(name)["template"]["spec"]["containers"]
    assert container["image"] == "ringwood:old"
    run("helm", "rollback", name, "2")

    # Revision 6 removes a decommissioned pod. It must not remove a later node of the same name.
    release.remove_node(3)
    run(*release.upgrade, "--set=replicas=4")
    assert f"- {name}-3" in run("helm", "get", "values", name, "--revision=6")
    expect_failure(f"would remove {name}-3", "helm", "rollback", name, "6")
    assert release.replicas() == 4


def check_rendered_manifests_remove_only_decommissioned_pods(kubernetes: Kubernetes) -> None:
    """Argo CD applies the output of `helm template`, which cannot see the running pods."""
    release = Release(kubernetes, "ringwood-rendered")
    name = release.name
    kubernetes.autoscale(name, 5)
    release.wait_for_guard()
    for pods, is_accepted in ([], False), ([3], False), ([4], False), ([4, 3], True):
        values = [f"--set=decommissioned[{i}]={name}-{pod}" for i, pod in enumerate(pods)]
        flags = f"--namespace={NAMESPACE}", "--show-only=templates/statefulset.yaml"
        [manifest] = documents(run(*TEMPLATE, name, CHART, IMAGE, *flags, *values))
        assert kubernetes.patch(release.path, manifest).is_success == is_accepted, pods

    # The manifest still names two decommissioned pods. That permits the removal of no other pod.
    assert "may hold data" in kubernetes.patch(release.path, {"spec": {"replicas": 1}}).text


def check_scaling_beside_the_autoscaler(kubernetes: Kubernetes) -> None:
    release = Release(kubernetes, "ringwood-scaled", "--set=autoscaling.enabled=true")
    kubernetes.autoscale(release.name, 4)
    run(*release.upgrade, "--set=replicas=5")
    release.wait_for(5)

    run(*release.upgrade, "--set=replicas=3,autoscaling.maxReplicas=4")
    autoscalers = f"/apis/autoscaling/v2/namespaces/{NAMESPACE}/horizontalpodautoscalers"
    assert kubernetes.call("GET", f"{autoscalers}/{release.name}")["spec"]["maxReplicas"] == 5
    release.remove_node(4)


def check_reinstallation_keeps_added_pods(kubernetes: Kubernetes) -> None:
    release = Release(kubernetes, "ringwood-resumed", "--set=autoscaling.enabled=true")
    kubernetes.autoscale(release.name, 4)
    release.wait_for(4)
    run("helm", "uninstall", release.name)
    expect_failure("set replicas=4", *release.install, "--set=autoscaling.enabled=false")
    run(*release.install)
    assert release.replicas() == 4

    # The whole cluster may stop.
    release.wait_for_guard()
    kubernetes.patch(f"{release.path}/scale", {"spec": {"replicas": 0}}).raise_for_status()
    run(*release.upgrade, "--force-conflicts")
    assert release.replicas() == 4


def check_update_pauses_between_nodes(kubernetes: Kubernetes) -> None:
    release = Release(kubernetes, "ringwood-updated")
    old = release.pods()
    for pod in old:
        release.report_ready(pod, datetime(2020, 1, 1, tzinfo=UTC))

    def replacement(ordinal: int) -> dict[str, Any] | None:
        name, uid = (old[ordinal]["metadata"][key] for key in ("name", "uid"))
        named = (pod for pod in release.pods() if pod["metadata"]["name"] == name)
        return next((pod for pod in named if pod["metadata"]["uid"] != uid), None)

    run(*release.upgrade, "--set=image.tag=new")
    restarted = wait_until("the last pod is replaced", lambda: replacement(2))
    ready_at = time.monotonic()
    release.report_ready(restarted, datetime.now(UTC))
    wait_until("the next pod is replaced", lambda: replacement(1), PAUSE + PATIENCE)

    # A kubelet would run the hook of the deleted pod before it stops the node.
    spec = old[1]["spec"]
    hook = spec["containers"][0].get("lifecycle", {}).get("preStop", {"sleep": {"seconds": 0}})
    pause = time.monotonic() - ready_at + hook["sleep"]["seconds"]
    assert pause >= PAUSE, f"the next node stops after {pause:.1f} s"
    assert spec["terminationGracePeriodSeconds"] - hook["sleep"]["seconds"] == 60
