"""Command termination, orphan clean-up and resource limits."""

import asyncio
import os
import signal
import subprocess
import time
from pathlib import Path

import pytest

from executor.base.interface import Assignment, Outcome, OutcomeKind
from executor.process import process_marks
from executor.process.child_process import Child, ProcessPlan, spawn
from executor.supervisor.settings import Settings
from tests.support.executor.commands import INSTANCE, attempt, is_gone, marked, owner, pids_in, shell, until
from tests.support.executor.in_process import InProcessExecutor
from tests.support.executor.outputs import RecordedOutput
from tests.support.executor.timeouts import SupervisorClock

# Termination


async def test_timeout_sends_sigterm_before_sigkill(
    command: InProcessExecutor, output: RecordedOutput, clock: SupervisorClock
) -> None:
    line = "trap 'echo cleaned up; exit 0' TERM; echo up; sleep 600 & wait"
    outcome = await clock.time_out(command, shell(line, timeout_s=60), output)
    assert outcome == Outcome(kind=OutcomeKind.TIMED_OUT, detail="killed after 60 s")
    assert output.data == b"up\ncleaned up\n"


async def test_command_ignoring_sigterm_is_killed_after_its_grace_period(
    command: InProcessExecutor, output: RecordedOutput, clock: SupervisorClock
) -> None:
    line = "trap '' TERM; sleep 600 & echo $$ $! up; wait"
    started = time.monotonic()
    outcome = await clock.time_out(command, shell(line, kill_grace_s=0.3), output)
    assert outcome.kind == OutcomeKind.TIMED_OUT
    assert time.monotonic() - started >= 0.3
    await until("the group is gone", lambda: all(map(is_gone, pids_in(output))))
    assert len(pids_in(output)) == 2


async def cancelled(command: InProcessExecutor, assigned: Assignment, output: RecordedOutput, ready: bytes) -> float:
    """Cancel an attempt once it has printed `ready`, and return the seconds that it took to stop."""
    running = asyncio.create_task(command.run(assigned, output))
    await output.wait_for(ready)
    started = time.monotonic()
    running.cancel()
    with pytest.raises(asyncio.CancelledError):
        await running
    return time.monotonic() - started


async def test_cancellation_kills_the_process_group(command: InProcessExecutor, output: RecordedOutput) -> None:
    """A node cancels an attempt when its lease expires or the run is cancelled."""
    await cancelled(command, shell("sleep 600 & echo $! $$ up; wait"), output, b"up")
    await until("the group is gone", lambda: all(map(is_gone, pids_in(output))))
    assert len(pids_in(output)) == 2


async def test_cancellation_kills_a_command_that_ignores_sigterm(
    command: InProcessExecutor, output: RecordedOutput
) -> None:
    line = "trap '' TERM; echo $$ up; while :; do sleep 600; done"
    assert await cancelled(command, shell(line, kill_grace_s=0.2), output, b"up") >= 0.2
    await until("it is gone", lambda: all(map(is_gone, pids_in(output))))


async def test_second_cancellation_skips_the_grace_period(command: InProcessExecutor, output: RecordedOutput) -> None:
    line = "trap 'echo term' TERM; echo $$ up; while :; do sleep 600 & wait; done"
    running = asyncio.create_task(command.run(shell(line, kill_grace_s=3600), output))
    for text in (b"up", b"term"):
        await output.wait_for(text)
        running.cancel()
    await asyncio.wait([running])
    assert running.cancelled()
    assert is_gone(pids_in(output)[0])


async def test_cancellation_kills_processes_that_left_the_group(
    command: InProcessExecutor, output: RecordedOutput
) -> None:
    """A daemon in its own session inherits the mark."""
    await cancelled(command, shell("setsid sh -c 'echo up; exec sleep 600' & wait"), output, b"up")
    await until("the daemon is gone", lambda: not marked(lambda found: found.get("HORAE_FENCE_TOKEN") == "7"))


