"""Targets that refuse a retry, on a real node."""

from typing import Any

import pytest

from executor.http.executor import HttpExecutor
from node.explain.job import current_error
from node.interface.runs import Completion
from node.policy.validation import admit, with_no_retry_default
from node.service.core.reads import stored_job
from statemachine.model.job_spec import Notify
from statemachine.model.records import Job, JobError, Run, RunState
from statemachine.model.targets import HttpTarget, NoopTarget, Target
from tests.support.executor.servers import assignment, run_as
from tests.support.node.explanations import codes, finding
from tests.support.node.fixtures import LiveNode
from tests.support.node.http_sink import Sink
from tests.support.node.jobs import job_request

pytestmark = pytest.mark.slow
NEVER = {"Horae-Retry": "never"}
BY_HEADER = "not_retryable: the target sent Horae-Retry: never"


async def started(live: LiveNode, name: str, **target: Any) -> Run:
    request = job_request(name, target=HttpTarget(**target), max_retries=1, backoff_base_s=0)
    return await live.service.jobs.run_now((await live.service.jobs.create(request)).job_id)


async def test_status_list_and_header_decide_whether_a_failure_is_retried(live: LiveNode, sink: Sink) -> None:
    cases: list[tuple[int, dict[str, str], str | None, int, str | None]] = [
        (410, {}, None, 1, "not_retryable: 410 is in no_retry_codes"),
        (404, {}, None, 2, "failed"),
        (410, {}, "none", 2, "failed"),
        (422, {}, "400-403,422", 1, "not_retryable: 422 is in no_retry_codes"),
        (503, NEVER, "none", 1, BY_HEADER),
        (500, {"horae-retry": "NEVER"}, None, 1, BY_HEADER),
        (500, {"Horae-Retry": "later"}, None, 2, "failed"),
        (200, NEVER, "2xx", 1, None),
    ]
    for number, (status, headers, listed, calls, reason) in enumerate(cases):
        sink.status, sink.headers, before = status, headers, len(sink.seen)
        run = await started(live, f"job {number}", url=sink.url, no_retry_codes=listed)
        run = await live.wait_for_run(run, RunState.DEAD if reason else RunState.SUCCEEDED)
        assert (len(sink.seen) - before, run.reason) == (calls, reason), number


async def test_refused_run_is_listed_explained_and_redriven(live: LiveNode, sink: Sink) -> None:
    sink.status = 410
    run = await live.wait_for_run(await started(live, "gone", url=sink.url), RunState.DEAD)
    assert run.death is not None and run.death.cause == "HTTP 410"
    found, _ = await live.service.explanations.explain(run.job_id)
    assert codes(found) == ["http_status", "not_retryable"]
    assert finding(found, "not_retryable").commands == [f"horae run redrive {run.run_id}"]

    def last_error() -> JobError | None:
        with live.read_view() as view:
            return current_error(view, stored_job(view, run.job_id))

    error = await live.wait_until(last_error)
    assert (error.reason, error.detail) == ("not_retryable", "HTTP 410 Gone")
    sink.status = 200
    await live.service.runs.redrive(run.run_id)
    await live.wait_for_run(run, RunState.SUCCEEDED)


async def test_alert_says_why_there_was_no_retry(live: LiveNode, sink: Sink) -> None:
    sink.status = 410
    receiver = Notify(url=sink.url)
    job = await live.service.jobs.create(job_request("gone", target=HttpTarget(url=sink.url), notify=receiver))
    await live.service.jobs.run_now(job.job_id)
    await live.wait_until(lambda: next((body for body in sink.bodies if b"not_retryable: 410" in body), None))


async def test_token_endpoint_cannot_refuse_a_retry(sink: Sink) -> None:
    sink.status, sink.headers = 410, NEVER
    oauth2, http = {"token_url": sink.url, "client_id": "cron", "client_secret": "key"}, HttpExecutor()
    outcome, _ = await run_as("a", http, assignment(sink.url, oauth2=oauth2))
    await http.close()
    assert (outcome.status, outcome.refuses_retry) == (None, False) and "410" in str(outcome.detail)


@pytest.mark.parametrize(("outcome", "state"), [("failed", RunState.DEAD), ("succeeded", RunState.SUCCEEDED)])
async def test_completion_can_refuse_a_retry(live: LiveNode, sink: Sink, outcome: Any, state: RunState) -> None:
    sink.status, sink.headers = 202, {"Horae-Completion": "async"}
    run = await live.wait_for_run(await started(live, "async", url=sink.url), RunState.RUNNING)
    for _ in range(2):
        run = await live.service.runs.complete(run.run_id, token=1, completion=Completion(outcome=outcome, retry=False))
        assert run.state is state
    assert run.reason == ("not_retryable: the target reported retry: false" if outcome == "failed" else None)


def test_only_new_http_jobs_get_the_default() -> None:
    def job(target: Target) -> Job:
        return admit(job_request("a", target=target), job_id="0" * 26, now_ms=0)

    old, listed = job(HttpTarget(url="http://a/")), job(HttpTarget(url="http://a/", no_retry_codes="4xx"))
    assert with_no_retry_default(old, old) == old and with_no_retry_default(listed, old) == listed
    for before in (None, listed, job(NoopTarget())):
        assert with_no_retry_default(old, before).target == HttpTarget(url="http://a/", no_retry_codes="410")
