"""Executor fixtures. Tests run on both asyncio and uvloop, whose errors and transports differ."""

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping
from pathlib import Path

import pytest
import uvloop

from executor.http.executor import HttpExecutor
from executor.supervisor.settings import Settings
from tests.support.executor.commands import owner
from tests.support.executor.in_process import InProcessExecutor
from tests.support.executor.outputs import RecordedOutput


def pytest_asyncio_loop_factories() -> Mapping[str, Callable[[], asyncio.AbstractEventLoop]]:
    return {"asyncio": asyncio.new_event_loop, "uvloop": uvloop.new_event_loop}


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


@pytest.fixture
def output() -> RecordedOutput:
    return RecordedOutput()