@pytest.mark.parametrize("kill_grace_s", [0, 10])
@pytest.mark.parametrize("steps", range(1, 8))
async def test_cancellation_during_spawn_leaves_no_process(
    command: InProcessExecutor, output: RecordedOutput, steps: int, kill_grace_s: float
) -> None:
    await command.reap()
    running = asyncio.create_task(command.run(attempt("sleep", "600", kill_grace_s=kill_grace_s), output))
    for _ in range(steps):
        await asyncio.sleep(0)
    running.cancel()
    await asyncio.wait([running])
    assert not marked(lambda found: True)


async def test_reap_spares_running_attempts_and_other_nodes(
    command: InProcessExecutor, output: RecordedOutput, tmp_path: Path
) -> None:
    other = InProcessExecutor(Settings(owner=owner(tmp_path, "n10")))  # "n1" is a prefix of this name
    theirs = RecordedOutput()
    tasks = [
        asyncio.create_task(command.run(shell("echo up; exec sleep 600"), output)),
        asyncio.create_task(other.run(shell("echo up; exec sleep 600"), theirs)),
    ]
    await output.wait_for(b"up")
    await theirs.wait_for(b"up")
    assert await command.reap() == 0
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)
    await other.close()


async def test_restarted_node_kills_orphaned_commands(command: InProcessExecutor, output: RecordedOutput) -> None:
    """Orphans are found by mark, so a reused pid is never killed (dkron#316)."""
    before = spawn(plan("sleep", "600", mark=f"{INSTANCE}/n1/earlier"))
    child = Child(before, output)
    # The environment, and so the mark, is invisible until the exec has finished.
    await until("the mark is visible", lambda: before.process.pid in marked(lambda _: True))
    assert await command.reap() == 1
    await child.ended.wait()
    assert child.code == -signal.SIGKILL


async def test_orphan_that_is_reaped_before_its_group_is_killed_is_counted(
    command: InProcessExecutor, monkeypatch: pytest.MonkeyPatch
) -> None:
    orphan = await asyncio.to_thread(
        subprocess.Popen, ["sleep", "600"], env=plan(mark=f"{INSTANCE}/n1/earlier").environment, start_new_session=True
    )
    await until("the mark is visible", lambda: orphan.pid in marked(lambda _: True))
    kill = process_marks.pidfd_kill
    monkeypatch.setattr(process_marks, "pidfd_kill", lambda pidfd: (kill(pidfd), orphan.wait()))
    assert await command.reap() == 1


def plan(*argv: str, mark: str) -> ProcessPlan:
    return ProcessPlan(argv=argv, environment={"PATH": os.environ["PATH"], "HORAE_MARK": mark}, folder="/")


# Resource limits


async def test_limits_apply_from_the_first_instruction(command: InProcessExecutor, output: RecordedOutput) -> None:
    outcome = await command.run(shell("ulimit -v; ulimit -t; ulimit -n", memory_mb=256, cpu_s=9, open_files=32), output)
    assert outcome.kind == OutcomeKind.SUCCEEDED
    assert output.data.split() == [b"262144", b"9", b"32"]


@pytest.mark.slow
@pytest.mark.asyncio(loop_factories=["uvloop"])
async def test_exceeded_cpu_limit_is_named(command: InProcessExecutor, output: RecordedOutput) -> None:
    outcome = await command.run(shell("while :; do :; done", cpu_s=1), output)
    assert outcome == Outcome(kind=OutcomeKind.FAILED, status=152, detail="killed by SIGXCPU (cpu_s exceeded)")


async def test_missing_prlimit_is_reported(
    command: InProcessExecutor, output: RecordedOutput, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("executor.process.command_plan.LIMITER", "no-prlimit")
    outcome = await command.run(attempt("true", open_files=64), output)
    assert "no-prlimit" in (outcome.detail or "")
    assert (await command.run(attempt("true"), output)).kind == OutcomeKind.SUCCEEDED
