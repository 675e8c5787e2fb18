"""The kubernetes executor against a real cluster."""

import asyncio
import contextlib
import json
import os
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest
import yaml
from msgspec.structs import replace

from executor.base.interface import Assignment, Outcome, OutcomeKind, Remote, Unavailable
from executor.kubernetes import api
from executor.kubernetes.attempt import Limits
from executor.kubernetes.executor import KubernetesExecutor
from executor.kubernetes.status import Pod
from tests.support.cluster.conditions import until
from tests.support.kubectl import BUSYBOX_IMAGE, Json, job_template, kubectl, objects, restarting_template
from tests.support.ports import free_port

FOREVER = "echo up; sleep 600"


class Attempt:
    """An attempt that runs in the background, and its output."""

    def __init__(self, executor: KubernetesExecutor, assignment: Assignment) -> None:
        assert assignment.remote is not None
        self.assignment, self.remote, self.text = assignment, assignment.remote, ""
        self.namespace, _, self.name = self.remote.handle.partition("/")
        self.task = asyncio.create_task(executor.run(assignment, self))

    def write(self, data: bytes) -> None:
        self.text += data.decode()

    def skip(self, size: int) -> None:
        raise AssertionError

    async def outcome(self) -> Outcome:
        return await asyncio.wait_for(self.task, 120)

    async def wait_for(self, text: str) -> None:
        async def poll() -> bool:
            return text in self.text

        await until(f"the output has {text!r}", poll, 60)

    async def objects(self, kind: str) -> list[Json]:
        return await objects(kind, f"horae/attempt={self.name}", self.namespace)

    async def take_over(self, executor: KubernetesExecutor, **remote: Any) -> Attempt:
        self.task.cancel()
        await asyncio.wait([self.task])
        taken = Remote(handle=self.remote.handle, is_takeover=True, **remote)
        return Attempt(executor, replace(self.assignment, remote=taken, fence_token=8))


def start(executor: KubernetesExecutor, template: Json, namespace: str = "default", **fields: Any) -> Attempt:
    target = {"type": "kubernetes", "namespace": namespace, "job_template": template}
    assignment = Assignment(
        run_id="run-1",
        job_id="job1",
        attempt=1,
        fence_token=7,
        due_at="2026-11-30T01:00:00.000Z",
        target=target,
        args=b'{"text": "$(REGION) $$"}',
        timeout_s=100,
        started_ms=0,
        remote=Remote(handle=executor.new_handle(target, "Nightly report!")),
    )
    return Attempt(executor, replace(assignment, **fields))


@pytest.fixture
async def executor() -> AsyncIterator[KubernetesExecutor]:
    created = KubernetesExecutor(Path(os.environ["KUBECONFIG"]), Limits(start_error_s=3, pull_error_s=12))
    yield created
    await created.close()


def kubeconfig_with(folder: Path, *, user: Json | None = None, server: str | None = None) -> Path:
    config = yaml.safe_load(Path(os.environ["KUBECONFIG"]).read_text())
    config["users"][0]["user"] = user or config["users"][0]["user"]
    config["clusters"][0]["cluster"] |= {"server": server} if server else {}
    (folder / "kubeconfig").write_text(json.dumps(config))
    return folder / "kubeconfig"


async def test_template_is_unchanged_and_the_job_is_removed_after_its_result(executor: KubernetesExecutor) -> None:
    kubectl("create", "secret", "generic", "db", "--from-literal=password=hunter2")
    env = [
        {"name": "REGION", "value": "eu"},
        {"name": "COPY", "value": "$(HORAE_RUN_ID)"},
        {"name": "PASSWORD", "valueFrom": {"secretKeyRef": {"name": "db", "key": "password"}}},
    ]
    script = 'echo "$(REGION) ${COPY} $PASSWORD $HORAE_FENCE_TOKEN"; printf %s "$HORAE_ARGS"'
    attempt = start(executor, job_template(script, container={"env": env}, ttlSecondsAfterFinished=0))
    assert await attempt.outcome() == Outcome(kind=OutcomeKind.SUCCEEDED, status=0)
    assert attempt.text == 'eu run-1 hunter2 7\n{"text": "$(REGION) $$"}\n'
    (job,) = await attempt.objects("jobs")
    assert job["spec"]["template"]["spec"]["containers"][0]["command"][2] == script
    assert job["spec"]["activeDeadlineSeconds"] == 100
    executor.release("run-1", attempt.remote.handle)

    async def is_removed() -> bool:
        return not await attempt.objects("jobs,pods")

    await until("the Job is removed", is_removed, 30)


