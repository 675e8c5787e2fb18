"""Command attempts with real processes: environment, outcome and output."""

import asyncio
import errno
import itertools
import json
import os
import pwd
import shutil
import sys
from pathlib import Path

import pytest

from executor.base.interface import Assignment, Outcome, OutcomeKind
from executor.base.pacing import SLICE_BYTES
from executor.process.child_process import READ_BYTES
from tests.support.executor.commands import attempt, marked, shell, until
from tests.support.executor.in_process import InProcessExecutor
from tests.support.executor.outputs import RecordedOutput
from tests.support.executor.timeouts import SupervisorClock

OWN = pwd.getpwuid(os.geteuid())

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
        "HOME": OWN.pw_dir,
        "LOGNAME": OWN.pw_name,
        "USER": OWN.pw_name,
        "SHELL": "/bin/sh",
        "LANG": "C.UTF-8",
        "GREETING": "a=b c",
        "LC_ALL": "C",
        "PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    }


@pytest.mark.slow
async def test_job_can_set_path_and_working_directory(
    command: InProcessExecutor, output: RecordedOutput, tmp_path: Path
) -> None:
    program = tmp_path / "report"
    program.write_text('#!/bin/sh\nread line || echo "$PWD, nothing to read"\n')
    program.chmod(0o755)
    outcome = await command.run(attempt("report", env={"PATH": str(tmp_path)}, cwd=str(tmp_path)), output)
    assert (outcome.kind, output.data) == (OutcomeKind.SUCCEEDED, f"{tmp_path}, nothing to read\n".encode())


@pytest.mark.slow
@pytest.mark.parametrize(("home", "directory"), [("/usr", b"/usr\n"), ("/nonexistent", b"/\n")])
async def test_default_working_directory_is_home(
    command: InProcessExecutor, output: RecordedOutput, home: str, directory: bytes
) -> None:
    await command.run(attempt("pwd", env={"HOME": home}), output)
    assert output.data == directory


@pytest.mark.slow
async def test_stdin_is_passed_whether_or_not_it_is_read(command: InProcessExecutor, output: RecordedOutput) -> None:
    text = "é" * 65_535 + "\n"  # more than a pipe holds
    for program in ("true", "cat"):
        assert (await command.run(attempt(program, stdin=text), output)).kind == OutcomeKind.SUCCEEDED
    assert output.data == text.encode()


@pytest.mark.slow
async def test_command_has_default_signal_handling(command: InProcessExecutor, output: RecordedOutput) -> None:
    await command.run(attempt("grep", "-E", "^Sig(Blk|Ign)", "/proc/self/status"), output)
    blocked, ignored = (int(mask, 16) for mask in output.data.split()[1::2])
    assert (blocked, ignored & 0x7FFFFFFF) == (0, 0)


@pytest.mark.slow
async def test_command_runs_without_a_shell(command: InProcessExecutor, output: RecordedOutput) -> None:
    await command.run(attempt("echo", "$HOME; *", "`id`"), output)
    assert output.data == b"$HOME; * `id`\n"


@pytest.mark.slow
async def test_command_inherits_no_file_descriptors(command: InProcessExecutor, output: RecordedOutput) -> None:
    await command.run(attempt("ls", "-l", "/proc/self/fd"), output)
    ends = [line.split(b" -> ")[1] for line in output.data.splitlines() if b" -> " in line]
    assert len(ends) == 4  # stdin, stdout, stderr and the directory that ls reads
    assert ends[0] == b"/dev/null"
    assert ends[1] == ends[2]


# Outcome


@pytest.mark.slow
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


@pytest.mark.slow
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
    assert (outcome.kind, outcome.status, outcome.is_unsent) == (OutcomeKind.FAILED, None, False)
    assert detail in (outcome.detail or "")


