"""A node rebuilds its in-memory state after a snapshot install, which delivers no events."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest

from statemachine.model.job_spec import JobRequest
from statemachine.model.records import RunState
from statemachine.model.targets import NoopTarget
from statemachine.protocol.codec import encode_command
from statemachine.protocol.commands import DeleteJob, ExpireSession, PauseJob
from tests.support.node.fixtures import CONFIG, LiveNode, open_node

pytestmark = pytest.mark.slow

NO_RESCAN = replace(CONFIG, reconcile_every_s=1000.0, rescan_every_s=1000.0)
"""Configuration without periodic rescans."""


@pytest.fixture
async def live(tmp_path: Path) -> AsyncIterator[LiveNode]:
    async with open_node(tmp_path, NO_RESCAN) as node:
        task = asyncio.create_task(node.node.runtime.run())
        await node.wait_for_session()
        node.log.events_lost = True
        yield node
        node.log.events_lost = False
        node.node.runtime.stop()
        await task


async def test_claims_in_a_snapshot_are_run(live: LiveNode) -> None:
    created = await live.service.jobs.create(JobRequest(name="a", schedule="@every 1h", target=NoopTarget()))
    run = await live.service.jobs.run_now(created.job_id)
    live.log.state_replaced()
    assert (await live.wait_for_run(run, RunState.SUCCEEDED)).attempt == 1


async def test_ticks_in_a_snapshot_are_fired(live: LiveNode) -> None:
    """Their due times may be behind the ticker's scan position."""
    live.log.events_lost = False
    passed = await live.service.jobs.create(JobRequest(name="b", schedule="@every 1s", target=NoopTarget()))
    await live.wait_for_runs(passed.job_id, (RunState.CLAIMED, RunState.SUCCEEDED), 3)
    live.log.events_lost = True
    created = await live.service.jobs.create(JobRequest(name="a", schedule="@every 1s", target=NoopTarget()))
    live.log.state_replaced()
    await live.wait_for_runs(created.job_id, (RunState.CLAIMED, RunState.SUCCEEDED), 1)


@pytest.mark.parametrize("is_claim_known", [False, True])
@pytest.mark.parametrize("change", [DeleteJob, PauseJob])
async def test_claim_of_a_job_that_changed_in_a_snapshot_is_withdrawn(live, change, is_claim_known):
    """An unknown claim is also what a node finds if the claim and the change overtake the opening of its session."""
    live.log.events_lost = False
    created = await live.service.jobs.create(JobRequest(name="a", schedule="@every 1s", target=NoopTarget()))
    run = max(await live.wait_for_runs(created.job_id, (RunState.CLAIMED,), 3), key=lambda run: run.due_ms)
    if not is_claim_known:
        runner = live.node.runtime.runner
        runner.step()
        runner._timers.open(runner.session)
    live.log.events_lost = True
    live.log.apply([encode_command(change(now_ms=live.clock.wall_ms(), job_id=created.job_id))])
    live.log.state_replaced()
    assert (await live.wait_for_run(run, RunState.SKIPPED, RunState.SUCCEEDED)).attempts == ()


async def test_session_that_ended_in_a_snapshot_lapses_immediately(live: LiveNode) -> None:
    runner = live.node.runtime.runner
    with live.read_view() as view:
        session = view.session("n1")
    assert session is not None and session.incarnation == runner.session
    expired = ExpireSession(
        now_ms=live.clock.wall_ms(), node="n1", incarnation=session.incarnation, renewal=session.renewal
    )
    live.log.apply([encode_command(expired)])
    runner.step()
    assert runner.session == session.incarnation, "the event was lost"
    live.log.state_replaced()
    runner.step()
    assert runner.session != session.incarnation


async def test_session_that_is_live_in_a_snapshot_continues(live: LiveNode) -> None:
    runner = live.node.runtime.runner
    session = runner.session
    live.log.state_replaced()
    runner.step()
    assert runner.session == session


async def test_metrics_report_snapshots_and_the_raft_log(live: LiveNode) -> None:
    live.log.state_replaced()
    text = live.service.cluster.metrics_text()[0].decode()
    for line in (
        "horae_raft_snapshots_received_total 1.0",
        "horae_raft_snapshots_sent_total 0.0",
        "horae_raft_first_index 1.0",
        "horae_raft_log_bytes 0.0",
    ):
        assert line in text
