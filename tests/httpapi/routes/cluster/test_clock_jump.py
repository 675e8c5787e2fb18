"""A clock jump in the API: its alarm, the command that accepts it, and the history that it must not expire."""

import pytest
from aiohttp.test_utils import TestClient

from node.base.access_keys import CLUSTER_TOKEN_S, cluster_token
from node.interface.errors import Unauthorized
from node.leader.retention import RetentionScan
from statemachine.model.timekeeping import ClockJump
from statemachine.protocol import commands as c
from tests.support.httpapi.backend import CLUSTER_SECRET, JOB, NOW_MS, Backend
from tests.support.node.archive import DAY_MS, archive_of, archive_runs, files_of, finish_runs

JUMP_MS = 500 * DAY_MS
ACCEPT = "/v1/cluster:accept-time"


def record_jump(backend: Backend) -> None:
    now_ms = backend.clock.now_ms
    jump = ClockJump(offset_ms=JUMP_MS, since_ms=now_ms, accept_ms=now_ms + 300_000)
    backend.apply(c.SetClock(now_ms=now_ms, jump=jump))
    backend.skews.lead(now_ms)  # The backend has no runtime that would learn the time.


def expired_runs(backend: Backend) -> list[str]:
    with backend.reader.read_view() as view:
        return [run_id for item in RetentionScan(keep_days=90).step(view) for run_id in item.run_ids]


async def test_jump_is_reported_until_it_is_accepted(backend: Backend, api: TestClient) -> None:
    assert (await api.post(ACCEPT)).status == 409
    record_jump(backend)
    jump = {"offset_s": JUMP_MS / 1000, "since_at": "2026-11-30T01:00:00.000Z", "accept_at": "2026-11-30T01:05:00.000Z"}
    assert (await (await api.get("/v1/cluster")).json())["clock_jump"] == jump
    assert "horae_clock_jump_seconds 4.32e+07" in await (await api.get("/metrics")).text()
    assert await (await api.post(ACCEPT)).json() == jump
    assert (await (await api.get("/v1/cluster")).json())["clock_jump"] is None
    assert "accept_clock" in await (await api.get("/v1/audit")).text()


async def test_bootstrap_token_from_a_jumped_clock_is_valid_only_during_the_alarm(backend: Backend) -> None:
    token = cluster_token(CLUSTER_SECRET, (NOW_MS + JUMP_MS) // 1000 + CLUSTER_TOKEN_S)
    with pytest.raises(Unauthorized):
        await backend.service.tokens.authenticate(token)
    record_jump(backend)
    assert (await backend.service.tokens.authenticate(token)).role == "admin"


@pytest.mark.slow
async def test_accepted_jump_expires_nothing(
    backend: Backend, api: TestClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("statemachine.history.retention.TIME_DOUBTED_MS", 0)  # It would keep the runs for hours anyway.
    await archive_runs(backend)
    await finish_runs(backend, 3, keep_days=0.01)
    created = await (await api.post("/v1/jobs", json=JOB, headers={"Idempotency-Key": "k"})).json()
    files = files_of(backend)
    record_jump(backend)
    assert (await api.post(ACCEPT)).status == 200
    backend.clock.now_ms += JUMP_MS

    await archive_of(backend).archiver.maintain()
    assert files_of(backend) == files != [] and expired_runs(backend) == []
    repeated = await (await api.post("/v1/jobs", json=JOB, headers={"Idempotency-Key": "k"})).json()
    assert repeated["job_id"] == created["job_id"]
    assert "put_job" in await (await api.get("/v1/audit?limit=3")).text()

    for _ in range(100):  # 1,000 s pass, which is more than 0.01 days.
        backend.set_time(backend.clock.now_ms + 10_000)
    assert expired_runs(backend) != []
