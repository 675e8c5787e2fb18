"""Answers to the creation of a Job that a real API server rarely gives. tests/kubernetes has the common ones."""

import json
from pathlib import Path

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from executor.base.interface import Assignment, OutcomeKind, Remote
from executor.kubernetes.executor import KubernetesExecutor
from executor.kubernetes.manifest import RUN_ANNOTATION
from tests.support.executor.outputs import RecordedOutput
from tests.support.kubectl import job_template

QUOTA = 403, "Forbidden", 'jobs.batch "a" is forbidden: exceeded quota: q'
ETCD_TIMEOUT = 500, "InternalError", "etcdserver: request timed out"
CREATED = 201, "", ""
COMPLETE = {
    "metadata": {"resourceVersion": "1", "annotations": {RUN_ANNOTATION: "run-1"}},
    "status": {"conditions": [{"type": "Complete", "status": "True"}]},
}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("answers", "expected"),
    [
        ([QUOTA], "unsent"),
        ([(403, "Forbidden", "status unknown for quota: q")], "unsent"),
        ([(403, "Forbidden", "not yet ready to handle request")], "unsent"),
        ([(409, "Conflict", 'Operation cannot be fulfilled on resourcequotas "q"')], "unsent"),
        ([(429, "TooManyRequests", "Too many requests")], "unsent"),
        ([(500, "InternalError", "Internal error occurred: resource quota evaluation timed out")], "unsent"),
        ([(500, "InternalError", 'Internal error occurred: failed calling webhook "a.test"')], "unsent"),
        ([(403, "Forbidden", 'admission webhook "a.test" denied the request: no')], "failed"),
        ([(403, "Forbidden", "ValidatingAdmissionPolicy 'a' with binding 'b' denied request: no")], "failed"),
        ([(413, "RequestEntityTooLarge", "limit is 3145728")], "failed"),
        ([(422, "Invalid", "is invalid")], "failed"),
        ([(409, "AlreadyExists", "already exists")], "succeeded"),
        ([ETCD_TIMEOUT, CREATED], "succeeded"),
        ([ETCD_TIMEOUT, QUOTA, (429, "", ""), CREATED], "succeeded"),
        ([(504, "Timeout", "request did not complete"), (422, "Invalid", "is invalid")], "failed"),
    ],
)
async def test_job_is_unsent_only_if_no_request_can_have_created_it(
    tmp_path: Path, output: RecordedOutput, answers: list[tuple[int, str, str]], expected: str
) -> None:
    names: list[str] = []

    async def respond(request: web.Request) -> web.Response:
        if request.method == "POST":
            status, reason, message = answers[len(names)]
            names.append((await request.json())["metadata"]["name"])
            return web.json_response({"reason": reason, "message": message}, status=status)
        if request.path.endswith("/pods"):
            return web.json_response({"metadata": {}})
        exists = len(names) == len(answers) and answers[-1][1] in ("", "AlreadyExists")
        return web.json_response(COMPLETE) if exists else web.Response(status=404)

    app = web.Application()
    app.router.add_route("*", "/{tail:.*}", respond)
    async with TestServer(app) as server:
        config = {
            "current-context": "c",
            "contexts": [{"name": "c", "context": {"cluster": "c"}}],
            "clusters": [{"name": "c", "cluster": {"server": f"http://127.0.0.1:{server.port}"}}],
        }
        (tmp_path / "kubeconfig").write_text(json.dumps(config))
        executor = KubernetesExecutor(tmp_path / "kubeconfig")
        assignment = Assignment(
            run_id="run-1",
            job_id="job1",
            attempt=1,
            fence_token=7,
            due_at="2026-11-30T01:00:00.000Z",
            target={"type": "kubernetes", "namespace": "n", "job_template": job_template("")},
            args=b"null",
            timeout_s=60,
            started_ms=0,
            remote=Remote(handle="n/a"),
        )
        outcome = await executor.run(assignment, output)
        await executor.close()
    assert ("unsent" if outcome.is_unsent else outcome.kind) == expected
    assert outcome.kind is OutcomeKind.SUCCEEDED or answers[-1][2] in str(outcome.detail)
    assert names == ["a"] * len(answers)
