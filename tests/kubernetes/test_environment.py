"""The test cluster itself. If this fails, the fault is in scripts/with-kubernetes and not in Horae."""

from tests.support.kubectl import BUSYBOX_IMAGE, kubectl


def test_a_pod_resolves_and_reaches_a_service() -> None:
    script = "until nc -w 1 kubernetes.default 443 </dev/null; do sleep 1; done; echo connected"
    kubectl("run", "probe", "--image", BUSYBOX_IMAGE, "--restart=Never", "--", "sh", "-c", script)
    kubectl("wait", "pod/probe", "--for=jsonpath={.status.phase}=Succeeded", "--timeout=40s")
    assert kubectl("logs", "probe").endswith("connected\n")
