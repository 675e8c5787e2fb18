"""Container attempts on a real Docker Engine: configuration, outcome and clean-up."""

import asyncio
import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from executor.base.interface import Assignment, Outcome, OutcomeKind
from tests.support.docker_engine import IMAGE, engine_request
from tests.support.executor.containers import INSTANCE, NAME, attempt, containers, executor_on, shell
from tests.support.executor.in_process import InProcessExecutor
from tests.support.executor.outputs import RecordedOutput
from tests.support.executor.timeouts import SupervisorClock

pytestmark = pytest.mark.slow


@pytest.fixture
async def container(docker_socket: str, tmp_path: Path) -> AsyncIterator[InProcessExecutor]:
    created = executor_on(docker_socket, tmp_path)
    yield created
    await created.close()
    assert containers(docker_socket) == {}, "something stayed"


# Configuration


async def test_container_gets_attempt_variables(container: InProcessExecutor, output: RecordedOutput) -> None:
    outcome = await container.run(attempt("env", args=b'{"kind":"daily"}', env={"GREETING": "a=b c"}), output)
    assert outcome == Outcome(kind=OutcomeKind.SUCCEEDED, status=0)
    reported = dict(line.split("=", 1) for line in output.data.decode().splitlines())
    assert (
        reported.items()
        >= {
            "HORAE_RUN_ID": "0193f2aa0000-01JD",
            "HORAE_JOB_ID": "01JD",
            "HORAE_ATTEMPT": "2",
            "HORAE_DUE_AT": "2026-11-30T01:00:00.000Z",
            "HORAE_FENCE_TOKEN": "7",
            "HORAE_ARGS": '{"kind":"daily"}',
            "GREETING": "a=b c",
        }.items()
    )


async def test_entrypoint_overrides_the_image(container: InProcessExecutor, output: RecordedOutput) -> None:
    outcome = await container.run(attempt("echo hello $0", "you", entrypoint=["sh", "-c"]), output)
    assert (outcome.kind, output.data) == (OutcomeKind.SUCCEEDED, b"hello you\n")


async def running(container: InProcessExecutor, assigned: Assignment, output: RecordedOutput) -> asyncio.Task[Outcome]:
    """Start an attempt and wait until it has printed `up`."""
    task = asyncio.create_task(container.run(assigned, output))
    await output.wait_for(b"up")
    return task


async def cancelled(task: asyncio.Task[Outcome]) -> None:
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task


async def test_container_has_its_name_labels_and_limits(
    container: InProcessExecutor, output: RecordedOutput, docker_socket: str
) -> None:
    task = await running(container, shell("echo up; exec sleep 600", kill_grace_s=0, cpu=0.5, memory_mb=64), output)
    found = engine_request(docker_socket, "GET", f"/containers/{NAME}/json")
    assert found["Config"]["Labels"] == {
        "horae.instance": INSTANCE,
        "horae.node": "n1",
        "horae.supervisor": container.mark.rpartition("/")[2],
        "horae.run_id": "0193f2aa0000-01JD",
        "horae.job_id": "01JD",
        "horae.attempt": "2",
        "horae.fence_token": "7",
    }
    host = found["HostConfig"]
    limits = (host["NanoCpus"], host["Memory"], host["MemorySwap"], host["PidsLimit"], host["NetworkMode"])
    assert limits == (500_000_000, 64 * 2**20, 64 * 2**20, 4096, "none")
    await cancelled(task)


async def test_image_command_is_the_default(container: InProcessExecutor, output: RecordedOutput) -> None:
    outcome = await container.run(attempt(), output)
    assert outcome.kind == OutcomeKind.FAILED
    assert outcome.detail == "No command specified"


# Outcome


@pytest.mark.parametrize(
    ("line", "outcome"),
    [
        ("exit 3", Outcome(kind=OutcomeKind.FAILED, status=3, detail="exit code 3")),
        ("sh -c 'kill -9 $$'; exit $?", Outcome(kind=OutcomeKind.FAILED, status=137, detail="exit code 137 (SIGKILL)")),
    ],
)
async def test_the_exit_code_is_the_outcome(
    container: InProcessExecutor, output: RecordedOutput, line: str, outcome: Outcome
) -> None:
    assert await container.run(shell(line), output) == outcome


