"""Explanations of attempts that fail in the real executors."""

import asyncio
import socket
import ssl
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from executor.base.watchdog import STALLED_DETAIL, Stalled
from statemachine.model.records import Run, RunState
from statemachine.model.targets import HttpTarget
from tests.support.certificates import Authority
from tests.support.executor.dialing import dialed  # noqa: F401
from tests.support.node.explanations import codes, finding
from tests.support.node.fixtures import LiveNode
from tests.support.node.http_sink import Sink
from tests.support.node.jobs import job_request
from tests.support.ports import free_port


async def first_failure(live: LiveNode, job_id: str) -> Run:
    run_id = (await live.service.jobs.run_now(job_id)).run_id

    def failed() -> Run | None:
        with live.read_view() as view:
            return run if (run := view.run(run_id)) and run.attempts else None

    return await live.wait_until(failed)


@pytest.mark.usefixtures("dialed")
async def test_each_kind_of_http_failure_is_told_apart(
    live: LiveNode, sink: Sink, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def no_such_host(*arguments: object) -> None:
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(socket, "getaddrinfo", no_such_host)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(*Authority(tmp_path).issue("target"))
    untrusted = TestServer(web.Application())
    await untrusted.start_server(ssl=context)
    sink.status = 500
    cases: list[tuple[str, dict[str, Any]]] = [
        ("dns_error", {"url": "http://nowhere.invalid/"}),
        ("connection_refused", {"url": f"http://127.0.0.1:{free_port()}/"}),
        ("connection_error", {"url": "http://192.0.2.1/"}),
        ("tls_error", {"url": str(untrusted.make_url("/"))}),
        ("tls_error", {"url": sink.url.replace("http", "https")}),
        ("http_status", {"url": sink.url}),
        ("missing_secret", {"url": sink.url, "headers": {"X-Key": "${secret:key}"}}),
    ]
    await live.wait_for_session()
    for number, (code, target) in enumerate(cases):
        job = await live.service.jobs.create(job_request(f"job {number}", target=HttpTarget(**target), max_retries=0))
        run = await first_failure(live, job.job_id)
        found, _ = await live.service.explanations.explain(job.job_id)
        waits = [] if code in ("http_status", "missing_secret") else ["destination_unavailable"]
        assert (found.severity, found.run_id, codes(found)) == ("error", run.run_id, [*waits, code]), found
        only = found.findings[-1]
        assert run.attempts[0].detail in only.message
        assert waits or only.commands[-1] == f"horae run redrive {run.run_id}"
        assert only.attempt == (1 if code == "http_status" else None)
    await untrusted.close()


async def test_a_refused_call_that_cannot_be_repeated_suggests_a_group(live: LiveNode, sink: Sink) -> None:
    sink.status = 429
    await live.wait_for_session()
    request = job_request("once", target=HttpTarget(url=sink.url), delivery="at_most_once", max_retries=0)
    job = await live.service.jobs.create(request)
    await first_failure(live, job.job_id)
    found, _ = await live.service.explanations.explain(job.job_id)
    assert "in a group" in str(finding(found, "http_status").remedy)


@pytest.mark.parametrize("follow_redirects", [False, True])
async def test_a_redirect_that_is_not_followed_suggests_the_final_address(
    live: LiveNode, sink: Sink, follow_redirects: bool
) -> None:
    sink.status, sink.headers = 307, {"Location": f"http://127.0.0.1:{free_port()}/"}
    await live.wait_for_session()
    target = HttpTarget(url=sink.url, headers={"X-Key": "private"}, follow_redirects=follow_redirects)
    job = await live.service.jobs.create(job_request("moved", target=target, max_retries=0))
    await first_failure(live, job.job_id)
    found, _ = await live.service.explanations.explain(job.job_id)
    assert "final address" in str(finding(found, "http_status").remedy)


async def test_a_closed_connection_points_to_the_logs_of_the_target(live: LiveNode) -> None:
    async def hang_up(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.close()

    await live.wait_for_session()
    async with await asyncio.start_server(hang_up, "127.0.0.1", 0) as server:
        target = HttpTarget(url=f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/", method="GET")
        job = await live.service.jobs.create(job_request("closed", target=target, max_retries=0))
        await first_failure(live, job.job_id)
    found, _ = await live.service.explanations.explain(job.job_id)
    assert "logs of the target" in str(finding(found, "attempt_failed").remedy)


@pytest.mark.parametrize("outage_retries", [0, 5])
async def test_a_backoff_counts_the_outage_retries_that_follow(live: LiveNode, sink: Sink, outage_retries: int) -> None:
    sink.status = 503
    await live.wait_for_session()
    request = job_request("down", target=HttpTarget(url=sink.url), max_retries=1, outage_retries=outage_retries)
    job = await live.service.jobs.create(request)
    await first_failure(live, job.job_id)
    found, _ = await live.service.explanations.explain(job.job_id)
    assert (f"outage_retries allows {outage_retries}" in finding(found, "retry_backoff").message) is (
        outage_retries > 0
    )


async def test_a_run_that_uses_outage_retries_is_not_promised_a_day(live: LiveNode, sink: Sink) -> None:
    sink.status = 503
    await live.wait_for_session()
    request = job_request("down", target=HttpTarget(url=sink.url), max_retries=0, outage_retries=5)
    job = await live.service.jobs.create(request)
    await first_failure(live, job.job_id)
    found, _ = await live.service.explanations.explain(job.job_id)
    remedy = str(finding(found, "destination_unavailable").remedy)
    assert "1 of its 5 outage_retries" in remedy and "a day" not in remedy


async def test_stalled_attempt_points_to_the_log(live: LiveNode, sink: Sink, monkeypatch: pytest.MonkeyPatch) -> None:
    def stall(*arguments: object, **options: object) -> None:
        raise Stalled(STALLED_DETAIL)

    monkeypatch.setattr("executor.http.executor.build_call", stall)
    await live.wait_for_session()
    job = await live.service.jobs.create(job_request("stalls", target=HttpTarget(url=sink.url), max_retries=0))
    await live.wait_for_run(await live.service.jobs.run_now(job.job_id), RunState.DEAD)
    found, _ = await live.service.explanations.explain(job.job_id)
    assert any("log for the stall" in (finding.remedy or "") for finding in found.findings), found


@pytest.mark.slow
async def test_timeout_after_the_request_points_to_asynchronous_completion(live: LiveNode, sink: Sink) -> None:
    async def is_still_working(name: str, url: str) -> bool:
        job = await live.service.jobs.create(job_request(name, target=HttpTarget(url=url), max_retries=0, timeout_s=1))
        code = "destination_unavailable" if (await first_failure(live, job.job_id)).destination_wait else "timeout"
        timeout = finding((await live.service.explanations.explain(job.job_id))[0], code)
        assert ("still be working" in timeout.message) == ("Horae-Completion: async" in str(timeout.remedy))
        return "still be working" in timeout.message

    await live.wait_for_session()
    sink.may_respond.clear()
    assert await is_still_working("slow", sink.url)
    with socket.create_server(("127.0.0.1", 0)) as silent:  # It never answers the TLS handshake.
        assert not await is_still_working("unconnected", f"https://127.0.0.1:{silent.getsockname()[1]}/")
    sink.status, sink.headers = 202, {"Horae-Completion": "async"}
    sink.may_respond.set()
    assert not await is_still_working("asynchronous", sink.url)
