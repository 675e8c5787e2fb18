"""Concurrent creates of one caller are written together."""

import asyncio
from collections.abc import Sequence

import pytest

from node.interface.access import CALLER, Caller
from node.interface.errors import Overloaded
from node.service.core import create_groups
from node.service.core.create_groups import CreateGroups
from statemachine.protocol.commands import CREATED_JOBS_MAX, AnyReply, JobReply, PutJob
from tests.support.statemachine.driver import put_job


class Writer:
    """A `Write` that records its groups and blocks until it is released."""

    def __init__(self) -> None:
        self.groups = CreateGroups(self._write)
        self.written: asyncio.Queue[tuple[str, list[str]]] = asyncio.Queue()
        self.released = asyncio.Event()

    async def _write(self, creates: tuple[PutJob, ...]) -> Sequence[AnyReply]:
        caller, ids = CALLER.get(), [create.job.job_id for create in creates]
        assert caller is not None
        self.written.put_nowait((caller.name, ids))
        await self.released.wait()
        if caller.name == "busy":
            raise Overloaded
        return [JobReply(job_id=job_id) for job_id in ids]

    def add(self, job_id: str, caller: str = "ci") -> asyncio.Task[AnyReply | None]:
        async def add() -> AnyReply | None:
            CALLER.set(Caller(caller_id=caller, name=caller, role="editor"))
            return await self.groups.add(put_job(job_id))

        return asyncio.create_task(add())


@pytest.fixture
def writer(monkeypatch: pytest.MonkeyPatch) -> Writer:
    """A writer whose timers never fire during a test."""
    for name in ("LINGER_S", "GATHER_S", "GATHER_MAX_S"):
        monkeypatch.setattr(create_groups, name, 3600)
    return Writer()


async def test_sequential_creates_do_not_wait(writer: Writer) -> None:
    writer.released.set()
    assert [await writer.add(job_id) for job_id in "AB"] == [JobReply(job_id="A"), JobReply(job_id="B")]


async def test_creates_gather_behind_a_write_until_all_clients_are_back(writer: Writer) -> None:
    first = writer.add("A")
    assert await writer.written.get() == ("ci", ["A"])
    later = [writer.add("B"), writer.add("C")]
    writer.released.set()
    await first
    assert await asyncio.gather(*later, writer.add("D")) == [JobReply(job_id=job_id) for job_id in "BCD"]
    assert await writer.written.get() == ("ci", ["B", "C", "D"])


async def test_callers_share_neither_a_write_nor_its_error(writer: Writer) -> None:
    tasks = [writer.add("A", "busy"), writer.add("B"), writer.add("C", "busy")]
    assert [await writer.written.get() for _ in range(2)] == [("busy", ["A", "C"]), ("ci", ["B"])]
    writer.released.set()
    assert list(map(type, await asyncio.gather(*tasks, return_exceptions=True))) == [Overloaded, JobReply, Overloaded]


async def test_a_stuck_write_does_not_hold_up_the_others(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(create_groups, "LINGER_S", 0.01)
    writer = Writer()
    tasks = [writer.add(f"J{number}") for number in range(CREATED_JOBS_MAX + 1)]
    assert [len((await writer.written.get())[1]) for _ in range(2)] == [CREATED_JOBS_MAX, 1]
    writer.released.set()
    await asyncio.gather(*tasks)


async def test_a_cancelled_create_is_dropped_unless_it_was_sent() -> None:
    writer = Writer()
    sent = writer.add("A")
    await writer.written.get()
    waiting, kept = writer.add("B"), writer.add("C")
    await asyncio.sleep(0)
    sent.cancel()
    waiting.cancel()
    writer.released.set()
    assert await kept == JobReply(job_id="C")
    assert await writer.written.get() == ("ci", ["C"])
