"""Run pytest in a forked process, to record the lines that each test executes or to find the first failure."""

import linecache
import multiprocessing
import os
import resource
import signal
import sys
import tempfile
import time
from collections.abc import Generator, Iterator
from contextlib import suppress
from functools import cache
from multiprocessing.connection import Connection
from pathlib import Path
from types import CodeType
from typing import Any
from zlib import crc32

import msgspec
import pytest

SOURCE_CHECKS = "test_next_build or test_changes_without_a_version or test_recording_"
"""Tests of the tools that edit the source text or write a recording."""
TOO_SLOW = "test_random_damage or test_mutated_commands or test_a_bug_anywhere or test_no_acknowledged_write_is_lost"
"""Tests that would each take most of a change's time."""
SELECTION = ("-m", "not (long or cluster)", "-k", f"not ({SOURCE_CHECKS} or {TOO_SLOW})")
OPTIONS = (*SELECTION, "--assert=plain", "--tb=line", "-pno:cov", "-pno:hypothesispytest", "-pno:unraisableexception")
POLL_S = 0.1
MEMORY_BYTES_MAX = 6 << 30
WAIT_S_MAX = 2
"""The most waiting that counts towards a test's duration, because the process may have been suspended."""


class Test(msgspec.Struct):
    """A test that passes on the unchanged code, with the keys of the files, functions and lines that it executes."""

    name: str
    duration_s: float
    covered: set[int]

    @property
    def path(self) -> str:
        return self.name.partition("::")[0]


def key(path: str, function: str = "", line: str = "") -> int:
    """Identify code by its text, so that a recording stays useful when lines move."""
    return crc32(f"{path} {function} {line.strip()}".encode())


class Recorder:
    """A pytest plugin that sends a Test for each test that passes. A line costs time only on its first execution."""

    pipe: Connection

    def __init__(self, folders: tuple[str, ...]) -> None:
        self.root = f"{Path.cwd()}/"
        self.folders = tuple(self.root + folder for folder in folders)
        self.covered: set[int] = set()
        self.passed = True

    def pytest_collection_finish(self) -> None:
        monitoring, tool = sys.monitoring, sys.monitoring.COVERAGE_ID

        @cache
        def keys(file: str, qualified_name: str, number: int) -> tuple[int, ...]:
            path, function = file.removeprefix(self.root), qualified_name.split(".<")[0].split(".")[-1]
            return key(path), key(path, function), key(path, function, linecache.getline(file, number))

        def on_start(code: CodeType, offset: int) -> object:
            if code.co_filename.startswith(self.folders):
                monitoring.set_local_events(tool, code, monitoring.events.LINE)
            return monitoring.DISABLE

        def on_line(code: CodeType, number: int) -> object:
            self.covered.update(keys(code.co_filename, code.co_qualname, number))
            return monitoring.DISABLE

        monitoring.use_tool_id(tool, "mutation score")
        monitoring.register_callback(tool, monitoring.events.PY_START, on_start)
        monitoring.register_callback(tool, monitoring.events.LINE, on_line)
        monitoring.set_events(tool, monitoring.events.PY_START)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Generator[None, object, object]:
        self.covered, self.passed = set(), True
        sys.monitoring.restart_events()
        started_s, cpu_s = _unqueued_time_s(), time.process_time()
        result = yield
        duration_s = min(_unqueued_time_s() - started_s, time.process_time() - cpu_s + WAIT_S_MAX)
        if self.passed:
            self.pipe.send(Test(item.nodeid, max(duration_s, 0), self.covered.copy()))
        return result

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self.passed &= report.passed


class Selector:
    """A pytest plugin that runs tests in order. It sends (name, "") at a start, (name, error) at a failure."""

    pipe: Connection

    def __init__(self, names: list[str]) -> None:
        self.names = names

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        by_name = {item.nodeid: item for item in items}
        items[:] = [by_name[name] for name in self.names if name in by_name]

    def pytest_runtest_logstart(self, nodeid: str) -> None:
        self.pipe.send((nodeid, ""))

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_makereport(self, item: pytest.Item, call: pytest.CallInfo[None]) -> None:
        if call.excinfo and not call.excinfo.errisinstance(pytest.skip.Exception):
            self.pipe.send((item.nodeid, call.excinfo.exconly()[:300]))

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if report.failed:
            self.pipe.send((next(name for name in self.names if name.startswith(report.nodeid)), "import failed"))


def record(paths: list[str], folders: tuple[str, ...]) -> list[Test]:
    """Run the test files, and record what they execute in `folders`. Raises ChildProcessError if pytest breaks."""
    return list(_messages(Recorder(folders), paths, silence_s_max=600))


def first_failure(tests: list[Test]) -> tuple[Test, str] | None:
    """Return the first test that fails, hangs or crashes, and its error."""
    by_name, name = {test.name: test for test in tests}, tests[0].name
    paths = sorted({test.path for test in tests})
    silence_s_max = 6 + len(paths) / 4 + 4 * max(test.duration_s for test in tests)
    try:
        for name, error in _messages(Selector(list(by_name)), paths, silence_s_max):
            if error:
                return by_name[name], error
    except ChildProcessError as error:
        return by_name[name], str(error)
    return None


def _messages(plugin: Recorder | Selector, paths: list[str], silence_s_max: float) -> Iterator[Any]:
    """Yield what the plugin sends. Time that pytest spends suspended or waiting for a CPU is not silence."""
    receiver, plugin.pipe = multiprocessing.Pipe(duplex=False)
    with receiver, tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as scratch:
        child = multiprocessing.get_context("fork").Process(target=_pytest, args=(plugin, paths, scratch))
        child.start()
        plugin.pipe.close()
        try:
            while True:
                cpu_s, asleep_s = _scheduler_times_s(child.pid)[0], 0.0
                while not receiver.poll(POLL_S):
                    asleep_s += POLL_S * (Path(f"/proc/{child.pid}/stat").read_text().split()[2] in "SZ")
                    if _scheduler_times_s(child.pid)[0] - cpu_s + asleep_s > silence_s_max:
                        raise ChildProcessError("pytest hung")
                if (message := receiver.recv()) is None:
                    return
                yield message
        except EOFError:
            raise ChildProcessError(f"pytest stopped early; see {Path.cwd()}/pytest.log") from None
        finally:
            with suppress(ProcessLookupError):
                os.killpg(child.pid, signal.SIGKILL)
            child.join()


def _pytest(plugin: Recorder | Selector, paths: list[str], scratch: str) -> None:
    os.setpgrp()
    resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_BYTES_MAX, MEMORY_BYTES_MAX))
    tempfile.tempdir = scratch
    with Path("pytest.log").open("a") as output:
        os.dup2(output.fileno(), 1)
        os.dup2(output.fileno(), 2)
    status = pytest.main([*OPTIONS, f"--basetemp={scratch}/t", *paths], [plugin])
    sys.stdout.flush()
    if status in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED, pytest.ExitCode.NO_TESTS_COLLECTED):
        plugin.pipe.send(None)


def _scheduler_times_s(pid: int) -> list[float]:
    """Return how long the process has run, and how long it has waited for a CPU."""
    return [int(field) / 1e9 for field in Path(f"/proc/{pid}/schedstat").read_text().split()[:2]]


def _unqueued_time_s() -> float:
    return time.monotonic() - _scheduler_times_s(os.getpid())[1]
