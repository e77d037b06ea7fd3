"""A Kubernetes control plane that rolls out one Deployment again and again.

No kubelet runs. The application registers a node without an address, reports its pods as ready, and
removes those that are terminating.
"""

import time
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path

from drill.apps.etcd.base import OUTAGES, EtcdApplication
from drill.apps.etcd.control_plane import COMPACTION_INTERVAL, LEADERS, ControlPlane, Expired
from drill.checks import NotYet, eventually, in_parallel, require, retry
from drill.site import balancer
from drill.site.cluster import Cluster
from drill.site.node import ETCD_PORT
from drill.site.process import Process
from launcher import Json

CORE = "/api/v1/namespaces/default"
DEPLOYMENTS = "/apis/apps/v1/namespaces/default/deployments"
LEASES = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases"
# The collection with the many objects.
OBJECTS = "/api/v1/namespaces/kube-public/configmaps"
REPLICAS = 3
PAGES = 20
PAGES_PER_STEP = 4
# etcd's Go client keeps sending a share of its requests to a node that does not answer them.
LEASE_BREAKERS = (*OUTAGES, "frozen-node", "cut-off-node", "kubernetes-partition")


@dataclass
class Listing:
    """A paged list in progress."""

    began: float = field(default_factory=time.monotonic)
    names: list[str] = field(default_factory=list)
    cursor: str = ""