async def test_logs_of_init_containers_sidecars_and_retries(executor: KubernetesExecutor) -> None:
    init = {"name": "setup", "image": BUSYBOX_IMAGE, "command": ["echo", "ready"]}
    sidecar = {"name": "proxy", "image": BUSYBOX_IMAGE, "command": ["sh", "-c", FOREVER], "restartPolicy": "Always"}
    several = start(executor, job_template("echo done; exit 4", pod={"initContainers": [init, sidecar]}))
    retried = start(executor, job_template("echo try; exit 3", backoffLimit=1))
    restarted = start(executor, restarting_template(first="until test -e /v/seen; do sleep 1; done; sleep 1"))
    long_line = start(executor, job_template("head -c 200000 /dev/zero | tr '\\0' x; echo; echo end"))

    assert (await several.outcome()).detail == "BackoffLimitExceeded: container main exited with code 4"
    assert several.text.startswith("[setup] ready\n")
    assert sorted(several.text.splitlines()) == ["[main] done", "[proxy] up", "[setup] ready"]
    assert (await retried.outcome()).status == 3
    assert [line.split()[-1] for line in retried.text.splitlines()] == ["try", "try"]
    await restarted.wait_for("first")  # The kubelet deletes this log when the second instance exits.
    await asyncio.to_thread(kubectl, "exec", f"job/{restarted.name}", "--", "touch", "/v/seen")
    assert (await restarted.outcome()).kind is OutcomeKind.SUCCEEDED
    assert restarted.text == "first\nsecond\n"
    await long_line.outcome()
    assert long_line.text == "x" * 200_000 + "\nend\n"


async def test_pods_are_read_in_pages_and_without_their_template(
    executor: KubernetesExecutor, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(api, "PAGE_ITEMS", 2)
    attempt = start(executor, job_template("echo up #" + "x" * 100_000, parallelism=3, completions=3))
    assert (await attempt.outcome()).kind is OutcomeKind.SUCCEEDED
    assert attempt.text.count("up\n") == 3
    client = api.KubernetesApi(Path(os.environ["KUBECONFIG"]))
    pods = await client.list_all("/api/v1/namespaces/default/pods", Pod, labelSelector=f"horae/attempt={attempt.name}")
    await client.close()
    assert len(pods) == 3 and len(json.dumps(pods)) < 20_000


async def test_exit_reasons(executor: KubernetesExecutor) -> None:
    kubectl("create", "namespace", "strict")
    kubectl("label", "namespace", "strict", "pod-security.kubernetes.io/enforce=restricted")
    secret_env = {"envFrom": [{"secretRef": {"name": "absent"}}]}
    volume = {"volumes": [{"name": "v", "secret": {"secretName": "absent"}}]}
    mount = {"volumeMounts": [{"name": "v", "mountPath": "/v"}]}
    memory = {"resources": {"limits": {"memory": "24Mi"}}}
    failed, timed_out = OutcomeKind.FAILED, OutcomeKind.TIMED_OUT
    cases = [
        (failed, "code 137 (OOMKilled)", job_template("sleep 1; exec tail /dev/zero", container=memory), {}),
        (failed, "horae.test/absent", job_template("", container={"image": "horae.test/absent:1"}), {}),
        (failed, "InvalidImageName", job_template("", container={"image": "Not/Valid"}), {}),
        (failed, 'secret "absent" not found', job_template("", container=secret_env), {}),
        (failed, "FailedMount", job_template("", container=mount, pod=volume), {}),
        (failed, "violates PodSecurity", job_template(""), {"namespace": "strict"}),
        (failed, "must be greater than or equal to 0", job_template("", backoffLimit=-1), {}),
        (failed, 'unknown field "spec.backofLimit"', job_template("", backofLimit=1), {}),
        (timed_out, "Unschedulable", job_template("", pod={"nodeSelector": {"gpu": "yes"}}), {"timeout_s": 8}),
        (timed_out, "DeadlineExceeded", job_template(FOREVER, activeDeadlineSeconds=3), {}),
        (timed_out, "within the timeout", job_template(FOREVER), {"timeout_s": 5.1}),
    ]
    attempts = [start(executor, template, **fields) for _, _, template, fields in cases]
    wrong = []
    for (kind, text, _, _), attempt in zip(cases, attempts, strict=True):
        outcome = await attempt.outcome()
        wrong += (
            []
            if (outcome.kind, outcome.is_unsent) == (kind, False) and text in str(outcome.detail)
            else [(text, outcome)]
        )
        assert all(pod["status"]["phase"] == "Failed" for pod in await attempt.objects("pods"))
    assert not wrong


def create_namespace(name: str, quota: str | None = None) -> None:
    kubectl("create", "namespace", name)
    kubectl("wait", "--for=create", "serviceaccount/default", "-n", name)
    if quota is not None:
        kubectl("create", "quota", "limit", f"--hard={quota}", "-n", name)
        kubectl("wait", "--for=jsonpath={.status.used}", "quota/limit", "-n", name)


async def refusal(executor: KubernetesExecutor, namespace: str) -> str:
    """Return the detail of an attempt that must be unsent."""
    attempt = start(executor, job_template("echo ran"), namespace)
    outcome = await attempt.outcome()
    assert (outcome.kind, outcome.is_unsent, await attempt.objects("jobs")) == (OutcomeKind.FAILED, True, [])
    return str(outcome.detail)


async def test_job_over_a_quota_is_unsent_unless_an_earlier_request_may_arrive(executor: KubernetesExecutor) -> None:
    create_namespace("no-jobs", "count/jobs.batch=0")
    assert "exceeded quota" in await refusal(executor, "no-jobs")
    taken = await start(executor, job_template("echo ran"), "no-jobs").take_over(executor)
    await taken.wait_for("exceeded quota")
    kubectl("delete", "quota", "limit", "-n", "no-jobs")
    assert (await taken.outcome()).kind is OutcomeKind.SUCCEEDED
    assert taken.text.count("ran\n") == 1


async def test_job_in_a_missing_or_terminating_namespace_is_unsent(executor: KubernetesExecutor) -> None:
    assert "not found" in await refusal(executor, "leaving")
    kept = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "leaving", "finalizers": ["horae.test/keep"]}}
    kubectl("create", "-f", "-", stdin=json.dumps(kept))
    kubectl("delete", "namespace", "leaving", "--wait=false")
    assert "being terminated" in await refusal(executor, "leaving")


