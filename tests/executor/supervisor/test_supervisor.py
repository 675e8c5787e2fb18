"""Attempts under a real supervisor process: node restarts, leases, and failures of the supervisor itself."""

import asyncio
import os
import shutil
import signal
import stat
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from executor.base.interface import Assignment, Outcome, OutcomeKind, SurvivingAttempt, Unavailable
from executor.base.output_limits import MIB
from executor.base.owner import Owner
from executor.supervisor import client, protocol
from executor.supervisor.client import SupervisedExecutor
from executor.supervisor.lease import boot_time_s
from executor.supervisor.settings import Settings
from tests.support.docker_engine import engine_request
from tests.support.executor import containers
from tests.support.executor.commands import is_gone, marked, owner, pids_in, shell, supervisor_pid, until
from tests.support.executor.outputs import RecordedOutput

pytestmark = pytest.mark.slow

RUN_ID = shell("").run_id
IGNORES_SIGTERM = "trap 'echo term' TERM; echo $$ up; while :; do sleep 600 & wait; done"


class Node:
    """The executor side of a node that can be restarted."""

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self.executor = SupervisedExecutor(settings)
        self.tasks: list[asyncio.Task[Outcome]] = []
        self.supervisors: list[int] = []

    async def start(self, assignment: Assignment, *, renew: bool = True) -> RecordedOutput:
        """Start an attempt and wait until it prints `up`. Leases run only from the first renewal, which comes last."""
        self.supervisors.append(await supervisor_pid(self.executor))
        output = RecordedOutput()
        self.tasks.append(asyncio.create_task(self.executor.run(assignment, output)))
        await until("the attempt is up", lambda: b"up" in output.data or self.tasks[-1].done())
        assert b"up" in output.data, self.tasks[-1].result()
        if renew:
            self.executor.renew(boot_time_s())
        return output

    async def stop(self) -> None:
        """Shut down. The next use of `executor` is a new start of the node."""
        await self.executor.hand_over()
        await self.executor.close()
        for task in self.tasks:
            task.cancel()
        await asyncio.gather(*self.tasks, return_exceptions=True)
        self.executor = SupervisedExecutor(self.settings)

    def files(self, pattern: str) -> list[Path]:
        return list(Path(self.settings.owner.directory).glob(pattern))

    async def attach(self, assignment: Assignment) -> tuple[Outcome, RecordedOutput]:
        output = RecordedOutput()
        return await self.executor.attach(assignment, output), output


@pytest.fixture
async def node(tmp_path: Path, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Node]:
    monkeypatch.setenv("PYTHONPATH", str(Path(client.__file__).parents[2]))
    socket = request.getfixturevalue("docker_socket") if "docker_socket" in request.fixturenames else None
    deep = tmp_path / ("longer-than-a-socket-address-" * 4)
    deep.mkdir()
    created = Node(Settings(owner=owner(deep), docker_socket=socket))
    yield created
    await created.stop()
    for attempt in await created.executor.surviving():
        created.executor.forget(attempt.run_id, attempt.fence_token)
    await created.executor.close()
    await until("the supervisors have exited", lambda: all(map(is_gone, created.supervisors)))
    await until("no command is left", lambda: not marked(lambda _: True))


def parent_of(pid: int) -> int:
    return int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1])


# Restarts


async def test_running_and_finished_commands_survive_a_restart(node: Node, tmp_path: Path) -> None:
    wait = "until [ -e {} ]; do sleep 0.02; done".format
    running = shell(f"echo up; {wait('a')}; echo away; {wait('b')}; echo back; exit 3", cwd=str(tmp_path), token=1)
    finished = replace(shell(f"echo $$ up; {wait('a')}; exit 4", cwd=str(tmp_path), token=2), started_ms=5_000)
    began_s = boot_time_s()
    await node.start(running)
    [pid] = pids_in(await node.start(finished))
    os.kill(node.supervisors[0], signal.SIGTERM)  # as `pkill horae` does
    await node.stop()
    (tmp_path / "a").touch()
    await until("the second command has been reaped", lambda: not Path(f"/proc/{pid}").exists())
    ended_by_ms = 5_000 + (boot_time_s() - began_s) * 1000 + 100

    assert await node.executor.reap() == 0
    assert await node.executor.surviving() == [
        SurvivingAttempt(run_id=RUN_ID, fence_token=1, attempt=2, started_ms=0, is_running=True),
        SurvivingAttempt(run_id=RUN_ID, fence_token=2, attempt=2, started_ms=5_000, is_running=False),
    ]
    assert await supervisor_pid(node.executor) != node.supervisors[0], "new attempts run on the new build"
    (tmp_path / "b").touch()
    outcome, output = await node.attach(running)
    assert (outcome.status, output.data) == (3, b"up\naway\nback\n")
    outcome, _ = await node.attach(finished)
    assert outcome.status == 4
    assert 5_000 < outcome.finished_ms < ended_by_ms
    for token in (1, 2):
        node.executor.forget(RUN_ID, token)
    await until("the old supervisor has exited", lambda: is_gone(node.supervisors[0]))
    assert (await node.attach(running))[0].kind == OutcomeKind.LOST


