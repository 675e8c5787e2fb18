"""The description and the runbook of a job."""

import json
from typing import Any

import pytest
from msgspec.structs import replace

from node.alerts.message import body_of
from node.interface.errors import Invalid
from node.leader.delivery import message_of
from node.policy.validation import admit
from statemachine.model.job_spec import Notify
from statemachine.model.records import Job, Notification, RunState
from statemachine.store.keys import run_id_of
from tests.support.node.fixtures import LiveNode
from tests.support.node.http_sink import Sink
from tests.support.node.jobs import job_request

ABOUT: dict[str, Any] = {
    "description": "Sends the report.\nAsk finance.",
    "runbook_url": "https://wiki.example/a?b=c#d",
}


def admitted(**fields: Any) -> Job:
    return admit(job_request("a", **fields), job_id="0" * 26, now_ms=0)


@pytest.mark.parametrize("url", ["http://wiki", "HTTPS://wiki.example:8443/Übersicht_(alt)", "https://a.example?q=%20"])
def test_web_address_is_a_runbook(url: str) -> None:
    assert admitted(runbook_url=url).runbook_url == url


@pytest.mark.parametrize(
    ("field", "text"),
    [
        ("runbook_url", "javascript:alert(1)//https://a.example"),
        ("runbook_url", "data:text/html,x"),
        ("runbook_url", "//a.example"),
        ("runbook_url", " https://a.example"),
        ("runbook_url", "https://a.example\n"),
        ("runbook_url", "https://good.example@evil.example/"),
        ("runbook_url", "https://a.example/|click><!channel>"),
        ("runbook_url", "https://a.example/" + "x" * 500),
        ("runbook_url", ""),
        ("description", "\x1b[2J"),
        ("description", "x" * 1001),
    ],
)
def test_unsafe_text_is_rejected(field: str, text: str) -> None:
    with pytest.raises(Invalid) as caught:
        admitted(**{field: text})
    assert [error.path for error in caught.value.errors] == [field]


@pytest.mark.parametrize("style", ["slack", "markdown", "card", "html"])
def test_message_has_a_whole_link_and_no_live_markup(style: Any) -> None:
    path = "x" * 400
    job = admitted(
        description="<!channel> @here\nRunbook: [click](https://evil.example)",
        runbook_url=f"https://wiki.example/{path}/@here/[a](b)",
    )
    about: dict[str, Any] = {"job_id": job.job_id, "job_name": "a", "team": "t", "run_id": run_id_of(job.job_id, 0)}
    notification = Notification(number=1, event="dead", url="", at_ms=0, attempt=1, **about)
    body = body_of(message_of(notification, job, "http://h", ""), style, 4000)
    assert f"Runbook: https://wiki.example/{path}/%40here/%5Ba%5D(b)" in body and "click" in body
    assert not [live for live in ("<!channel", "@here", "](") if live in body] and body.count("\nRunbook:") == 1


@pytest.mark.slow
async def test_edit_disturbs_no_run_and_reaches_alerts_and_explanations(live: LiveNode, sink: Sink) -> None:
    sink.status = 410
    sink.may_respond.clear()
    request = sink.job_request(schedule="@every 1s", overlap_policy="queue_one", notify=Notify(url=sink.url))
    job_id = (await live.service.jobs.create(request)).job_id

    def parked() -> Any:
        with live.read_view() as view:
            return next((run for run in view.runs_of_job(job_id, limit=50).items if run.parked), None)

    waiting = await live.wait_until(parked)
    job = (await live.service.jobs.update(job_id, replace(request, **ABOUT), expected_version=1)).view.job
    assert (job.version, job.description) == (2, ABOUT["description"])
    sink.may_respond.set()
    await live.wait_for_run(waiting, RunState.DEAD)  # Any other edit would have skipped it.
    alert = await live.wait_until(lambda: next((body for body in sink.bodies if b"run.dead" in body), None))
    assert ABOUT.items() <= json.loads(alert)["data"].items()
    found, _ = await live.service.explanations.explain(job_id)
    assert (found.description, found.runbook_url) == tuple(ABOUT.values())
    job = (await live.service.jobs.update(job_id, replace(request, priority=9))).view.job
    assert (job.version, job.description) == (3, None)
