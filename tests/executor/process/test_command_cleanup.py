"""Command termination, orphan clean-up and resource limits."""

import asyncio
import os
import signal
import subprocess
import sys
import time

import pytest

from executor.base.interface import Assignment, Outcome, OutcomeKind
from executor.process import process_marks
from executor.process.child_process import Child, ProcessPlan, spawn
from executor.process.command import KILL_GRACE_S, CommandExecutor
from tests.support.executor.commands import CLUSTER, attempt, is_gone, marked, owner, pids_in, shell, started, until
from tests.support.executor.outputs import RecordedOutput

# Termination


async def test_timeout_sends_sigterm_before_sigkill(command: CommandExecutor, output: RecordedOutput) -> None:
    """After SIGTERM the command has one second to clean up."""
    line = "trap 'echo cleaned up; exit 0' TERM; echo up; sleep 600 & wait"
    outcome = await command.run(shell(line, timeout_s=0.3), output)
    assert outcome == Outcome(kind=OutcomeKind.TIMED_OUT, detail="killed after 0.3 s")
    assert output.data == b"up\ncleaned up\n"


@pytest.mark.slow
async def test_command_ignoring_sigterm_is_killed_within_two_seconds(
    command: CommandExecutor, output: RecordedOutput
) -> None:
    line = "trap '' TERM; (trap '' TERM; echo $$; exec sleep 600) & echo $!; wait"
    started = time.monotonic()
    outcome = await command.run(shell(line, timeout_s=0.2), output)
    assert outcome.kind == OutcomeKind.TIMED_OUT
    assert time.monotonic() - started >= 1.0
    await until("the group is gone", lambda: all(map(is_gone, pids_in(output))))
    assert len(pids_in(output)) == 2


async def cancelled(command: CommandExecutor, assigned: Assignment, output: RecordedOutput, ready: bytes) -> float:
    """Cancel an attempt once it has printed `ready`, and return the seconds that it took to stop."""
    running = asyncio.create_task(command.run(assigned, output))
    await output.wait_for(ready)
    started = time.monotonic()
    running.cancel()
    with pytest.raises(asyncio.CancelledError):
        await running
    return time.monotonic() - started


async def test_cancellation_kills_the_process_group(command: CommandExecutor, output: RecordedOutput) -> None:
    """A node cancels an attempt when its lease expires or the run is cancelled."""
    await cancelled(command, shell("sleep 600 & echo $! $$ up; wait"), output, b"up")
    await until("the group is gone", lambda: all(map(is_gone, pids_in(output))))
    assert len(pids_in(output)) == 2


async def test_cancellation_kills_a_command_that_ignores_sigterm(
    command: CommandExecutor, output: RecordedOutput
) -> None:
    line = "trap '' TERM; echo $$ up; while :; do sleep 600; done"
    assert await cancelled(command, shell(line), output, b"up") >= KILL_GRACE_S
    await until("it is gone", lambda: all(map(is_gone, pids_in(output))))


async def test_cancellation_kills_processes_that_left_the_group(
    command: CommandExecutor, output: RecordedOutput
) -> None:
    """A daemon in its own session inherits the mark."""
    await cancelled(command, shell("setsid setsid sleep 600 & echo $! up; wait"), output, b"up")
    await until("the daemon is gone", lambda: not marked(lambda found: found.get("HORAE_FENCE_TOKEN") == "7"))


async def test_cancellation_during_spawn_leaves_no_process(command: CommandExecutor, output: RecordedOutput) -> None:
    running = asyncio.create_task(command.run(attempt("sleep", "600"), output))
    await asyncio.sleep(0)
    running.cancel()
    await asyncio.wait([running])
    await command._in_thread(len, ())  # wait for earlier work in the thread pool
    await until("nothing runs", lambda: not marked(lambda found: True))


async def test_reap_spares_running_attempts_and_other_nodes(command: CommandExecutor, output: RecordedOutput) -> None:
    other = CommandExecutor(owner("n10"))  # "n1" is a prefix of this name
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


