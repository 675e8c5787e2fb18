"""The list of workers and their totals."""

from aiohttp.test_utils import TestClient

from statemachine.model.records import AttemptOutcome
from statemachine.protocol.codec import encode_command
from statemachine.protocol.commands import Finish, SuspectSession
from tests.support.httpapi.backend import NOW_MS, Backend
from tests.support.statemachine.workers import expire, from_worker, open_worker, renew_workers, worker_token


async def test_workers_are_summarized_and_listed_in_pages(backend: Backend, api: TestClient) -> None:
    for command in (
        worker_token(now_ms=NOW_MS),
        *(open_worker(node, now_ms=NOW_MS) for node in ("a1", "w1", "w2", "w3", "w4", "w5")),
        renew_workers("w2", now_ms=NOW_MS, draining=True),
        renew_workers("w3", now_ms=NOW_MS, wall_ms=0),
        SuspectSession(now_ms=NOW_MS, node="w4", incarnation=1, renewal=0),
        from_worker("w5", expire("w5"), now_ms=NOW_MS),
    ):
        await backend.log.propose(encode_command(command))
    status = await (await api.get("/v1/cluster")).json()
    assert status["workers"] == {"known": 6, "live": 5, "available": 2, "slots": 4, "running": 0, "claims": 0}
    assert [node["node"] for node in status["nodes"]] == ["n1"]
    first = await (await api.get("/v1/cluster/workers?prefix=w&limit=3")).json()
    last = await (await api.get(f"/v1/cluster/workers?prefix=w&cursor={first['next_cursor']}")).json()
    states = [item["state"] for item in first["items"] + last["items"]]
    assert states == ["available", "draining", "clock_skewed", "unresponsive", "stopped"]
    assert last["next_cursor"] is None
    assert "horae_workers_live 5.0" in await (await api.get("/metrics")).text()


async def test_missing_log_of_a_worker_names_every_member_that_may_have_it(backend: Backend, api: TestClient) -> None:
    for name in ("n2", "n3"):
        backend.add_peer(name).open_session("127.0.0.1:1")
    now_ms = backend.clock.now_ms
    backend.apply(worker_token(now_ms=now_ms, tags={"pool": "a"}))
    backend.apply(open_worker("w1", now_ms=now_ms))
    run_id = (await backend.service.jobs.run_now(await backend.create_job(run_on={"pool": "a"}))).run_id
    finish = Finish(
        run_id=run_id,
        token=1,
        outcome=AttemptOutcome.SUCCEEDED,
        log_bytes=9,
        now_ms=now_ms,
        started_ms=now_ms,
        finished_ms=now_ms,
    )
    backend.apply(from_worker("w1", finish, now_ms=now_ms))
    for query in ("", "?follow=1"):
        response = await api.get(f"/v1/runs/{run_id}/log{query}")
        assert (response.status, "may have sent it to n2 or n3" in await response.text()) == (502, True)