async def test_output_is_masked_and_bounded_while_the_node_is_away(node: Node, tmp_path: Path) -> None:
    line = "echo up; until [ -e go ]; do sleep 0.02; done; echo $KEY; head -c 12000000 /dev/zero; echo $KEY; touch done"
    await node.start(shell(line, cwd=str(tmp_path), env={"KEY": "hunter2!"}, secret_values=("hunter2!",)))
    await node.stop()
    (tmp_path / "go").touch()
    await until("the command has written everything", (tmp_path / "done").exists)
    outcome, output = await node.attach(shell(line))  # the new node does not know the secret
    assert outcome.kind == OutcomeKind.SUCCEEDED
    assert output.data.replace(b"\0", b"") == b"up\n***\n***\n"
    assert len(output.data) + output.skipped == 12_000_011
    assert len(output.data) == 10 * MIB
    assert [path.name for path in node.files("*") if path.stat().st_size] == []


NODE = """
import asyncio, sys
from pathlib import Path
from executor.base.owner import Owner
from executor.supervisor.client import SupervisedExecutor, Settings, boot_time_s
from tests.support.executor.commands import shell
class Printed:
    def write(self, data):
        print(data.decode(), end="", flush=True)
async def main():
    executor = SupervisedExecutor(Settings(owner=Owner(instance=sys.argv[1], node="n1", directory=sys.argv[2])))
    executor.renew(boot_time_s())
    await executor.run(shell("echo $$; exec sleep 600", lease_s=600), Printed())
asyncio.run(main())
"""


async def test_command_survives_sigkill_of_the_node_process_group_until_it_is_forgotten(node: Node) -> None:
    arguments = node.settings.owner.instance, node.settings.owner.directory
    killed = await asyncio.create_subprocess_exec(
        sys.executable, "-c", NODE, *arguments, stdout=asyncio.subprocess.PIPE, start_new_session=True
    )
    pid = int(await killed.stdout.readline())
    os.killpg(killed.pid, signal.SIGKILL)
    await killed.communicate()
    assert await node.executor.reap() == 0
    assert [attempt.is_running for attempt in await node.executor.surviving()] == [True]
    assert not is_gone(pid)
    node.executor.forget(RUN_ID, 7)
    await until("the command is gone", lambda: is_gone(pid))


async def test_closing_after_a_hand_over_reports_no_outcome_and_kills_nothing(node: Node) -> None:
    """A `lost` outcome would store a partial log, and could redeliver a run whose command is still running."""
    cancelled_first = await node.start(shell(IGNORES_SIGTERM, kill_grace_s=0, token=1))
    closed_first = await node.start(shell(IGNORES_SIGTERM, kill_grace_s=0, token=2))
    await node.executor.hand_over()
    node.tasks[0].cancel()
    await asyncio.wait(node.tasks[:1])
    await node.executor.close()
    assert not (await asyncio.wait(node.tasks[1:], timeout=0.2))[0]
    await node.stop()
    assert [attempt.is_running for attempt in await node.executor.surviving()] == [True, True]
    assert not any(map(is_gone, pids_in(cancelled_first) + pids_in(closed_first)))


async def test_removing_the_data_directory_kills_the_attempts(node: Node) -> None:
    """A node that starts with an empty directory cannot find them."""
    [pid] = pids_in(await node.start(shell(IGNORES_SIGTERM, lease_s=600, timeout_s=600)))
    await node.stop()
    shutil.rmtree(node.settings.owner.directory)
    await until("the command is gone", lambda: is_gone(pid))


