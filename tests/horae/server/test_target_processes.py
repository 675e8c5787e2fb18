"""Tests for command and container targets on a full node."""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from executor.base.interface import Executor
from executor.base.owner import Owner
from executor.registry import build_executors, describe_missing
from statemachine.model.job_spec import JobRequest
from statemachine.model.records import AttemptOutcome, Run, RunState
from statemachine.model.targets import CommandTarget, ContainerTarget
from statemachine.protocol.codec import encode_command
from statemachine.protocol.commands import ExpireSession
from tests.support.cluster.conditions import RARE_SCHEDULE
from tests.support.docker_engine import IMAGE, engine_request
from tests.support.node.fixtures import LiveNode, open_node

pytestmark = pytest.mark.slow


@asynccontextmanager
async def working_node(directory: Path, executors: dict[str, Executor]) -> AsyncIterator[LiveNode]:
    async with open_node(directory, executors=executors) as created:
        working = asyncio.create_task(created.node.runtime.run())
        yield created
        created.node.runtime.stop()
        await working


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[LiveNode]:
    """A running node that allows commands."""
    owner = Owner.of(tmp_path, "n1")
    async with working_node(tmp_path, build_executors(allow_commands=True, owner=owner)) as created:
        yield created


async def expire_session(node: LiveNode) -> None:
    """Expire the node's session, as the leader does after missed renewals, and wait for the next one."""
    with node.read_view() as view:
        session = view.session("n1")
    assert session is not None
    renewal = session.renewal + 10
    expired = ExpireSession(now_ms=node.clock.wall_ms(), node="n1", incarnation=session.incarnation, renewal=renewal)
    node.log.apply([encode_command(expired)])
    await node.wait_until(lambda: node.node.runtime.runner.session == session.incarnation + 1 or None)


async def drain_now(node: LiveNode, run: Run) -> None:
    """Drain the node until it has given up the run's first attempt."""
    node.node.runtime.runner.set_draining(True, 0)
    [attempt] = (await node.wait_for_run(run, RunState.QUEUED)).attempts
    assert str(attempt.detail).startswith("node_drained")
    node.node.runtime.runner.set_draining(False)


def job_request(*argv: str, max_retries: int = 0) -> JobRequest:
    target = CommandTarget(argv=argv)
    return JobRequest(
        name="a", schedule=RARE_SCHEDULE, target=target, max_retries=max_retries, backoff_base_s=0, kill_grace_s=0.2
    )


async def test_command_output_becomes_the_run_log(node: LiveNode) -> None:
    created = await node.service.jobs.create(
        job_request("/bin/sh", "-c", "echo $HORAE_FENCE_TOKEN of $HORAE_ATTEMPT; exit 3")
    )
    run = await node.wait_for_run(await node.service.jobs.run_now(created.job_id), RunState.DEAD)
    (attempt,) = run.attempts
    assert (attempt.outcome, attempt.status, attempt.detail) == (AttemptOutcome.FAILED, 3, "exit code 3")
    log = await node.service.logs.read(run.run_id)
    assert log.output == b"1 of 1\n"


async def test_command_survives_its_session_but_not_a_drain_deadline(node: LiveNode, tmp_path: Path) -> None:
    """The run is then retried with a new fencing token."""
    pid_pipe = tmp_path / "told"
    os.mkfifo(pid_pipe)
    line = f'[ $HORAE_FENCE_TOKEN = 2 ] && exit 0; trap "" TERM; echo $$ > {pid_pipe}; while :; do sleep 600; done'
    created = await node.service.jobs.create(job_request("/bin/sh", "-c", line, max_retries=1))
    run = await node.service.jobs.run_now(created.job_id)
    pid = int(await asyncio.to_thread(pid_pipe.read_text))
    await expire_session(node)
    os.kill(pid, 0)
    await drain_now(node, run)
    run = await node.wait_for_run(run, RunState.SUCCEEDED)
    assert [attempt.outcome for attempt in run.attempts] == [AttemptOutcome.LOST, AttemptOutcome.SUCCEEDED]
    with pytest.raises(ProcessLookupError):
        os.kill(pid, 0)


async def test_cancel_returns_only_after_the_process_is_gone(node: LiveNode, tmp_path: Path) -> None:
    """The command ignores SIGTERM."""
    pid_pipe = tmp_path / "told"
    os.mkfifo(pid_pipe)
    line = f"trap '' TERM; echo $$ > {pid_pipe}; while :; do sleep 600; done"
    created = await node.service.jobs.create(job_request("/bin/sh", "-c", line))
    run = await node.service.jobs.run_now(created.job_id)
    pid = int(await asyncio.to_thread(pid_pipe.read_text))
    cancelled = await node.service.runs.cancel(run.run_id)
    assert (cancelled.effective, cancelled.run.state) == (True, RunState.CANCELLED)
    assert [attempt.outcome for attempt in cancelled.run.attempts] == [AttemptOutcome.CANCELLED]
    with pytest.raises(ProcessLookupError):
        os.kill(pid, 0)


async def test_container_survives_its_session_but_not_a_drain_deadline(tmp_path: Path, docker_socket: str) -> None:
    owner = Owner.of(tmp_path, "n1")
    async with working_node(tmp_path, build_executors(docker_socket=docker_socket, owner=owner)) as node:
        line = "[ $HORAE_FENCE_TOKEN = 2 ] && exit 0; trap '' TERM; while :; do sleep 600; done"
        target = ContainerTarget(image=IMAGE, command=("sh", "-c", line), network="none")
        job = JobRequest(
            name="a", schedule=RARE_SCHEDULE, target=target, max_retries=1, backoff_base_s=0, kill_grace_s=0.2
        )
        run = await node.service.jobs.run_now((await node.service.jobs.create(job)).job_id)
        await until(docker_socket, f"horae-{run.run_id}-1-{owner.instance}", runs=True)
        await expire_session(node)
        await drain_now(node, run)
        run = await node.wait_for_run(run, RunState.SUCCEEDED)
        assert [attempt.outcome for attempt in run.attempts] == [AttemptOutcome.LOST, AttemptOutcome.SUCCEEDED]
        await until(docker_socket, f"horae-{run.run_id}-1-{owner.instance}", runs=False)


async def until(socket: str, name: str, *, runs: bool) -> None:
    """Wait until the named container is running or gone, according to `runs`."""
    async with asyncio.timeout(30):
        while runs is not await asyncio.to_thread(is_running, socket, name):
            pass


def is_running(socket: str, name: str) -> bool:
    return f"/{name}" in [item["Names"][0] for item in engine_request(socket, "GET", "/containers/json")]


@pytest.mark.parametrize(
    ("kind", "detail"),
    [
        ("command", "--allow-commands"),
        ("container", "--docker-socket"),
        ("wasm", "wasm"),
    ],
)
def test_unsupported_target_type_names_the_required_flag(kind: str, detail: str) -> None:
    assert detail in describe_missing(kind)


async def test_run_stays_queued_until_a_node_supports_its_target_type(live: LiveNode) -> None:
    await live.wait_for_session()
    created = await live.service.jobs.create(job_request("true"))
    run = await live.service.jobs.run_now(created.job_id)
    reason = "waiting: no live node runs targets of type command (enable them with the node setting allow_commands)"
    assert (run.state, run.reason) == (RunState.QUEUED, reason)