class Kubernetes(EtcdApplication):
    name, title = "kubernetes", "Kubernetes"
    interval = 2.0
    has_cache = True
    has_balancer = True

    def __init__(self, cluster: Cluster, folder: Path) -> None:
        super().__init__(cluster, folder)
        self.api = ControlPlane(cluster, folder)
        self._objects: list[str] = []
        self._listing = Listing()
        self._release = 0
        # The release that `verify` waits for.
        self._awaited: int | None = None

    @property
    def endpoints(self) -> list[str]:
        """Without the load balancer, the API server takes up to 40 s to leave a frozen node."""
        return [f"{balancer.HOST}:{ETCD_PORT}"] if self.has_balancer else super().endpoints

    def connect(self) -> None:
        command = self.api.api_server(self.endpoints, self.identity, self.has_cache)
        server = self.spawn(*command, log=command[0])

        def prepare() -> None:
            require(server.poll() is None, server.describe_exit())
            self.api.request("GET", "/readyz")
            self.api.apply("/api/v1/nodes", "worker", {"kind": "Node"})
            self._set_status("/api/v1/nodes/worker", {"allocatable": {"pods": "100"}})

        retry(prepare, self.cluster.options.limit)
        for program in LEADERS:
            self.spawn(*self.api.leader(program), log=program)
        if self.event == "recreate":
            self._objects = []
        self.create_objects(2 * PAGES)

    def on_exit(self, worker: Process) -> None:
        require(worker.name in LEADERS and self.event in LEASE_BREAKERS, worker.describe_exit())
        self.spawn(*self.api.leader(worker.name), log=worker.name)

    def restart_controller_manager(self) -> None:
        """Follows the manual after a restore. The API server and the scheduler keep running.

        The controller manager waits until a watch confirms each of its deletes. If a restore brings
        the pod back first, that ReplicaSet stands still for five minutes.
        """
        for process in self._processes:
            if process.name == "kube-controller-manager":
                # `on_exit` starts the new one.
                process.kill()
                process.wait()

    def create_objects(self, total: int) -> None:
        def create(name: str) -> None:
            item = {"kind": "ConfigMap", "data": {"text": name * 80}}
            retry(lambda: self.api.apply(OBJECTS, name, item), self.cluster.options.limit)

        names = [f"object-{number:05}" for number in range(len(self._objects), total)]
        in_parallel(create, names, threads=8)
        self._objects += names
        self._listing = Listing()

    def step(self) -> None:
        self._check_marker()
        self._roll_out()
        for _ in range(PAGES_PER_STEP):
            self._read_page()

    def verify(self) -> None:
        """Requires a whole new rollout, renewed leases and a complete list."""
        self._awaited = self._awaited or self._release + 1
        seen = self._roll_out()
        failure = f"release {self._release} is not rolled out: {seen}"
        eventually(self._release > self._awaited, failure)
        for program in LEADERS:
            renewed = self.api.get(f"{LEASES}/{program}")["spec"]["renewTime"]
            age = (datetime.now(UTC) - datetime.fromisoformat(renewed)).total_seconds()
            eventually(age < 5, f"{program} has not renewed its lease for {age:.0f} s")
        self._listing = Listing()
        while self._read_page():
            pass
        self._awaited = None

    def _check_marker(self) -> None:
        """With the watch cache, this list is current only if progress notifications are right."""
        items = self.api.get(f"{CORE}/configmaps")["items"]
        found = {item["metadata"]["name"]: item["data"]["turn"] for item in items}
        mismatches = self.history.mismatches("", found)
        require(not mismatches, mismatches)
        with self.history.writing("marker", str(self.turn)):
            marker = {"kind": "ConfigMap", "data": {"turn": str(self.turn)}}
            self.api.apply(f"{CORE}/configmaps", "marker", marker)

    def _roll_out(self) -> str:
        """Runs the pods, and goes on to the next release once this one is complete.

        Returns a description of the pods and the deployment, for the message of a failure.
        """
        image = f"web:{self._release}"
        status = self.api.apply(DEPLOYMENTS, "web", deployment(image)).get("status", {})
        pods = self._run_pods()
        found = [(pod["spec"]["containers"][0]["image"], pod["status"]["phase"]) for pod in pods]
        if found == [(image, "Running")] * REPLICAS and status.get("readyReplicas") == REPLICAS:
            self._release += 1
        return f"the pods are {found}, and the deployment has the status {status}"

    def _run_pods(self) -> list[Json]:
        """Does the work of a kubelet, and returns the pods that remain.

        The removal is needed even with a grace period of zero. The API server marks and deletes a
        pod in two writes, and a fault between them leaves a pod that the controller ignores.
        """
        items = self.api.get(f"{CORE}/pods")["items"]
        pods = {f"{CORE}/pods/{pod['metadata']['name']}": pod for pod in items}
        for path, pod in list(pods.items()):
            # The pod may just have been deleted. After other failures, the next call retries.
            with suppress(NotYet):
                if "deletionTimestamp" in pod["metadata"]:
                    self.api.request("DELETE", f"{path}?gracePeriodSeconds=0")
                    del pods[path]
                elif pod["spec"].get("nodeName") and pod["status"]["phase"] == "Pending":
                    ready = [{"type": "Ready", "status": "True"}]
                    self._set_status(path, {"phase": "Running", "conditions": ready})
        return list(pods.values())

    def _read_page(self) -> bool:
        """Continues the list, also across faults. Returns whether it has further pages."""
        listing = self._listing
        limit = len(self._objects) // PAGES
        try:
            page = self.api.get(f"{OBJECTS}?limit={limit}&continue={listing.cursor}")
        except Expired:
            age = time.monotonic() - listing.began
            is_due = age > COMPACTION_INTERVAL or self.event in OUTAGES
            require(is_due, f"a list has expired after {age:.0f} s")
            self._listing = Listing()
            raise
        listing.names += [item["metadata"]["name"] for item in page["items"]]
        listing.cursor = page["metadata"].get("continue", "")
        total = len(listing.names) + page["metadata"].get("remainingItemCount", 0)
        is_whole = (
            total == len(self._objects) and listing.names == self._objects[: len(listing.names)]
        )
        is_erased = self.event == "recreate" and total == 0
        require(is_whole or is_erased, f"a list of {total} objects has {listing.names[-limit:]}")
        if not listing.cursor:
            self._listing = Listing()
        return bool(listing.cursor)

    def _set_status(self, path: str, status: Json) -> None:
        self.api.request("PATCH", f"{path}/status", {"status": status}, "merge-patch+json")


class UncachedKubernetes(Kubernetes):
    """Without the watch cache, every list and every watch reaches the store.

    This API server also has no load balancer, and connects to every node.
    """

    name, title = "kubernetes-uncached", "Kubernetes, no watch cache"
    has_cache = False
    has_balancer = False


def deployment(image: str) -> Json:
    labels = {"app": "web"}
    pod = {
        "containers": [{"name": "web", "image": image}],
        "tolerations": [{"operator": "Exists"}],
    }
    spec = {
        "replicas": REPLICAS,
        "revisionHistoryLimit": 1,
        "strategy": {"rollingUpdate": {"maxSurge": REPLICAS}},
        "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": pod},
    }
    return {"apiVersion": "apps/v1", "kind": "Deployment", "spec": spec}
