"""A stateless worker against a real gateway. The chaos suite covers failures of members and of the network."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from executor.base.output_limits import MIB, TAIL_BYTES_MAX
from node.base.clock import rfc3339
from node.base.worker_protocol import JoinRejected
from node.service.secrets import SecretRequest
from node.worker.clock import MemberClock
from node.worker.output import FINISHED_BYTES_MAX, AttemptOutput, OutputQueue
from statemachine.model.job_spec import Notify
from statemachine.model.records import RunState
from tests.support.node.fixtures import ShiftedClock
from tests.support.node.remote_workers import Member, eventually, open_member


@pytest.fixture
async def member(tmp_path: Path) -> AsyncIterator[Member]:
    async with open_member(tmp_path) as opened:
        yield opened


async def test_a_worker_gets_only_the_secrets_of_its_run(member: Member) -> None:
    for name in ("used", "unused"):
        await member.api.secrets.put(name, SecretRequest(value=f"value-of-{name}"))
    await member.start_worker()
    run = await member.start_run(url="http://example.com/${secret:used}")
    [assignment] = member.target.assignments
    assert assignment.target["url"] == "http://example.com/value-of-used"
    assert member.api.tokens.verify_completion_token(run.run_id, assignment.completion_token or "") == run.token
    received = b"".join(member.channels[0].received)
    assert b"value-of-used" in received and b"unused" not in received and b"cluster secret" not in received


async def test_a_missing_secret_fails_only_its_own_run(member: Member) -> None:
    await member.start_worker()
    member.target.done.set()
    broken = await member.create_job("broken", url="http://example.com/${secret:gone}", max_retries=0)
    failed = await member.live.wait_for_run(await member.api.jobs.run_now(broken), RunState.DEAD)
    assert "horae secret set gone" in (failed.attempts[0].detail or "")
    await member.live.wait_for_run(await member.start_run(), RunState.SUCCEEDED)


async def test_a_worker_gets_the_credentials_of_the_target_but_not_those_of_notifications(member: Member) -> None:
    await member.start_worker()
    await member.start_run(url="http://example.com/?token=of-target", notify=Notify(url="http://127.0.0.1:9/of-notify"))
    assert member.target.assignments[0].target["url"] == "http://example.com/?token=of-target"
    assert b"of-notify" not in b"".join(member.channels[0].received)
    assert b"of-target" not in b"".join(member.live.log.commands)


async def test_cancelling_a_run_stops_its_attempt(member: Member) -> None:
    worker, _ = await member.start_worker()
    run = await member.start_run()
    await member.api.runs.cancel(run.run_id)
    await member.live.wait_for_run(run, RunState.CANCELLED)
    assert not worker.runner.attempts


@pytest.mark.slow
@pytest.mark.parametrize("change", ["pause", "delete", "pause the cluster"])
async def test_a_change_withdraws_an_unstarted_claim(member: Member, change: str) -> None:
    await member.start_worker()
    member.live.clock.stop()
    job_id = await member.create_job(schedule=None, run_at=rfc3339(member.live.clock.wall_ms() + 3_000))
    [run] = await member.live.wait_for_runs(job_id, (RunState.CLAIMED,), 1)
    await eventually(lambda: run.run_id.encode() in b"".join(member.channels[0].received))
    if change == "pause the cluster":
        await member.api.pause.pause()
    else:
        await getattr(member.api.jobs, change)(job_id)
    await member.live.wait_for_run(run, RunState.SKIPPED, RunState.QUEUED, RunState.SCHEDULED, RunState.CANCELLED)
    assert not member.target.assignments


@pytest.mark.slow
@pytest.mark.parametrize("size", [10, 100_000, 5_000_000, 11_000_000])
async def test_the_result_and_the_whole_log_survive_a_lost_connection(member: Member, size: int) -> None:
    worker, _ = await member.start_worker()
    member.target.output = b"0123456789" * (size // 10)
    run = await member.start_run()
    await eventually(lambda: member.live.logs.is_live(run.run_id, 1))
    await anext(member.api.logs.follow(run.run_id, attempt=1))
    member.channels[0].peer.is_muted = True
    member.target.done.set()
    await eventually(lambda: not worker.runner.attempts)
    member.channels[0].close()
    finished = await member.live.wait_for_run(run, RunState.SUCCEEDED)
    log = await member.api.logs.read(run.run_id)
    assert log.output.startswith(b"0123456789") and log.output.endswith(b"789 end")
    assert log.cut_bytes == max(size + 4 - 10 * MIB, 0)
    assert (finished.attempt, len(member.target.assignments), worker.runner.session) == (1, 1, 1)


@pytest.mark.slow
async def test_a_log_is_found_if_the_member_keeps_less_than_the_worker(member: Member) -> None:
    member.live.logs._limits.head_bytes_max = MIB
    await member.start_worker()
    member.target.output = bytes(3 * MIB)
    member.target.done.set()
    run = await member.live.wait_for_run(await member.start_run(), RunState.SUCCEEDED)
    await member.live.logs.flush()
    assert (await member.api.logs.read(run.run_id)).cut_bytes == 2 * MIB + 4 - TAIL_BYTES_MAX


async def test_shutdown_ends_the_session_and_requeues_the_run(member: Member) -> None:
    worker, task = await member.start_worker()
    run = await member.start_run()
    worker.stop()
    await task
    await member.live.wait_for_run(run, RunState.QUEUED)
    assert member.api.cluster.worker_gateway("w1") is None


async def test_a_worker_exits_when_its_token_is_revoked(member: Member) -> None:
    _, task = await member.start_worker()
    await member.api.tokens.revoke(member.token_id)
    await eventually(task.done)
    assert isinstance(error := task.exception(), ExceptionGroup) and error.subgroup(JoinRejected)


@pytest.mark.parametrize(("ahead_ms", "corrected_ms"), [(1_500, 0), (3_000, 3_000), (-3_600_000, -3_600_000)])
def test_a_wrong_clock_is_replaced_with_the_time_of_the_members(ahead_ms: int, corrected_ms: int) -> None:
    own = ShiftedClock()
    own.stop()
    clock = MemberClock(own)
    clock.observe(own.wall_ms() - ahead_ms + 5_000, 9.0)  # the welcome of a member that has just started
    clock.observe(own.wall_ms() - ahead_ms, 0.01)
    clock.observe(own.wall_ms() - ahead_ms - 9_000, 9.0)  # a delayed response says nothing about skew
    assert own.wall_ms() - clock.wall_ms() == corrected_ms


@pytest.mark.parametrize("ahead_ms", [10_000, -3_000, 60_000])
def test_skew_is_logged_once(ahead_ms: int, caplog: pytest.LogCaptureFixture) -> None:
    own = ShiftedClock()
    own.stop()
    clock = MemberClock(own)
    for _ in range(2):
        clock.observe(own.wall_ms() - ahead_ms, 0.01)
    assert [record.levelname for record in caplog.records] == ["ERROR"]


async def test_logs_beyond_the_memory_limit_are_dropped_until_results_are_committed() -> None:
    queued: list[AttemptOutput] = []
    logs, data = OutputQueue(queued.append), bytes(MIB)

    def finish(run_id: str) -> None:
        (log := logs.open(run_id, 1)).write(data)
        assert logs.close(log) == len(data)

    fitting = [str(number) for number in range(FINISHED_BYTES_MAX // len(data))]
    for run_id in (*fitting, "dropped"):
        finish(run_id)
    logs.on_reported("0")
    finish("later")
    assert [log.run_id for log in queued] == [*fitting, "later"]
