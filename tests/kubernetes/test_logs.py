"""The logs of a restarted container, when the status that a node has read no longer matches the kubelet's."""

import asyncio
import json
import os
import secrets
import shutil
from collections.abc import AsyncIterator
from copy import deepcopy
from pathlib import Path
from typing import Any

import pytest

from executor.base.interface import Unavailable
from executor.kubernetes.api import KubernetesApi, Rejected
from executor.kubernetes.logs import PREVIOUS_RETRIES_MAX, JobLogs
from tests.support.cluster.conditions import until
from tests.support.kubectl import Json, job_template, kubectl, objects, restarting_template


class Reader:
    """A Job on the real cluster, whose logs are read only when the test supplies a status."""

    def __init__(self) -> None:
        self.name, self.text = f"logs-{secrets.token_hex(4)}", ""
        self.api = KubernetesApi(Path(os.environ["KUBECONFIG"]))
        self.logs = JobLogs(self.api, self, lambda: None)

    def write(self, data: bytes) -> None:
        self.text += data.decode()

    def skip(self, size: int) -> None:
        raise AssertionError

    async def start(self, template: Json, state: str, restarts: int) -> Json:
        """Create the Job, and return its pod once the container has this status."""
        job = {"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": self.name}, **template}
        kubectl("create", "-f", "-", stdin=json.dumps(job))

        async def find() -> Json | None:
            for pod in await objects("pods", f"job-name={self.name}"):
                for status in pod["status"].get("containerStatuses", ()):
                    if state in status["state"] and status["restartCount"] == restarts:
                        return pod
            return None

        return await until(f"the container is {state}", find, 120)

    async def read(self, pod: Json, **status: object) -> None:
        pod = deepcopy(pod)
        pod["status"]["containerStatuses"][0].update(status)

        async def is_complete() -> bool:
            return self.logs.update([pod])

        await until("the logs are read", is_complete, 60)

    async def follow(self, pod: Json) -> None:
        async def has_output() -> str:
            self.logs.update([pod])
            return self.text

        await until("the first line has arrived", has_output, 60)

    async def kubelet_log(self, pod: Json, **query: str) -> bytes:
        try:
            async with self.api.stream(
                f"/api/v1/namespaces/default/pods/{pod['metadata']['name']}/log", **query
            ) as log:
                return b"".join([chunk async for chunk in log])
        except Rejected:
            return b""

    async def wait_until_first_log_is_deleted(self, pod: Json) -> None:
        async def is_deleted() -> bool:
            return await self.kubelet_log(pod, previous="true") != b"first\n"

        await until("the kubelet has deleted the first log", is_deleted, 120)


@pytest.fixture
async def reader() -> AsyncIterator[Reader]:
    yield (created := Reader())
    created.logs.close()
    await created.api.close()
    kubectl("delete", "job", created.name, "--cascade=foreground")


def gap_note(pod: Json) -> str:
    container = f"container main in pod {pod['metadata']['name']}"
    return f"horae: output may be missing: Kubernetes no longer has every log of {container}\n"


async def test_earlier_output_is_kept_when_the_restarted_container_was_read_first(reader: Reader) -> None:
    pod = await reader.start(restarting_template(second="sleep 600"), "running", restarts=1)
    await until("the container has written", lambda: reader.kubelet_log(pod), 60)
    for restarts in (0, 1):
        await reader.read(pod, restartCount=restarts, state={"terminated": {"containerID": f"id{restarts}"}})
    assert reader.text == "second\n[previous] first\n"


async def test_a_deleted_log_is_reported(reader: Reader) -> None:
    pod = await reader.start(restarting_template(), "terminated", restarts=1)
    await reader.wait_until_first_log_is_deleted(pod)
    await reader.read(pod)
    assert reader.text == "second\n" + gap_note(pod)


async def test_the_current_log_is_read_although_the_previous_one_is_refused(reader: Reader) -> None:
    pod = await reader.start(job_template("echo only"), "terminated", restarts=0)
    await reader.read(pod, restartCount=1)
    assert reader.text == "only\n" + gap_note(pod)