async def test_supervisor_imports_nothing_after_its_start(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its files are replaced by an upgrade."""
    await check_imports(
        node, shell("echo up; exec sleep 600", secret_values=("sécret/ x",), open_files=64), monkeypatch
    )


async def check_imports(node: Node, assignment: Assignment, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTHONPROFILEIMPORTTIME", "1")
    processes = [pid := await supervisor_pid(node.executor), parent_of(pid)]
    at_start = node.settings.error_log.read_text()
    assert "executor.supervisor.server" in at_start
    await node.start(assignment)
    node.tasks[0].cancel()
    await asyncio.wait(node.tasks)
    await node.executor.close()
    await until("both processes have exited", lambda: all(map(is_gone, processes)))
    assert node.settings.error_log.read_text().removeprefix(at_start) == ""
    node.executor = SupervisedExecutor(node.settings)


# Leases and timeouts


async def test_lease_and_timeout_are_enforced_without_a_node(node: Node) -> None:
    """A long grace period does not extend the lease."""
    leased = shell(IGNORES_SIGTERM, lease_s=3, kill_grace_s=3600, token=1)
    timed = shell(IGNORES_SIGTERM, timeout_s=2.5, kill_grace_s=0.3, token=2)
    pids = pids_in(await node.start(timed, renew=False)) + pids_in(await node.start(leased))
    await node.stop()
    await until("the commands are gone", lambda: all(map(is_gone, pids)))
    for assignment, kind in ((leased, OutcomeKind.LOST), (timed, OutcomeKind.TIMED_OUT)):
        outcome, output = await node.attach(assignment)
        assert (outcome.kind, output.data.split()[1]) == (kind, b"up")


async def test_attempt_with_an_expired_lease_does_not_start(node: Node, tmp_path: Path) -> None:
    node.executor.renew(boot_time_s() - 31)
    outcome = await node.executor.run(shell("touch started", cwd=str(tmp_path), lease_s=30), RecordedOutput())
    assert outcome.kind == OutcomeKind.LOST
    assert not (tmp_path / "started").exists()


async def test_restarted_node_renews_the_lease_of_a_surviving_attempt(node: Node) -> None:
    assignment = shell("echo up; sleep 3", lease_s=3)
    await node.start(assignment)
    await node.stop()
    attached = asyncio.create_task(node.attach(assignment))
    while not attached.done():
        node.executor.renew(boot_time_s())
        await asyncio.wait([attached], timeout=0.1)
    assert attached.result()[0].kind == OutcomeKind.SUCCEEDED


# Supervisor failures


async def test_killed_supervisor_loses_its_attempts_and_is_replaced(node: Node) -> None:
    output = await node.start(shell("setsid sh -c 'echo $$ up; exec sleep 600' & wait"))
    os.kill(node.supervisors[0], signal.SIGKILL)
    assert await node.tasks[0] == client.SUPERVISOR_EXITED
    await until("the daemon is gone", lambda: is_gone(pids_in(output)[0]))
    assert (await node.executor.run(shell("sleep 1.2", token=8), RecordedOutput())).kind == OutcomeKind.SUCCEEDED


async def test_kernel_kills_commands_if_no_horae_process_is_left(node: Node) -> None:
    output = await node.start(shell("trap '' TERM IO; sleep 600 & echo $! $$ up; wait", lease_s=600, timeout_s=600))
    await node.stop()
    for pid in (parent_of(node.supervisors[0]), node.supervisors[0]):
        os.kill(pid, signal.SIGKILL)
    await until("the process group is gone", lambda: all(map(is_gone, pids_in(output))))
    assert await node.executor.surviving() == []


async def test_socket_left_by_a_reboot_is_removed(node: Node) -> None:
    directory = Path(node.settings.owner.directory)
    await asyncio.to_thread(directory.mkdir)
    os.mknod(directory / "command.old.sock", stat.S_IFSOCK | 0o600)
    assert await node.executor.surviving() == []
    assert node.files("*.sock") == []


async def test_node_enforces_the_lease_if_the_supervisor_is_stopped(node: Node) -> None:
    [pid] = pids_in(await node.start(shell(IGNORES_SIGTERM, lease_s=2)))
    os.kill(node.supervisors[0], signal.SIGSTOP)
    try:
        await until("the command is gone", lambda: is_gone(pid))
    finally:
        os.kill(node.supervisors[0], signal.SIGCONT)
    assert (await node.tasks[0]).kind == OutcomeKind.LOST


async def test_frozen_supervisor_is_replaced_when_it_gets_an_attempt(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    [pid] = pids_in(await node.start(shell(IGNORES_SIGTERM, lease_s=600, timeout_s=600)))
    os.kill(node.supervisors[0], signal.SIGSTOP)
    stuck = replace(shell("true", lease_s=600), fence_token=99)
    with monkeypatch.context() as patch:
        patch.setattr("executor.supervisor.connection.CHECK_EVERY_S", 0.01)
        assert (await node.executor.run(stuck, RecordedOutput())).kind == OutcomeKind.LOST
    await until("the command is gone", lambda: is_gone(pid))
    assert (await node.executor.run(replace(stuck, fence_token=100), RecordedOutput())).kind == OutcomeKind.SUCCEEDED


async def test_supervisor_that_cannot_start_makes_the_executor_unavailable(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as broken:
        broken.setattr("executor.supervisor.connection.MODULE", "missing")
        assert (await node.executor.run(shell("true"), RecordedOutput())).kind == OutcomeKind.LOST
    with pytest.raises(Unavailable, match=r"errors\.log"):
        await node.executor.reap()
    await node.start(shell("echo up"))


async def test_attempts_of_a_supervisor_with_an_unknown_protocol_are_killed(
    node: Node, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    [pid] = pids_in(await node.start(shell(IGNORES_SIGTERM)))
    await node.stop()
    with monkeypatch.context() as newer:
        newer.setattr(protocol, "VERSION", 99)
        assert await node.executor.surviving() == []
    assert await node.executor.reap() >= 1
    await until("the command is gone", lambda: is_gone(pid))
    assert "protocol version 1" in caplog.text


async def test_node_with_a_copied_data_directory_reaps_nothing(node: Node, tmp_path: Path) -> None:
    node.settings = Settings(owner=Owner.of(tmp_path / "a", "n1"))
    await node.stop()
    shutil.copytree(tmp_path / "a", tmp_path / "b")
    [pid] = pids_in(await node.start(shell(IGNORES_SIGTERM)))
    other = SupervisedExecutor(Settings(owner=Owner.of(tmp_path / "b", "n1")))
    assert (await other.surviving(), await other.reap()) == ([], 0)
    await other.close()
    assert not is_gone(pid)
    assert Owner.of(tmp_path / "a", "n1") == node.settings.owner


# Containers


async def test_containers_survive_a_restart_within_their_lease_and_timeout(node: Node, docker_socket: str) -> None:
    line = "trap 'echo away; exit 3' USR1; echo up; sleep 600 & wait"
    exits, keeps_running = containers.shell(line, lease_s=600), containers.shell(line, lease_s=600, token=8)
    timed = containers.shell(IGNORES_SIGTERM, timeout_s=3, kill_grace_s=0.5, token=2)
    leased = containers.shell(IGNORES_SIGTERM, lease_s=3, kill_grace_s=3600, token=1)
    for assignment in (exits, keeps_running):
        await node.start(assignment, renew=False)
    # A busy engine may not start it within its timeout, so do not wait for its output.
    node.tasks.append(asyncio.create_task(node.executor.run(timed, RecordedOutput())))
    await node.start(leased)
    await node.stop()
    engine_request(docker_socket, "POST", f"/containers/{containers.NAME}/kill?signal=USR1")
    name = containers.NAME.replace("-7-", "-8-", 1)
    await until("one container is left", lambda: list(containers.containers(docker_socket)) == [name], every_s=0.2)

    assert await node.executor.reap() == 0
    assert list(containers.containers(docker_socket)) == [name]
    engine_request(docker_socket, "POST", f"/containers/{name}/kill?signal=USR1")
    for assignment in (exits, keeps_running):
        outcome, output = await node.attach(assignment)
        assert (outcome.status, output.data) == (3, b"up\naway\n")
    assert (await node.attach(timed))[0].kind == OutcomeKind.TIMED_OUT
    assert (await node.attach(leased))[0].kind == OutcomeKind.LOST


async def test_container_is_removed_if_the_supervisor_is_killed_without_a_node(node: Node, docker_socket: str) -> None:
    await node.start(containers.shell(IGNORES_SIGTERM, lease_s=600))
    await node.stop()
    os.kill(node.supervisors[0], signal.SIGKILL)
    await until("the container is gone", lambda: not containers.containers(docker_socket), every_s=0.1)


async def test_container_supervisor_imports_nothing_after_its_start(
    node: Node, docker_socket: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    await check_imports(node, containers.shell("echo up; exec sleep 600", kill_grace_s=0.1), monkeypatch)