async def test_job_is_unsent_while_an_admission_webhook_is_down(executor: KubernetesExecutor) -> None:
    create_namespace("hooked")
    hook = {
        "name": "down.horae.test",
        "clientConfig": {"url": f"https://127.0.0.1:{free_port()}/"},
        "rules": [{"apiGroups": ["batch"], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["jobs"]}],
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "hooked"}},
        "admissionReviewVersions": ["v1"],
        "sideEffects": "None",
    }
    kind = {"apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration"}
    kubectl("create", "-f", "-", stdin=json.dumps(kind | {"metadata": {"name": "down"}, "webhooks": [hook]}))

    async def is_in_effect() -> bool:
        probe = start(executor, job_template(""), "hooked")
        return (await probe.outcome()).kind is not OutcomeKind.SUCCEEDED

    await until("the API server calls the webhook", is_in_effect, 60)
    assert "failed calling webhook" in await refusal(executor, "hooked")


async def test_pod_over_a_quota_waits_and_is_unsent_at_the_timeout(executor: KubernetesExecutor) -> None:
    create_namespace("no-pods", "pods=0")
    expired = await start(executor, job_template("echo ran"), "no-pods", timeout_s=8).outcome()
    assert (expired.kind, expired.is_unsent) == (OutcomeKind.TIMED_OUT, True)
    assert "exceeded quota" in str(expired.detail)
    waiting = start(executor, job_template("echo ran; sleep 600"), "no-pods", timeout_s=25)
    await waiting.wait_for("exceeded quota")
    kubectl("delete", "quota", "limit", "-n", "no-pods")
    await waiting.wait_for("ran\n")
    started = await waiting.outcome()
    assert (started.kind, started.is_unsent) == (OutcomeKind.TIMED_OUT, False)


async def test_pod_waits_for_its_image() -> None:
    executor, image = KubernetesExecutor(Path(os.environ["KUBECONFIG"]), Limits(start_error_s=0)), "localhost:1/late:1"
    attempt = start(executor, job_template("echo ran", container={"image": image, "imagePullPolicy": "IfNotPresent"}))
    await attempt.wait_for(image)
    tagging = await asyncio.create_subprocess_exec("ctr", "-n", "k8s.io", "images", "tag", BUSYBOX_IMAGE, image)
    assert await tagging.wait() == 0
    assert (await attempt.outcome()).kind is OutcomeKind.SUCCEEDED
    await executor.close()


async def test_takeover_keeps_the_pod_and_a_stop_waits_for_it(executor: KubernetesExecutor) -> None:
    script = "trap 'sleep 2; echo bye; exit 1' TERM; echo up; sleep 600 & wait"
    first = start(executor, job_template(script, pod={"terminationGracePeriodSeconds": 30}))
    await first.wait_for("up")
    (pod,) = await first.objects("pods")
    second = await first.take_over(executor)
    await second.wait_for("up")
    assert [found["metadata"]["uid"] for found in await second.objects("pods")] == [pod["metadata"]["uid"]]
    second.remote.stop.set()
    assert (await second.outcome()).kind is OutcomeKind.CANCELLED
    assert second.text == "up\nbye\n"
    assert await second.objects("jobs") == []

    assert (await (await second.take_over(executor, may_create=False)).outcome()).kind is OutcomeKind.LOST
    created = await second.take_over(executor)
    await created.wait_for("up")
    foreign = Attempt(executor, replace(created.assignment, run_id="run-2", timeout_s=0))
    assert "does not belong" in str((await foreign.outcome()).detail)
    await asyncio.to_thread(kubectl, "delete", "job", created.name)
    assert "was deleted" in str((await created.outcome()).detail)