@pytest.mark.parametrize("failures", [PREVIOUS_RETRIES_MAX, PREVIOUS_RETRIES_MAX + 1])
async def test_the_previous_log_is_retried_and_then_reported(reader: Reader, tmp_path: Path, failures: int) -> None:
    pod = await reader.start(restarting_template(second="sleep 600"), "running", restarts=1)
    await until("the container has written", lambda: reader.kubelet_log(pod), 60)
    await reader.api.close()
    reader.api = KubernetesApi(tmp_path / "kubeconfig")  # Each request fails until the file exists.
    reader.logs = JobLogs(reader.api, reader, lambda: None)

    async def has_failed() -> bool:
        return not reader.logs.is_streaming

    for _ in range(failures):
        reader.logs.update([pod])
        await until("the read has failed", has_failed, 60)
    shutil.copy(os.environ["KUBECONFIG"], tmp_path / "kubeconfig")
    await reader.read(pod, state={"terminated": {"containerID": "id"}})
    assert reader.text == ("first\nsecond\n" if failures == PREVIOUS_RETRIES_MAX else "second\n" + gap_note(pod))


async def test_a_stream_fails_if_the_client_closes_as_it_opens(reader: Reader, monkeypatch: pytest.MonkeyPatch) -> None:
    pod = await reader.start(job_template("echo up; sleep 600"), "running", restarts=0)
    send = reader.api._send

    async def send_and_close(*arguments: Any) -> object:
        response = await send(*arguments)
        await reader.api.close()
        return response

    monkeypatch.setattr(reader.api, "_send", send_and_close)
    with pytest.raises(Unavailable):
        await asyncio.wait_for(reader.kubelet_log(pod, follow="true"), 20)


async def test_restarts_between_two_reads_are_reported(reader: Reader) -> None:
    pod = await reader.start(restarting_template(second="sleep 600"), "running", restarts=1)
    await until("the container has written", lambda: reader.kubelet_log(pod), 60)
    await reader.read(pod, restartCount=2, state={"terminated": {"containerID": "id"}})
    assert reader.text == "first\nsecond\n" + gap_note(pod)


async def test_a_silent_container_in_a_crash_loop_has_no_gap(reader: Reader) -> None:
    template = restarting_template(second="sleep 600")
    command = template["spec"]["template"]["spec"]["containers"][0]["command"]
    command[-1] = f"exec >/dev/null; {command[-1]}"
    pod = await reader.start(template, "running", restarts=1)
    for restarts in range(3):
        ended = {"terminated": {"containerID": f"id{restarts}"}}
        await reader.read(pod, restartCount=restarts, state={"waiting": {}}, lastState=ended)
    assert reader.text == ""


async def test_a_log_that_was_read_in_part_is_reported(reader: Reader) -> None:
    pod = await reader.start(restarting_template(first="until test -e /v/go; do sleep 1; done; sleep 1"), "running", 0)
    await reader.follow(pod)
    await reader.api.close()  # This breaks the stream, as a change of credentials does.
    kubectl("exec", pod["metadata"]["name"], "--", "touch", "/v/go")
    kubectl("wait", "--for=condition=Complete", "--timeout=120s", f"job/{reader.name}")
    await reader.wait_until_first_log_is_deleted(pod)
    await reader.read(pod, restartCount=1, state={"terminated": {"containerID": "id"}})
    assert reader.text == "first\nsecond\n" + gap_note(pod)


@pytest.mark.parametrize("is_followed", [True, False])
async def test_a_deleted_pod_is_reported_unless_its_log_was_followed(reader: Reader, is_followed: bool) -> None:
    pod = await reader.start(job_template("echo up; sleep 600"), "running", restarts=0)
    if is_followed:
        await reader.follow(pod)
    kubectl("delete", "pod", pod["metadata"]["name"])
    await reader.read(pod, state={"terminated": {"containerID": "id"}})
    assert reader.text.partition(" of container")[0] == ("up\n" if is_followed else "horae: cannot read the log")