@pytest.mark.slow
async def test_file_with_an_invalid_executable_format_fails(
    command: InProcessExecutor, output: RecordedOutput, tmp_path: Path
) -> None:
    (tmp_path / "data").write_bytes(b"\x01\x02")
    (tmp_path / "data").chmod(0o755)
    outcome = await command.run(attempt("./data", cwd=str(tmp_path)), output)
    assert outcome == Outcome.failure("the program cannot be started: Exec format error")


@pytest.mark.slow
async def test_program_that_is_being_written_is_unsent(
    command: InProcessExecutor, output: RecordedOutput, tmp_path: Path
) -> None:
    program = Path(shutil.copy("/bin/true", tmp_path))
    with program.open("ab"):  # noqa: ASYNC230
        outcome = await command.run(attempt(str(program)), output)
    assert outcome == Outcome.failure("the program cannot be started: Text file busy", is_unsent=True)
    assert (await command.run(attempt(str(program)), output)).kind is OutcomeKind.SUCCEEDED


@pytest.mark.slow
@pytest.mark.parametrize("number", [errno.EAGAIN, errno.ENOMEM])
@pytest.mark.parametrize("depth", [0, 1, 2], ids=["fork server", "reaper", "command"])
async def test_failed_fork_is_unsent(
    command: InProcessExecutor, output: RecordedOutput, monkeypatch: pytest.MonkeyPatch, number: int, depth: int
) -> None:
    """The error is injected, because the limit on processes does not apply to root."""
    forks, fork = itertools.count(), os.fork  # Each child continues its parent's count.

    def limited() -> int:
        if next(forks) == depth:
            raise OSError(number, os.strerror(number))
        return fork()

    monkeypatch.setattr(os, "fork", limited)
    expected = Outcome.failure(f"the program cannot be started: {os.strerror(number)}", is_unsent=True)
    assert await command.run(attempt("true"), output) == expected


def open_files() -> int:
    return len(list(Path("/proc/self/fd").iterdir()))


@pytest.mark.slow
@pytest.mark.parametrize("call", ["os.pipe2", "executor.process.linux.memory_file"])
async def test_descriptor_exhaustion_fails_the_attempt_without_leaks(
    command: InProcessExecutor, output: RecordedOutput, monkeypatch: pytest.MonkeyPatch, call: str
) -> None:
    def fail(*arguments: object) -> None:
        raise OSError(24, "Too many open files")

    await command.run(attempt("true"), output)
    files = open_files()
    with monkeypatch.context() as short:
        short.setattr(call, fail)
        outcome = await command.run(attempt("sleep", "600"), output)
    assert outcome == Outcome.failure("the program cannot be started: Too many open files", is_unsent=True)
    assert open_files() == files
    assert marked(lambda found: found["HORAE_MARK"] == command.mark) == []


@pytest.mark.slow
async def test_detail_contains_no_environment_value(command: InProcessExecutor, output: RecordedOutput) -> None:
    for assigned in (attempt("nothing", env={"KEY": "s3cret"}), shell("exit 1", env={"KEY": "s3cret"})):
        assert "s3cret" not in repr(await command.run(assigned, output))


# Output


async def test_stdout_and_stderr_are_streamed_in_order(command: InProcessExecutor, output: RecordedOutput) -> None:
    running = asyncio.create_task(command.run(shell("echo one; echo two >&2; echo three; exec sleep 600"), output))
    await output.wait_for(b"one\ntwo\nthree\n")
    running.cancel()
    await asyncio.wait([running])


@pytest.mark.slow
async def test_output_that_fits_a_run_log_is_copied_completely(
    command: InProcessExecutor, output: RecordedOutput
) -> None:
    outcome = await command.run(attempt("seq", "1", "150000"), output)
    assert outcome.kind == OutcomeKind.SUCCEEDED
    assert output.data == b"".join(b"%d\n" % number for number in range(1, 150_001))
    assert max(map(len, output.pieces)) <= READ_BYTES


@pytest.mark.slow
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
