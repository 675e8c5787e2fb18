"""Orphan reaping and executor health."""

import asyncio
import logging
from dataclasses import replace
from pathlib import Path

import pytest

from executor.base.interface import Assignment, Executor, Outcome, OutputSink, Unavailable
from executor.noop import SUCCEEDED, NoopExecutor
from node.runner.orphans import Reaper
from statemachine.model.job_spec import JobRequest
from statemachine.model.records import RunState
from statemachine.model.targets import ContainerTarget
from tests.support.node.fixtures import CONFIG, open_node

WAIT_S = 10


class DockerClient:
    """A fake container executor with `left` orphans. It is unavailable while `away` is set."""

    def __init__(self) -> None:
        self.left = 0
        self.away: str | None = None
        self.hangs = False
        self.called = asyncio.Event()
        self.may_go_on = asyncio.Event()

    async def run(self, assignment: Assignment, output: OutputSink) -> Outcome:
        return SUCCEEDED

    async def close(self) -> None:
        """Do nothing."""

    async def reap(self) -> int:
        self.called.set()
        if self.hangs:
            await self.may_go_on.wait()
        if self.away is not None:
            raise Unavailable(self.away)
        left, self.left = self.left, 0
        return left


@pytest.fixture
async def engine() -> DockerClient:
    return DockerClient()


@pytest.fixture
def reaper(engine: DockerClient) -> Reaper:
    executors: dict[str, Executor] = {"container": engine, "noop": NoopExecutor()}
    return Reaper(executors)


async def test_orphans_are_reaped_and_logged(
    reaper: Reaper, engine: DockerClient, caplog: pytest.LogCaptureFixture
) -> None:
    engine.left = 2
    await reaper.reap()
    assert [record.args for record in caplog.records] == [(2, "container")]
    await reaper.reap()
    assert len(caplog.records) == 1


async def test_executor_outage_and_recovery_are_each_logged_once(
    reaper: Reaper, engine: DockerClient, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)
    engine.away = "no engine at /x"
    for _ in range(3):
        await reaper.reap()
        assert reaper.up_by_kind() == {"container": False, "noop": True}
    assert reaper.unavailable == {"container": "no engine at /x"}
    engine.away = None
    await reaper.reap()
    assert reaper.up_by_kind() == {"container": True, "noop": True}
    assert [(record.levelname, record.args) for record in caplog.records] == [
        ("ERROR", ("container", "no engine at /x")),
        ("INFO", ("container",)),
    ]


async def test_hanging_executor_is_marked_unavailable(
    reaper: Reaper, engine: DockerClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.runner.orphans.REAP_TIMEOUT_S", 0.01)
    engine.hangs = True
    await asyncio.wait_for(reaper.reap(), WAIT_S)
    assert "0.01 s" in reaper.unavailable["container"]


async def test_reaping_repeats_periodically(
    reaper: Reaper, engine: DockerClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.runner.orphans.REAP_EVERY_S", 0.0)
    running = asyncio.create_task(reaper.run())
    for _ in range(3):
        engine.left = 1
        engine.called.clear()
        await asyncio.wait_for(engine.called.wait(), WAIT_S)
        assert engine.left == 0
    assert not running.done()
    running.cancel()


async def test_loop_exits_if_no_executor_needs_reaping() -> None:
    running = asyncio.create_task(Reaper({"noop": NoopExecutor()}).run())
    done, _ = await asyncio.wait([running], timeout=WAIT_S)
    assert [task.result() for task in done] == [None]


async def test_runs_wait_while_their_executor_is_unavailable(
    engine: DockerClient, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The node stops offering the target type within one reaper pass and one renewal."""
    monkeypatch.setattr("node.runner.orphans.REAP_EVERY_S", 0.01)
    config = replace(CONFIG, cluster=replace(CONFIG.cluster, renew_every_s=0.05))
    async with open_node(tmp_path, config, executors={"container": engine}) as live:
        running = asyncio.create_task(live.node.runtime.run())

        def down() -> tuple[str, ...] | None:
            with live.read_view() as view:
                session = view.session("n1")
            return None if session is None else session.down

        await live.wait_for_session()
        engine.away = "no engine at /x"
        await live.wait_until(lambda: down() == ("container",) or None)
        target = ContainerTarget(image="a")
        job = await live.service.jobs.create(JobRequest(name="a", schedule="@every 1h", target=target))
        run = await live.service.jobs.run_now(job.job_id)
        assert run.state is RunState.QUEUED and "container at the moment" in (run.reason or "")
        engine.away = None
        await live.wait_for_run(run, RunState.SUCCEEDED)
        assert down() == ()
        live.node.runtime.stop()
        await running


async def test_session_opens_only_after_orphans_are_reaped(engine: DockerClient, tmp_path: Path) -> None:
    """A new session requeues the old session's runs, so their processes must be gone."""
    engine.hangs = True
    async with open_node(tmp_path, executors={"container": engine}) as live:
        running = asyncio.create_task(live.node.runtime.run())
        await asyncio.wait_for(engine.called.wait(), WAIT_S)
        for _ in range(20):
            await asyncio.sleep(0)
        with live.read_view() as view:
            assert view.sessions() == []
        engine.may_go_on.set()
        assert await live.wait_for_session() == 1
        live.node.runtime.stop()
        await running
