"""A real Kubernetes, and releases of the chart on it. See README.md beside this."""

import json
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import psutil
from tests.e2e import harness
from tests.faults.network import run
from tests.kubernetes.images import HERE, OUTLIVE, ROOT

eventually = partial(harness.eventually, pause_seconds=1)
"""Most looks start kubectl. With the usual pause, they would take a whole processor from what they wait for."""


class Kube:
    """The cluster that keeps its things in `state`."""

    def __init__(self, state: Path) -> None:
        self.state = state

    def script(self, name: str, *words: str, text: str = "") -> str:
        return run("env", f"KUBE_STATE={self.state}", str(HERE / "cluster" / name), *words, text=text)

    def __call__(self, line: str, text: str = "") -> str:
        """Run a line of the shell in the cluster's network."""
        return self.script("in", "sh", "-c", line, text=text)

    def init(self, host: str) -> psutil.Process:
        return psutil.Process(int((self.state / host / "pid").read_text()))

    def destroy(self, node: str) -> None:
        """Have a node die without a word, and its disk with it."""
        self(f"ip link set {node} down")
        (init := self.init(node)).kill()
        eventually(lambda: not init.is_running(), 30, f"{node} is gone")
        shutil.rmtree(self.state / node)

    @contextmanager
    def without_kubelet(self, node: str) -> Iterator[None]:
        """Have a node fall silent towards Kubernetes, while its containers run on."""
        (kubelet,) = (process for process in self.init(node).children(recursive=True) if process.name() == "kubelet")
        kubelet.suspend()
        try:
            yield
        finally:
            kubelet.resume()
        self(f"kubectl wait --for=condition=Ready node/{node} --timeout=120s")

    def story(self) -> str:
        """Return what tells why a test has failed."""
        logs = sorted(self.state.glob("node*/var/log/pods/*/*/*.log"))
        ends = [f"{log.relative_to(self.state)}\n{log.read_text()[-4000:]}" for log in logs if log.stat().st_size]
        return "\n".join([self("kubectl get pods,pvc -A -o wide; kubectl events -A --types=Warning"), *ends])


class Release:
    """One in a namespace of its own, which enforces restricted pod security unless there is a redirect."""

    def __init__(self, kube: Kube, name: str, **values: object) -> None:
        self.kube, self.name = kube, name
        self.values = {"outliveImage": OUTLIVE, "resources": {"requests": {"cpu": "10m"}}} | values
        level = "privileged" if values.get("redirect") else "restricted"
        kube(f"kubectl create ns {name} && kubectl label ns {name} pod-security.kubernetes.io/enforce={level}")
        self.notes = self.helm("install")
        self.url = f"http://{self.get(f'service/{name}')['spec']['clusterIP']}:{values['port']}"

    def helm(self, verb: str, **values: object) -> str:
        return self.kube(
            f"helm {verb} -n {self.name} {self.name} {ROOT}/charts/outlive -f -", json.dumps(self.values | values)
        )

    def kubectl(self, words: str) -> str:
        return self.kube(f"kubectl -n {self.name} {words}")

    def get(self, what: str) -> Any:
        return json.loads(self.kubectl(f"get {what} -o json"))

    def pods(self) -> dict[str, Any]:
        return {pod["metadata"]["name"]: pod for pod in self.get("pods -l app.kubernetes.io/name=outlive")["items"]}

    def whole(self, count: int = 3) -> list[dict[str, Any]]:
        """Wait until so many pods are ready and are all the voters; return their status, the leader's first."""

        def look() -> list[dict[str, Any]]:
            self.kubectl(f"wait --for=jsonpath={{.status.readyReplicas}}={count} sts/{self.name} --timeout=180s")
            with suppress(AssertionError):  # Kubernetes may not have noticed yet that this pod is gone
                line = f"kubectl -n {self.name} exec {self.name}-0 -- /outlive/bin/outlive status -o json"
                rows = json.loads(self.kube(f"timeout 15 {line}"))["replicas"]
                ready = [row["state"] for row in rows] == ["ready"] * count
                if ready and all(member["role"] == "voter" for member in rows[0]["members"]["members"]):
                    return sorted(rows, key=lambda row: row["role"] != "leader")
            return []

        return eventually(look, 180, f"{self.name} has {count} replicas")

    def leader(self) -> str:
        """Return the leader's pod, once all are there."""
        return str(self.whole()[0]["host"]).partition(".")[0]

    def node(self, pod: str) -> str:
        return str(self.pods()[pod]["spec"]["nodeName"])

    def sidecar(self, pod: str) -> psutil.Process:
        for process in self.kube.init(self.node(pod)).children(recursive=True):
            with suppress(psutil.Error):
                if "serve" in process.cmdline()[:3] and process.environ().get("POD_NAME") == pod:
                    return process
        raise AssertionError(f"{pod} has no sidecar")

    def uninstall(self) -> None:
        self.kube(f"helm uninstall -n {self.name} {self.name}")