async def test_oom_kill_is_reported(container: InProcessExecutor, output: RecordedOutput) -> None:
    # containerd can miss an OOM kill just after the start, or report it after the exit (containerd#8180, #12714).
    script = "sleep 2; dd if=/dev/zero of=/dev/null bs=64M count=1; code=$?; sleep 2; exit $code"
    outcome = await container.run(shell(script, memory_mb=8), output)
    assert outcome == Outcome(kind=OutcomeKind.FAILED, status=137, detail="killed: it needed more than memory_mb (8)")


@pytest.mark.parametrize(
    ("fields", "detail", "is_unsent"),
    [
        ({"command": ["nothing"]}, 'exec: "nothing": executable file not found in $PATH', False),
        ({"command": ["/bin"]}, "/bin", False),
        ({"command": []}, "ommand specified", False),
        ({"user": "nobody-here"}, "unable to find user", False),
        ({"user": "0:no-group"}, "unable to find group", False),
        ({"workdir": "/bin/busybox"}, "not a directory", False),
        ({"workdir": "/bin/busybox/a"}, "not a directory", False),
        ({"mounts": ["/srv:/srv"]}, "does not allow", False),
        ({"image": "Not An Image"}, "invalid target: target.image is not a valid image", False),
        ({"image": "not-here:2", "pull": "never"}, "No such image: not-here:2", True),
        ({"network": "no-net"}, "network no-net not found", True),
        ({"cpu": 900}, "CPUs", True),
    ],
)
async def test_start_failure_is_explained(
    container: InProcessExecutor, output: RecordedOutput, fields: dict[str, Any], detail: str, is_unsent: bool
) -> None:
    assigned = attempt("true", **fields)
    outcome = await container.run(assigned, output)
    assert (outcome.kind, outcome.status, outcome.is_unsent) == (OutcomeKind.FAILED, None, is_unsent), outcome
    assert not is_unsent or assigned.target["image"] in (outcome.detail or "")
    assert detail in (outcome.detail or "")


async def test_detail_contains_no_environment_value(container: InProcessExecutor, output: RecordedOutput) -> None:
    """The engine's error message repeats the environment."""
    outcome = await container.run(attempt("s3cret-program", env={"KEY": "s3cret"}), output)
    assert outcome.detail == 'exec: "***-program": executable file not found in $PATH'


async def test_host_network_must_be_allowed(
    container: InProcessExecutor, output: RecordedOutput, docker_socket: str, tmp_path: Path
) -> None:
    refused = await container.run(attempt("true", network="host"), output)
    assert "start it with --allow-host-network" in (refused.detail or "")
    allowed = executor_on(docker_socket, tmp_path, "n2", allow_host_network=True)
    assert (await allowed.run(attempt("true", network="host"), output)).kind == OutcomeKind.SUCCEEDED
    await allowed.close()


# Output


async def test_stdout_and_stderr_are_streamed(container: InProcessExecutor, output: RecordedOutput) -> None:
    task = await running(container, shell("echo one; echo two >&2; echo up; exec sleep 600", kill_grace_s=0), output)
    await output.wait_for(b"one\n")
    await output.wait_for(b"two\n")
    await cancelled(task)


async def test_long_output_is_copied_completely(container: InProcessExecutor, output: RecordedOutput) -> None:
    outcome = await container.run(attempt("seq", "1", "100000"), output)
    assert outcome.kind == OutcomeKind.SUCCEEDED
    assert output.data == b"".join(b"%d\n" % number for number in range(1, 100_001))


# Clean-up (the fixture also checks after each test that no container is left)


async def test_timeout_sends_the_stop_signal_before_sigkill(
    container: InProcessExecutor, output: RecordedOutput, clock: SupervisorClock
) -> None:
    line = "trap 'echo cleaned up; exit 0' TERM; echo up; sleep 600 & wait"
    outcome = await clock.time_out(container, shell(line, timeout_s=60), output)
    assert outcome == Outcome(kind=OutcomeKind.TIMED_OUT, detail="killed after 60 s")
    assert output.data == b"up\ncleaned up\n"


