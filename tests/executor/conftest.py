"""Executor fixtures. Tests run on uvloop, as nodes, workers and supervisors do."""

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping
from pathlib import Path

import pytest
import uvloop

from executor.http.executor import HttpExecutor
from executor.supervisor.settings import Settings
from tests.support.executor.commands import marked, owner, until
from tests.support.executor.in_process import InProcessExecutor
from tests.support.executor.outputs import RecordedOutput
from tests.support.executor.timeouts import HttpTimeouts, SupervisorClock


def pytest_asyncio_loop_factories() -> Mapping[str, Callable[[], asyncio.AbstractEventLoop]]:
    return {"uvloop": uvloop.new_event_loop}


@pytest.fixture
async def http() -> AsyncIterator[HttpExecutor]:
    created = HttpExecutor()
    yield created
    await created.close()


@pytest.fixture
async def command(tmp_path: Path) -> AsyncIterator[InProcessExecutor]:
    created = InProcessExecutor(Settings(owner=owner(tmp_path)))
    yield created
    await created.close()
    await until("no command is left for the next test to find", lambda: not marked(lambda _: True))


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> SupervisorClock:
    return SupervisorClock(monkeypatch)


@pytest.fixture
def timeouts(monkeypatch: pytest.MonkeyPatch) -> HttpTimeouts:
    return HttpTimeouts(monkeypatch)


@pytest.fixture
def output() -> RecordedOutput:
    return RecordedOutput()
