"""Command attempts with real processes: environment, outcome and output."""

import asyncio
import json
import sys
from pathlib import Path

import pytest

from executor.base.interface import Assignment, Outcome, OutcomeKind
from executor.base.pacing import SLICE_BYTES
from executor.process.child_process import READ_BYTES
from tests.support.executor.commands import attempt, is_gone, marked, shell, until
from tests.support.executor.in_process import InProcessExecutor
from tests.support.executor.outputs import RecordedOutput
from tests.support.executor.timeouts import SupervisorClock

# Environment


async def test_command_gets_a_clean_environment_with_attempt_variables(
    command: InProcessExecutor, output: RecordedOutput, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("NODE_SECRET", "x")
    code = "import json, os; print(json.dumps(dict(os.environ)))"
    outcome = await command.run(
        attempt(sys.executable, "-I", "-c", code, args=b'{"kind":"daily"}', env={"GREETING": "a=b c", "LC_ALL": "C"}),
        output,
    )
    assert outcome == Outcome(kind=OutcomeKind.SUCCEEDED, status=0)
    reported = json.loads(output.data)
    reported.pop("LC_CTYPE", None)  # Python's own
    assert reported == {
        "HORAE_RUN_ID": "0193f2aa0000-01JD",
        "HORAE_JOB_ID": "01JD",
        "HORAE_ATTEMPT": "2",
        "HORAE_DUE_AT": "2026-11-30T01:00:00.000Z",
        "HORAE_FENCE_TOKEN": "7",
        "HORAE_ARGS": '{"kind":"daily"}',
        "HORAE_MARK": command.mark,
        "GREETING": "a=b c",
        "LC_ALL": "C",
        "PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    }


async def test_job_can_set_path_and_working_directory(
    command: InProcessExecutor, output: RecordedOutput, tmp_path: Path
) -> None:
    program = tmp_path / "report"
    program.write_text('#!/bin/sh\nread line || echo "$PWD, nothing to read"\n')
    program.chmod(0o755)
    outcome = await command.run(attempt("report", env={"PATH": str(tmp_path)}, cwd=str(tmp_path)), output)
    assert (outcome.kind, output.data) == (OutcomeKind.SUCCEEDED, f"{tmp_path}, nothing to read\n".encode())


async def test_default_working_directory_is_root(command: InProcessExecutor, output: RecordedOutput) -> None:
    await command.run(attempt("pwd"), output)
    assert output.data == b"/\n"


async def test_command_runs_without_a_shell(command: InProcessExecutor, output: RecordedOutput) -> None:
    await command.run(attempt("echo", "$HOME; *", "`id`"), output)
    assert output.data == b"$HOME; * `id`\n"


async def test_command_inherits_no_file_descriptors(command: InProcessExecutor, output: RecordedOutput) -> None:
    await command.run(attempt("ls", "-l", "/proc/self/fd"), output)
    ends = [line.split(b" -> ")[1] for line in output.data.splitlines() if b" -> " in line]
    assert len(ends) == 4  # stdin, stdout, stderr and the directory that ls reads
    assert ends[0] == b"/dev/null"
    assert ends[1] == ends[2]


# Outcome


@pytest.mark.parametrize(
    ("line", "kind", "status", "detail"),
    [
        ("exit 0", OutcomeKind.SUCCEEDED, 0, None),
        ("exit 3", OutcomeKind.FAILED, 3, "exit code 3"),
        ("exit 255", OutcomeKind.FAILED, 255, "exit code 255"),
        ("kill -9 $$", OutcomeKind.FAILED, 137, "killed by SIGKILL"),
        ("kill -15 $$", OutcomeKind.FAILED, 143, "killed by SIGTERM"),
    ],
)
async def test_the_exit_code_is_the_outcome(
    command: InProcessExecutor, output: RecordedOutput, line: str, kind: OutcomeKind, status: int, detail: str | None
) -> None:
    assert await command.run(shell(line), output) == Outcome(kind=kind, status=status, detail=detail)


@pytest.mark.parametrize(
    ("assigned", "detail"),
    [
        (attempt("no-such-program"), "no-such-program is missing"),
        (attempt("echo hello"), "target.argv"),
        (attempt("/etc/passwd"), "not executable"),
        (attempt("true", cwd="/no/such/folder"), "/no/such/folder (target.cwd)"),
        (attempt(), "target.argv must start with a program"),
        (attempt("true", env={"HORAE_RUN_ID": "forged"}), "target.env.HORAE_RUN_ID"),
        (attempt("true", "\0"), "target.argv[1] contains a NUL byte"),
        (attempt("true", "\ud800"), "invalid target"),
    ],
)
async def test_start_failure_is_explained(
    command: InProcessExecutor, output: RecordedOutput, assigned: Assignment, detail: str
) -> None:
    outcome = await command.run(assigned, output)
    assert (outcome.kind, outcome.status) == (OutcomeKind.FAILED, None)
    assert detail in (outcome.detail or "")


async def test_file_with_an_invalid_executable_format_fails(
    command: InProcessExecutor, output: RecordedOutput, tmp_path: Path
) -> None:
    (tmp_path / "data").write_bytes(b"\x01\x02")
    (tmp_path / "data").chmod(0o755)
    outcome = await command.run(attempt("./data", cwd=str(tmp_path)), output)
    assert outcome.detail == "the program cannot be started: Exec format error"


def open_files() -> int:
    return len(list(Path("/proc/self/fd").iterdir()))


@pytest.mark.parametrize("call", ["os.pipe2", "executor.process.child_process.pidfd_open"])
async def test_descriptor_exhaustion_fails_the_attempt_without_leaks(
    command: InProcessExecutor, output: RecordedOutput, monkeypatch: pytest.MonkeyPatch, call: str
) -> None:
    def fail(number: int) -> None:
        raise OSError(24, "Too many open files")

    await command.run(attempt("true"), output)
    files = open_files()
    with monkeypatch.context() as short:
        short.setattr(call, fail)
        outcome = await command.run(attempt("sleep", "600"), output)
    assert outcome.detail == "the program cannot be started: Too many open files"
    assert open_files() == files
    assert marked(lambda found: found["HORAE_MARK"] == command.mark) == []


async def test_detail_contains_no_environment_value(command: InProcessExecutor, output: RecordedOutput) -> None:
    for assigned in (attempt("nothing", env={"KEY": "s3cret"}), shell("exit 1", env={"KEY": "s3cret"})):
        assert "s3cret" not in repr(await command.run(assigned, output))


# Output


async def test_stdout_and_stderr_are_streamed_in_order(command: InProcessExecutor, output: RecordedOutput) -> None:
    running = asyncio.create_task(command.run(shell("echo one; echo two >&2; echo three; exec sleep 600"), output))
    await output.wait_for(b"one\ntwo\nthree\n")
    running.cancel()
    await asyncio.wait([running])


async def test_output_that_fits_a_run_log_is_copied_completely(
    command: InProcessExecutor, output: RecordedOutput
) -> None:
    outcome = await command.run(attempt("seq", "1", "150000"), output)
    assert outcome.kind == OutcomeKind.SUCCEEDED
    assert output.data == b"".join(b"%d\n" % number for number in range(1, 150_001))
    assert max(map(len, output.pieces)) <= READ_BYTES


async def test_endless_output_does_not_monopolize_the_event_loop(
    command: InProcessExecutor, clock: SupervisorClock
) -> None:
    """The pipe is read at most once every 5 ms."""

    class Counted:
        reads = 0

        def write(self, data: bytes) -> None:
            self.reads += 1

        def skip(self, size: int) -> None:
            pass

    counted = Counted()
    running = asyncio.create_task(command.run(attempt("yes", timeout_s=60), counted))
    await until("output has arrived", lambda: counted.reads > 0)
    clock.ahead_s = 60 - 0.3
    await running
    assert counted.reads <= 300 * READ_BYTES // SLICE_BYTES  # 1.3 s, if it ignored SIGTERM


async def test_descendant_holding_the_pipe_does_not_delay_the_outcome(
    command: InProcessExecutor, output: RecordedOutput, tmp_path: Path
) -> None:
    """The descendant is also found by its mark and killed."""
    line = "setsid sh -c 'echo $$; echo $$ > up; exec sleep 600' & until [ -s up ]; do :; done"
    outcome = await command.run(shell(line, cwd=str(tmp_path)), output)
    assert outcome.kind == OutcomeKind.SUCCEEDED, outcome
    pid = int((tmp_path / "up").read_text())
    # The mark is invisible during exec, which sets the new name before the new environment.
    name = Path(f"/proc/{pid}/comm")
    await until("the exec has finished", lambda: name.read_text() == "sleep\n" and pid in marked(lambda _: True))
    assert await command.reap() == 1
    await until("the descendant is gone", lambda: is_gone(pid))