async def test_restarted_node_kills_orphaned_commands(output: RecordedOutput) -> None:
    """Orphans are found by mark, so a reused pid is never killed (dkron#316)."""
    before = spawn(plan("sleep", "600", mark=owner().mark))
    child = Child(before, output)
    # The environment, and so the mark, is invisible until the exec has finished.
    await until("the mark is visible", lambda: before.process.pid in marked(lambda _: True))
    after = started()
    assert await after.reap() == 1
    await child.ended.wait()
    assert child.code == -signal.SIGKILL
    await after.close()


async def test_orphan_that_is_reaped_before_its_group_is_killed_is_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    orphan = subprocess.Popen(["sleep", "600"], env=plan(mark=owner().mark).environment, start_new_session=True)  # noqa: ASYNC220
    await until("the mark is visible", lambda: orphan.pid in marked(lambda _: True))
    kill = process_marks.pidfd_kill
    monkeypatch.setattr(process_marks, "pidfd_kill", lambda pidfd: (kill(pidfd), orphan.wait()))
    after = started()
    assert await after.reap() == 1
    await after.close()


def plan(*argv: str, mark: str) -> ProcessPlan:
    return ProcessPlan(argv=argv, environment={"PATH": os.environ["PATH"], "HORAE_MARK": mark}, folder="/")


# Resource limits


async def test_limits_apply_from_the_first_instruction(command: CommandExecutor, output: RecordedOutput) -> None:
    outcome = await command.run(shell("ulimit -v; ulimit -t; ulimit -n", memory_mb=256, cpu_s=9, open_files=32), output)
    assert outcome.kind == OutcomeKind.SUCCEEDED
    assert output.data.split() == [b"262144", b"9", b"32"]


@pytest.mark.slow
def test_exceeded_cpu_limit_is_named(output: RecordedOutput) -> None:
    async def attempt_once() -> Outcome:
        command = started()
        outcome = await command.run(shell("while :; do :; done", cpu_s=1), output)
        await command.close()
        return outcome

    outcome = asyncio.run(attempt_once())
    assert outcome == Outcome(kind=OutcomeKind.FAILED, status=152, detail="killed by SIGXCPU (cpu_s exceeded)")


async def test_missing_prlimit_is_reported(
    command: CommandExecutor, output: RecordedOutput, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("executor.process.command_plan.LIMITER", "no-prlimit")
    outcome = await command.run(attempt("true", open_files=64), output)
    assert "no-prlimit" in (outcome.detail or "")
    assert (await command.run(attempt("true"), output)).kind == OutcomeKind.SUCCEEDED


NODE = """
import asyncio, sys
from executor.process.command import CommandExecutor
from executor.base.owner import Owner
from tests.support.executor.commands import shell
class Shown:
    def write(self, data):
        print(data.decode(), end="", flush=True)
async def main():
    command = CommandExecutor(Owner(cluster=sys.argv[1], node="n1", incarnation="a"))
    await command.run(shell("sleep 600 & setsid sleep 600 & echo $$ $! up; wait"), Shown())
asyncio.run(main())
"""


def killed_node_output(cluster: str) -> bytes:
    node = subprocess.Popen([sys.executable, "-c", NODE, cluster], stdout=subprocess.PIPE, start_new_session=True)
    assert node.stdout is not None
    line = node.stdout.readline()
    os.killpg(node.pid, signal.SIGKILL)
    node.wait()
    node.stdout.close()
    return line


@pytest.mark.slow
async def test_a_node_that_is_killed_leaves_no_child() -> None:
    """After kill -9 of the node's process group, the guard kills its children and grandchildren in any group."""
    cluster = f"{CLUSTER}-killed"
    line = await asyncio.to_thread(killed_node_output, cluster)
    await until("children are gone", lambda: all(is_gone(int(word)) for word in line.split()[:2]))
    await until("grandchildren are gone", lambda: not marked(lambda found: found["HORAE_MARK"] == f"{cluster}/n1/a"))
