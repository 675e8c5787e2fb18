"""The reasons shown for runs that cannot start yet."""

import asyncio
from dataclasses import replace
from pathlib import Path

import pytest

from executor.registry import build_executors
from node.interface.errors import Invalid
from node.policy.resources import TeamRequest
from statemachine.model.records import AttemptOutcome, RunState
from statemachine.model.targets import HttpTarget
from statemachine.protocol.codec import encode_command
from statemachine.protocol.commands import Finish, OpenSession
from tests.support.node.fixtures import CONFIG, LiveNode, open_node
from tests.support.node.jobs import job_request


async def test_run_with_unmatched_tags_is_explained_and_blocks_no_others(live: LiveNode) -> None:
    await live.wait_for_session()
    mars = await live.service.jobs.create(job_request("mars", run_on={"zone": "mars", "disk": "ssd"}, priority=9))
    run = await live.service.jobs.run_now(mars.job_id)
    assert run.state is RunState.QUEUED and "disk=ssd, zone=mars" in (run.reason or "")
    listed = await live.service.runs.list(mars.job_id)
    assert [item.reason for item in listed.items] == [run.reason]
    here = await live.service.jobs.create(job_request("here"))
    await live.wait_for_run(await live.service.jobs.run_now(here.job_id), RunState.SUCCEEDED)
    assert b"horae_runs_unplaceable 1.0" in live.service.cluster.metrics_text()[0]


async def test_node_publishes_its_tags_and_slots_by_target_type(tmp_path: Path) -> None:
    config = replace(CONFIG, tags={"zone": "eu"}, kind_slots={"http": 3})
    async with open_node(tmp_path, config, executors=build_executors()) as node:
        working = asyncio.create_task(node.node.runtime.run())
        await node.wait_for_session()
        job = await node.service.jobs.create(job_request(run_on={"zone": "eu"}))
        await node.wait_for_run(await node.service.jobs.run_now(job.job_id), RunState.SUCCEEDED)
        (view,) = (await node.service.cluster.status()).nodes
        node.node.runtime.stop()
        await working
    assert view.tags == {"zone": "eu"}
    assert view.kind_slots == {"http": 3, "container": 0, "command": 0, "kubernetes": 0, "task": 0}


async def test_exhausted_team_quota_is_explained(live: LiveNode) -> None:
    await live.wait_for_session()
    await live.service.teams.put("red", TeamRequest(max_concurrent=0))
    job = await live.service.jobs.create(job_request(team="red"))
    run = await live.service.jobs.run_now(job.job_id)
    assert "red" in (run.reason or "") and "max_concurrent" in (run.reason or "")
    assert b'horae_team_claims{team="red"} 0.0' in live.service.cluster.metrics_text()[0]
    await live.service.teams.put("red", TeamRequest(max_concurrent=1))
    await live.wait_for_run(run, RunState.SUCCEEDED)


async def test_cluster_without_a_live_node_is_explained(idle: LiveNode) -> None:
    job = await idle.service.jobs.create(job_request(target=HttpTarget(url="http://a.example/")))
    run = await idle.service.jobs.run_now(job.job_id)
    assert run.reason == "waiting: no node is live"


@pytest.mark.parametrize("run_on", [{"": "x"}, {"a b": "x"}, {"zone": "x" * 300}, {str(n): "" for n in range(9)}])
async def test_invalid_run_on_tags_are_rejected(idle: LiveNode, run_on: dict[str, str]) -> None:
    with pytest.raises(Invalid) as caught:
        await idle.service.jobs.create(job_request(run_on=run_on))
    assert caught.value.errors[0].path.startswith("run_on")


async def test_throttled_slow_target_is_explained(idle: LiveNode) -> None:
    """After three consecutive timeouts, a target's runs wait while one of them holds its share of the slots."""
    now_ms = idle.clock.wall_ms()
    fields = {"http": "", "raft": "", "version": "", "tzdata": "", "ahead": 0}
    await idle.log.propose(encode_command(OpenSession(now_ms=now_ms, node="n1", incarnation=1, slots=4, **fields)))
    slow = job_request(target=HttpTarget(url="http://slow.example/"), max_retries=0)
    job = await idle.service.jobs.create(slow)
    for _ in range(3):
        run = await idle.service.jobs.run_now(job.job_id)
        times = {"now_ms": now_ms, "started_ms": now_ms, "finished_ms": now_ms}
        timed_out = Finish(run_id=run.run_id, token=1, outcome=AttemptOutcome.TIMED_OUT, **times)
        await idle.log.propose(encode_command(timed_out))
    first, second = [await idle.service.jobs.run_now(job.job_id) for _ in range(2)]
    assert (first.state, second.state) == (RunState.CLAIMED, RunState.QUEUED)
    assert "times out" in (second.reason or "")
    assert b"horae_slow_targets 1.0" in idle.service.cluster.metrics_text()[0]


async def test_wait_for_reserved_slots_is_explained(idle: LiveNode) -> None:
    fields = {"http": "", "raft": "", "version": "", "tzdata": "", "ahead": 0, "slots": 4}
    await idle.log.propose(encode_command(OpenSession(now_ms=idle.clock.wall_ms(), node="n1", incarnation=1, **fields)))
    job = await idle.service.jobs.create(job_request(target=HttpTarget(url="http://a.example/")))
    runs = [await idle.service.jobs.run_now(job.job_id) for _ in range(4)]
    assert ["reserved" in (run.reason or "") for run in runs] == [False, False, False, True]