async def test_container_ignoring_sigterm_is_killed(
    container: InProcessExecutor, output: RecordedOutput, clock: SupervisorClock
) -> None:
    line = "trap '' TERM; echo up; while :; do sleep 600; done"
    outcome = await clock.time_out(container, shell(line, kill_grace_s=0.2), output)
    assert outcome.kind == OutcomeKind.TIMED_OUT


async def test_cancelled_container_is_killed_after_its_grace_period(
    container: InProcessExecutor, output: RecordedOutput, docker_socket: str, clock: SupervisorClock
) -> None:
    """A node cancels an attempt when its lease expires or the run is cancelled."""
    line = "trap 'echo term' TERM; echo up; while :; do sleep 600 & wait; done"
    task = await running(container, shell(line, kill_grace_s=600), output)
    task.cancel()
    await output.wait_for(b"term")
    assert not (await asyncio.wait([task], timeout=1))[0]
    assert containers(docker_socket)[NAME]["State"] == "running"
    clock.ahead_s += 600
    with pytest.raises(asyncio.CancelledError):
        await task
    assert output.data == b"up\nterm\n"
    assert containers(docker_socket) == {}


async def test_container_is_removed_after_repeated_cancellation(
    container: InProcessExecutor, output: RecordedOutput
) -> None:
    task = await running(container, shell("echo up; exec sleep 600", kill_grace_s=0), output)
    task.cancel()
    await asyncio.sleep(0)
    await cancelled(task)


async def test_early_cancellation_leaves_no_container(container: InProcessExecutor, output: RecordedOutput) -> None:
    task = asyncio.create_task(container.run(attempt("sleep", "600"), output))
    await asyncio.sleep(0)
    await cancelled(task)


async def test_restarted_node_removes_orphaned_containers(
    container: InProcessExecutor, output: RecordedOutput, docker_socket: str, tmp_path: Path
) -> None:
    """Orphans are found by label. Running attempts and other nodes' containers are kept (dkron#316)."""
    for name, node in (("left", "n1"), ("left-too", "n1"), ("others", "n2")):
        create(docker_socket, name, {"horae.instance": INSTANCE, "horae.node": node})
    create(docker_socket, "another-cluster", {"horae.instance": f"{INSTANCE}-b", "horae.node": "n1"})
    other = executor_on(docker_socket, tmp_path, "n2")
    try:
        task = asyncio.create_task(container.run(shell("echo up; exec sleep 600", kill_grace_s=0), output))
        await output.wait_for(b"up")  # nothing starts before the first reap
        assert set(containers(docker_socket)) == {NAME, "others", "another-cluster"}
        assert await container.reap() == 0
        await cancelled(task)
        assert await other.reap() == 1
    finally:
        engine_request(docker_socket, "DELETE", "/containers/another-cluster?force=1")
        await other.close()


def create(socket: str, name: str, labels: dict[str, str]) -> None:
    """Create and start a container without an executor."""
    body = {"Image": IMAGE, "Cmd": ["sleep", "600"], "Labels": labels, "HostConfig": {"NetworkMode": "none"}}
    connection_body = json.dumps(body).encode()
    engine_request(socket, "POST", f"/containers/create?name={name}", connection_body)
    engine_request(socket, "POST", f"/containers/{name}/start")


async def test_two_attempts_of_a_run_use_different_containers(container: InProcessExecutor, docker_socket: str) -> None:
    """The name contains the fencing token, so an older claim's container does not block a newer one."""
    outputs = [RecordedOutput(), RecordedOutput()]
    older = await running(container, shell("echo up; exec sleep 600", kill_grace_s=0, token=8), outputs[0])
    newer = await running(container, shell("echo up; exec sleep 600", kill_grace_s=0, token=9), outputs[1])
    assert set(containers(docker_socket)) == {NAME.replace("-7-", "-8-", 1), NAME.replace("-7-", "-9-", 1)}
    await cancelled(older)
    assert set(containers(docker_socket)) == {NAME.replace("-7-", "-9-", 1)}
    await cancelled(newer)
