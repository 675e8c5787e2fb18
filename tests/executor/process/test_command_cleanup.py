"""Command termination, orphan clean-up and resource limits."""

import asyncio
import os
import signal
import subprocess
import time
from pathlib import Path

import pytest

from executor.base.interface import Assignment, Outcome, OutcomeKind
from executor.process import linux, process_marks
from executor.supervisor.lease import boot_time_s
from executor.supervisor.settings import Settings
from tests.support.executor.commands import INSTANCE, attempt, is_gone, marked, owner, pids_in, shell, until
from tests.support.executor.in_process import InProcessExecutor
from tests.support.executor.outputs import RecordedOutput
from tests.support.executor.timeouts import SupervisorClock

pytestmark = pytest.mark.slow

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
    orphan = await start_orphan()
    assert await command.reap() == 1
    assert await asyncio.to_thread(orphan.wait) == -signal.SIGKILL


async def test_orphan_that_is_reaped_before_its_group_is_killed_is_counted(
    command: InProcessExecutor, monkeypatch: pytest.MonkeyPatch
) -> None:
    orphan = await start_orphan()
    send = process_marks.pidfd_signal
    monkeypatch.setattr(process_marks, "pidfd_signal", lambda *arguments: (send(*arguments), orphan.wait()))
    assert await command.reap() == 1


async def start_orphan() -> subprocess.Popen[bytes]:
    environment = {"PATH": os.environ["PATH"], "HORAE_MARK": f"{INSTANCE}/n1/earlier"}
    orphan = await asyncio.to_thread(subprocess.Popen, ["sleep", "600"], env=environment, start_new_session=True)
    # The environment, and so the mark, is invisible until the exec has finished.
    await until("the mark is visible", lambda: orphan.pid in marked(lambda _: True))
    return orphan


# Background processes

ESCAPE = "(setsid env -i sh -c 'trap \"\" TERM; echo $$ up; exec sleep 600 > /dev/null 2>&1' &)"
"""Starts a process without a parent, group, session, environment or output in common with the command."""


@pytest.mark.parametrize("start", ["({}) &", "setsid env -i sh -c '{}' > /dev/null 2>&1 &"])
async def test_attempt_waits_for_background_processes(
    command: InProcessExecutor, output: RecordedOutput, tmp_path: Path, start: str
) -> None:
    line = start.format("sleep 0.1; touch done; exit 9") + " exit 3"
    assert (await command.run(shell(line, cwd=str(tmp_path)), output)).status == 3
    assert (tmp_path / "done").exists()


@pytest.mark.parametrize("rest", ["exit 0", "sleep 600"])
async def test_timeout_kills_a_detached_process(
    command: InProcessExecutor, output: RecordedOutput, clock: SupervisorClock, rest: str
) -> None:
    outcome = await clock.time_out(command, shell(f"{ESCAPE}; {rest}", kill_grace_s=0.05), output)
    assert outcome.kind == OutcomeKind.TIMED_OUT
    await until("it is gone", lambda: is_gone(pids_in(output)[0]))


async def test_cancellation_kills_a_detached_process(command: InProcessExecutor, output: RecordedOutput) -> None:
    await cancelled(command, shell(ESCAPE, kill_grace_s=0.05), output, b"up")
    await until("it is gone", lambda: is_gone(pids_in(output)[0]))


async def test_lease_expiry_kills_a_detached_process(
    command: InProcessExecutor, output: RecordedOutput, clock: SupervisorClock
) -> None:
    command.renew(boot_time_s())
    running = asyncio.create_task(command.run(shell(ESCAPE, timeout_s=600, lease_s=60), output))
    await output.wait_for(b"up")
    clock.ahead_s += 60
    assert (await running).kind == OutcomeKind.LOST
    await until("it is gone", lambda: is_gone(pids_in(output)[0]))


async def test_node_kills_a_detached_process_without_the_supervisor(
    command: InProcessExecutor, output: RecordedOutput
) -> None:
    """The node does this if the supervisor hangs. The command's own exit code 0 must not become the outcome."""
    assignment = shell(ESCAPE)
    running = asyncio.create_task(command.run(assignment, output))
    await output.wait_for(b"up")
    await command._kill((assignment.run_id, assignment.fence_token))
    assert (await running).status == 128 + signal.SIGKILL
    assert is_gone(pids_in(output)[0])


async def test_sigterm_reaches_other_sessions(command: InProcessExecutor, output: RecordedOutput) -> None:
    line = """setsid sh -c 'trap "echo term; exit" TERM; echo up; sleep 600 & wait' & wait"""
    await cancelled(command, shell(line), output, b"up")
    assert output.data == b"up\nterm\n"


async def test_allowed_daemon_outlives_the_attempt_and_the_search_for_orphans(
    command: InProcessExecutor, output: RecordedOutput
) -> None:
    line = "sleep 600 > /dev/null 2>&1 & echo $! $PPID; (sleep 0.1; echo late) &"
    outcome = await command.run(shell(line, allow_daemons=True), output)
    daemon, reaper = pids_in(output)
    try:
        assert (outcome.kind, output.data.split()[-1]) == (OutcomeKind.SUCCEEDED, b"late")
        await until("the reaper has exited", lambda: is_gone(reaper))
        assert await command.reap() == 0
        assert not is_gone(daemon)
    finally:
        os.kill(daemon, signal.SIGKILL)


async def test_command_dies_with_its_reaper(command: InProcessExecutor, output: RecordedOutput) -> None:
    outcome = await command.run(shell("echo $$; kill -9 $PPID; exec sleep 600"), output)
    assert (outcome.kind, outcome.status) == (OutcomeKind.FAILED, None)
    await until("it is gone", lambda: is_gone(pids_in(output)[0]))


async def test_killed_fork_server_is_replaced(command: InProcessExecutor, output: RecordedOutput) -> None:
    await command.run(shell("cut -d ' ' -f 4 /proc/$PPID/stat"), output)
    os.kill(server := pids_in(output)[0], signal.SIGKILL)
    await until("it is gone", lambda: is_gone(server))
    assert (await command.run(attempt("true"), output)).kind == OutcomeKind.SUCCEEDED


def test_children_are_found_without_kernel_support() -> None:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        assert child.pid in linux._children_by_scan()(os.getpid())


# Resource limits


async def test_limits_apply_from_the_first_instruction(command: InProcessExecutor, output: RecordedOutput) -> None:
    outcome = await command.run(shell("ulimit -v; ulimit -t; ulimit -n", memory_mb=256, cpu_s=9, open_files=32), output)
    assert outcome.kind == OutcomeKind.SUCCEEDED
    assert output.data.split() == [b"262144", b"9", b"32"]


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
