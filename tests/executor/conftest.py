"""Executor fixtures. Tests run on both asyncio and uvloop, whose errors and transports differ."""

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping

import pytest
import uvloop

from executor.http.executor import HttpExecutor
from executor.process.command import CommandExecutor
from tests.support.executor.commands import started
from tests.support.executor.outputs import RecordedOutput


def pytest_asyncio_loop_factories() -> Mapping[str, Callable[[], asyncio.AbstractEventLoop]]:
    return {"asyncio": asyncio.new_event_loop, "uvloop": uvloop.new_event_loop}


@pytest.fixture
async def http() -> AsyncIterator[HttpExecutor]:
    created = HttpExecutor()
    yield created
    await created.close()


@pytest.fixture
async def command() -> AsyncIterator[CommandExecutor]:
    created = started()
    yield created
    await created.close()


@pytest.fixture
def output() -> RecordedOutput:
    return RecordedOutput()