class Relay:
    """A TCP relay to the API server that can be cut."""

    def __init__(self) -> None:
        self.is_up = True
        self._writers: list[asyncio.StreamWriter] = []
        self._target = urlsplit(kubectl("config", "view", "-o", "jsonpath={.clusters[0].cluster.server}"))

    def cut(self) -> None:
        self.is_up = False
        while self._writers:
            self._writers.pop().transport.abort()

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if not self.is_up:
            writer.transport.abort()
            return
        self._writers.append(writer)
        responses, requests = await asyncio.open_connection(self._target.hostname, self._target.port)
        self._writers.append(requests)
        await asyncio.gather(self._copy(reader, requests), self._copy(responses, writer))

    async def _copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError):
            while (data := await reader.read(65536)) and not writer.is_closing():
                writer.write(data)
        writer.close()


async def test_an_api_outage_delays_the_attempt_without_losing_or_repeating_output(tmp_path: Path) -> None:
    relay = Relay()
    async with await asyncio.start_server(relay.serve, "127.0.0.1") as server:
        url = f"https://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        executor = KubernetesExecutor(kubeconfig_with(tmp_path, server=url))
        relay.cut()
        with pytest.raises(Unavailable):
            await executor.reap()
        assert "cannot reach" in await refusal(executor, "default")
        attempt = start(executor, job_template("for i in `seq 80`; do echo line $i; sleep 0.1; done"))
        for number in (10, 30):
            relay.is_up = True
            await attempt.wait_for(f"line {number}\n")
            relay.cut()
            await asyncio.sleep(1)
        relay.is_up = True
        assert (await attempt.outcome()).kind is OutcomeKind.SUCCEEDED
        lines = [line for line in attempt.text.splitlines() if not line.startswith("horae: cannot reach")]
        assert lines == [f"line {number}" for number in range(1, 81)]
        await executor.close()
        relay.cut()


@pytest.mark.parametrize("source", ["tokenFile", "exec"])
async def test_documented_role_is_enough_and_tokens_can_rotate(tmp_path: Path, source: str) -> None:
    namespace, token = source.lower(), tmp_path / "token"
    role = Path("docs/how-to/kubernetes.md").read_text().partition("```yaml\napiVersion: rbac")[2].partition("```")[0]  # noqa: ASYNC240
    kubectl("create", "namespace", namespace)
    kubectl("apply", "-n", namespace, "-f", "-", stdin="apiVersion: rbac" + role)
    kubectl("create", "serviceaccount", "horae", "-n", namespace)
    kubectl("create", "rolebinding", "horae", "--role=horae", f"--serviceaccount={namespace}:horae", "-n", namespace)
    version = "client.authentication.k8s.io/v1"
    credential = json.dumps({"apiVersion": version, "kind": "ExecCredential", "status": {"token": "%s"}})
    plugin = {"apiVersion": version, "command": "sh", "args": ["-c", f"printf '{credential}' $(cat {token})"]}
    user = {source: plugin if source == "exec" else str(token)}
    executor = KubernetesExecutor(kubeconfig_with(tmp_path, user=user))
    token.write_text("expired")
    with pytest.raises(Unavailable, match="Unauthorized"):
        await executor.reap()
    assert "Unauthorized" in await refusal(executor, namespace)
    token.write_text(kubectl("create", "token", "horae", "-n", namespace))
    attempt = start(executor, job_template(FOREVER), namespace)
    await attempt.wait_for("up\n")

    # The log continues after the token that opened its stream is revoked.
    kubectl("delete", "serviceaccount", "horae", "-n", namespace)

    async def is_revoked() -> bool:
        try:
            await executor.reap()
        except Unavailable as error:
            return "Unauthorized" in str(error)
        return False

    await until("the API server rejects the token", is_revoked, 60)
    kubectl("create", "serviceaccount", "horae", "-n", namespace)
    token.write_text(kubectl("create", "token", "horae", "-n", namespace))
    kubectl("exec", "-n", namespace, f"job/{attempt.name}", "--", "sh", "-c", "echo later >/proc/1/fd/1")
    await attempt.wait_for("up\nlater\n")
    attempt.remote.stop.set()
    assert (await attempt.outcome()).kind is OutcomeKind.CANCELLED
    assert "forbidden" in await refusal(executor, "default")
    await executor.close()
