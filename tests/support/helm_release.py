"""A release of the Helm chart on the test cluster."""

import asyncio
import base64
import json
import ssl
import tempfile
from typing import Any

from horae_sdk import AsyncClient
from tests.support.kubectl import kubectl, run
from tests.support.paths import ROOT

CHART = ROOT / "deploy/helm/horae"
TIMEOUT_S = 240
VOLUMES = 5


class Release:
    """The release `horae`, in a new namespace that enforces the restricted Pod Security Standard."""

    def __init__(self, namespace: str) -> None:
        self.namespace = namespace
        self.host = f"horae.{namespace}.svc.cluster.local"
        kubectl("create", "namespace", namespace)
        kubectl("label", "namespace", namespace, "pod-security.kubernetes.io/enforce=restricted")
        for number in range(VOLUMES):
            self._add_volume(f"data-horae-{number}")
        # If the scheduler misses the binding of a pod's claim, it tries the pod again only after five minutes.
        self.kubectl("wait", "--for=jsonpath={.status.phase}=Bound", "pvc", "--all", f"--timeout={TIMEOUT_S}s")

    def _add_volume(self, claim: str) -> None:
        """Create a volume, and the claim that the StatefulSet will use."""
        hosts = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
        spec = {
            "capacity": {"storage": "10Gi"},
            "accessModes": ["ReadWriteOnce"],
            "claimRef": {"namespace": self.namespace, "name": claim},
            "local": {"path": tempfile.mkdtemp(dir="/var/lib")},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [hosts]}},
        }
        volume = {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"generateName": "v"}, "spec": spec}
        kubectl("create", "-f", "-", stdin=json.dumps(volume))
        spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Gi"}}}
        request = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": claim}, "spec": spec}
        kubectl("-n", self.namespace, "create", "-f", "-", stdin=json.dumps(request))

    def kubectl(self, *arguments: str) -> str:
        return kubectl("-n", self.namespace, *arguments)

    async def apply(self, *, wait: bool = True, **values: Any) -> None:
        """Install or upgrade the release with exactly these values, and wait until all pods are updated and ready."""
        command = ("helm", "upgrade", "--install", "horae", str(CHART), "-n", self.namespace, "--reset-values")
        waiting = ("--wait", f"--timeout={TIMEOUT_S}s") if wait else ()
        await asyncio.to_thread(run, *command, *waiting, "-f", "-", stdin=json.dumps(values))

    def uninstall(self) -> None:
        run("helm", "uninstall", "horae", "-n", self.namespace, "--ignore-not-found", "--cascade=foreground")
        # Helm 4.2's --wait sometimes fails at once, while a resource is still terminating.
        kinds = "statefulsets,deployments,pods,services"
        self.kubectl("wait", "--for=delete", kinds, "--all", f"--timeout={TIMEOUT_S}s")

    def member_logs(self) -> str:
        selector = "app.kubernetes.io/component=member"
        running = self.kubectl("get", "pods", "-l", selector, "--field-selector=status.phase=Running", "-o", "name")
        return "".join(self.kubectl("logs", pod) for pod in running.split())

    def secret(self, name: str, key: str) -> str:
        return base64.b64decode(json.loads(self.kubectl("get", "secret", name, "-o", "json"))["data"][key]).decode()

    def pod_addresses(self, component: str = "member") -> dict[str, str]:
        """Return the IP address of each pod, by name."""
        pods = json.loads(self.kubectl("get", "pods", "-l", f"app.kubernetes.io/component={component}", "-o", "json"))
        return {pod["metadata"]["name"]: pod["status"].get("podIP") for pod in pods["items"]}

    def tls(self) -> ssl.SSLContext:
        return ssl.create_default_context(cadata=self.secret("horae-tls", "ca.crt"))

    def client(self) -> AsyncClient:
        """Return an administrator's client that goes through the client Service."""
        return AsyncClient(
            f"https://{self.host}:8101", token=self.secret("horae", "admin-token"), tls=self.tls(), retry_s=0
        )
