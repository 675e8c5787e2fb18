"""The endpoint accepts only what the server's own request builder has signed."""

from __future__ import annotations

import base64
import io
import json
import time
from typing import Any

import fastapi
import flask
import httpx
import pytest
from msgspec.structs import replace

from executor.http.request import build_call
from horae_sdk.tasks import Tasks
from horae_sdk.tasks.endpoint import BODY_BYTES_MAX
from horae_sdk.tasks.runner import Attempt, Runner
from horae_sdk.tasks.signing import signing_keys
from tests.support.executor.servers import assignment

NEW, OLD = "the new signing secret", "the old signing secret"
tasks = Tasks("app", url="http://app/horae", signing_secret=[NEW, OLD], addresses="http://balancer")


@tasks.task
def remind(customer: int) -> None: ...


@tasks.task
def refund(customer: int) -> None: ...


@pytest.fixture(autouse=True)
def accepted(monkeypatch: pytest.MonkeyPatch) -> list[Attempt]:
    attempts: list[Attempt] = []
    monkeypatch.setattr(Runner, "accept", lambda _, attempt: attempts.append(attempt) is None)
    return attempts


def signed(secret: str = NEW, application: str = "app", age_s: float = 0, **args: Any) -> tuple[dict[str, str], bytes]:
    key = "whsec_" + base64.b64encode(signing_keys(application, secret)[0]).decode()
    body = json.dumps({"task": "remind", "arguments": {"customer": 1}} | args).encode()
    attempt = replace(assignment("http://app/horae", signing_secret=key), api_urls=("http://n1",), completion_token="t")
    request = build_call(attempt.target, body).prepare().encode(attempt, time.time() - age_s)
    return dict(line.split(": ", 1) for line in request.decode().partition("\r\n\r\n")[0].split("\r\n")[1:]), body


@pytest.mark.parametrize("secret", [NEW, OLD])
def test_signed_request_is_accepted(accepted: list[Attempt], secret: str) -> None:
    _, status, headers = tasks.handle(*signed(secret))
    assert (status, headers["Horae-Completion"]) == (202, "async")
    [attempt] = accepted
    run = attempt.run
    assert (run.run_id, run.attempt, run.fence_token) == ("0193f2aa-01JD", 2, 7)
    assert run.due_at.isoformat() == "2026-11-30T01:00:00+00:00"
    assert (attempt.addresses, attempt.completion_token) == (["http://balancer", "http://n1"], "t")


@pytest.mark.parametrize("header", list(signed()[0]))
@pytest.mark.parametrize("value", [None, "", "9", "http://attacker/v1/runs/1", "ü\udcff"])
def test_altered_header_is_rejected_or_has_no_effect(accepted: list[Attempt], header: str, value: str | None) -> None:
    headers, body = signed()
    tasks.handle(headers, body)
    altered = {name: text for name, text in (headers | {header: value}).items() if text is not None}
    assert tasks.handle(altered, body).status == (401 if len(accepted) == 1 else 202)
    assert len({(one.task, one.run, *one.addresses, one.completion_token) for one in accepted}) == 1


def test_forged_requests_run_nothing(accepted: list[Attempt]) -> None:
    (headers, body), (other_headers, other_body) = signed(), signed(task="refund")
    forged = [
        (headers, other_body),
        (headers, body.replace(b"1", b"2")),
        (other_headers | {"Horae-Signature": headers["Horae-Signature"]}, other_body),
        signed("another signing secret"),
        signed(application="other"),
        signed(age_s=400),
        signed(age_s=-400),
        ({}, body),
    ]
    assert ([tasks.handle(*request).status for request in forged], accepted) == ([401] * len(forged), [])


@pytest.mark.parametrize(
    ("args", "status", "header", "named"),
    [
        ({"task": "newer"}, 503, "Retry-After", "newer"),
        ({"arguments": {"customer": 1, "newer": 1}}, 503, "Retry-After", "newer"),
        ({"arguments": {"customer": "1"}}, 503, "Retry-After", "customer"),
        ({"task": None}, 400, "Horae-Retry", "task"),
    ],
)
def test_call_that_does_not_fit_runs_nothing(
    accepted: list[Attempt], args: dict[str, Any], status: int, header: str, named: str
) -> None:
    response = tasks.handle(*signed(**args))
    assert (response.status, header in response.headers, named in response.text, accepted) == (status, True, True, [])


async def test_views_stop_reading_a_large_body() -> None:
    async def endless() -> Any:
        for _ in range(100):
            yield bytes(BODY_BYTES_MAX // 4)
        raise AssertionError("the whole body was read")

    (asgi := fastapi.FastAPI()).add_route("/horae", tasks.fastapi_view, ["POST"])
    async with httpx.AsyncClient(transport=httpx.ASGITransport(asgi)) as client:
        assert (await client.post("http://app/horae", content=endless())).status_code == 413
    (wsgi := flask.Flask("app")).post("/horae")(tasks.flask_view)
    body = io.BytesIO(bytes(10 * BODY_BYTES_MAX))
    assert wsgi.test_client().post("/horae", input_stream=body).status_code == 413
    assert body.tell() <= 2 * BODY_BYTES_MAX
