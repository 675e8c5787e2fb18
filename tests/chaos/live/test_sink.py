"""The recording target writes each call before it responds, even if the caller disconnects."""

import asyncio
import os
import random
import threading
from collections.abc import AsyncIterator
from pathlib import Path

import aiohttp
import pytest
from aiohttp import test_utils, web

from chaos.history.events import TargetCallEnd
from chaos.history.notifications import MESSAGE_ID, parse_notifications
from chaos.live.sink import RECEIVERS, Line, Record, Sink, read_record
from chaos.workload.jobs import call_duration_s

HEADERS = {"Horae-Run-Id": "r1", "Horae-Job-Id": "j1", "Horae-Attempt": "2", "Horae-Fence-Token": "5"}


class Waiting(Sink):
    """A Sink that responds only when `release` is set."""

    def __init__(self, record: Record) -> None:
        super().__init__(record, "0")
        self.called, self.release, self.finished = asyncio.Event(), asyncio.Event(), asyncio.Event()

    async def _act(self, request: web.Request, rng: object) -> str:  # type: ignore[override]
        self.called.set()
        try:
            await self.release.wait()
        finally:
            self.finished.set()
        return "succeeded"


@pytest.fixture
async def waiting(tmp_path: Path) -> AsyncIterator[tuple[Waiting, str]]:
    sink = Waiting(Record(tmp_path / "record"))
    app = web.Application()
    app.router.add_post("/{script}", sink.handle)
    runner = web.AppRunner(app, access_log=None, handler_cancellation=True)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    yield sink, f"http://127.0.0.1:{runner.addresses[0][1]}/quick"
    await runner.cleanup()


async def test_call_is_recorded_before_the_response(waiting: tuple[Waiting, str], tmp_path: Path) -> None:
    sink, url = waiting
    async with aiohttp.ClientSession() as session:
        pending = asyncio.create_task(_post(session, url))
        await sink.called.wait()
        [call] = (line.call for line in read_record(tmp_path / "record"))
        assert call is not None
        assert (call.run_id, call.job_id, call.attempt, call.token, call.node) == ("r1", "j1", 2, 5, "127.0.0.1")
        sink.release.set()
        assert await pending == 200
    end = list(read_record(tmp_path / "record"))[-1].end
    assert end is not None
    assert (end.run_id, end.token, end.outcome) == ("r1", 5, "succeeded")
    assert end.at_s >= call.at_s


async def test_slow_disk_delays_responses_but_not_timestamps(
    waiting: tuple[Waiting, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Regression (live seed 11): a late timestamp made a run appear to start after its job was deleted."""
    sink, url = waiting
    synced = threading.Event()
    monkeypatch.setattr(os, "fdatasync", lambda descriptor: synced.wait(5))
    sink.release.set()
    async with aiohttp.ClientSession() as session:
        pending = []
        for _ in range(3):
            sink.called.clear()
            pending.append(asyncio.create_task(_post(session, url)))
            await sink.called.wait()
        assert not pending[0].done()
        synced.set()
        assert await asyncio.gather(*pending) == [200] * 3


async def test_disconnected_call_is_recorded_as_killed(waiting: tuple[Waiting, str], tmp_path: Path) -> None:
    sink, url = waiting
    async with aiohttp.ClientSession() as session:
        pending = asyncio.create_task(_post(session, url))
        await sink.called.wait()
        pending.cancel()
        await sink.finished.wait()
    await asyncio.sleep(0)
    end = list(read_record(tmp_path / "record"))[-1].end
    assert end is not None
    assert end.outcome == "killed"


async def test_call_without_a_response_is_recorded_as_lost(tmp_path: Path) -> None:
    """Such a call keeps its lock, unlike one that failed."""
    app = web.Application()
    app.router.add_post("/{script}", Sink(Record(tmp_path / "record"), seed="14").handle)
    async with test_utils.TestServer(app) as server, aiohttp.ClientSession() as session:
        with pytest.raises(aiohttp.ClientConnectionError):
            await _post(session, str(server.make_url("/deadly")))
    assert [line.end.outcome for line in read_record(tmp_path / "record") if line.end] == ["lost"]


BODY = (
    b'{"type": "run.dead", "timestamp": "2026-11-30T01:00:03.120Z", "data": {"job_id": "j1", "run_id": "r1", '
    b'"attempt": 4, "consecutive_failures": 2, "late_s": null}}'
)


async def test_notifications_are_recorded_and_only_first_deliveries_fail(tmp_path: Path) -> None:
    sink = Sink(Record(tmp_path / "record"), "0")
    app = web.Application()
    for path in RECEIVERS:
        app.router.add_post(path, sink.handle_notification)
    runner = web.AppRunner(app, access_log=None)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    url = f"http://127.0.0.1:{runner.addresses[0][1]}"
    async with aiohttp.ClientSession() as session:
        statuses = [
            [await _notify(session, f"{url}{path}", f"{path}{number}.dead.{number}") for _ in range(2)]
            for path in RECEIVERS
            for number in range(20)
        ]
    await runner.cleanup()
    assert all(second == 200 for _, second in statuses)
    assert {first for first, _ in statuses[:20]} == {200}
    assert {first for first, _ in statuses[20:]} == {200, 500}
    received = [line.notified for line in read_record(tmp_path / "record") if line.notified]
    rejected = [one for one in received if not one.accepted]
    assert 0 < len(rejected) < len([first for first, _ in statuses if first == 500])
    [notification] = parse_notifications(
        1.0, "n1", url + received[0].path, received[0].body.encode(), received[0].message_id, accepted=True
    )
    assert (
        notification.event,
        notification.run_id,
        notification.attempt,
        notification.number,
        notification.failures,
    ) == (
        "dead",
        "r1",
        4,
        0,
        2,
    )


def test_truncated_last_line_is_ignored(tmp_path: Path) -> None:
    record = Record(tmp_path / "record")
    record.write(Line(end=TargetCallEnd(at_s=1.0, node="", run_id="r", token=1, outcome="failed")))
    with (tmp_path / "record").open("ab") as file:
        file.write(b'{"call":{"at_s":')
    assert len(list(read_record(tmp_path / "record"))) == 1


def test_script_durations() -> None:
    assert all(0.8 <= call_duration_s("slow", random.Random(seed)) <= 3.0 for seed in range(50))
    assert {call_duration_s("hang", random.Random(seed)) > 10 for seed in range(50)} == {True, False}
    assert all(call_duration_s("quick", random.Random(seed)) < 0.1 for seed in range(50))


async def _notify(session: aiohttp.ClientSession, url: str, message_id: str) -> int:
    async with session.post(url, data=BODY, headers={MESSAGE_ID: message_id}) as response:
        return response.status


async def _post(session: aiohttp.ClientSession, url: str) -> int:
    async with session.post(url, headers=HEADERS) as response:
        return response.status
