"""The watchdog, with its real timer and real busy loops."""

import asyncio
import gc
import importlib
import re
import time
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from pathlib import Path

import pytest

from executor.base import watchdog
from executor.base.pacing import CURRENT_RUN, CURRENT_TEAM, write_paced
from executor.base.watchdog import Stall, Stalled

STEP_MAX_S = 0.15


@pytest.fixture
async def stalls(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[list[Stall]]:
    monkeypatch.setattr(watchdog, "STALL_PAUSE_S", 60.0)
    found: list[Stall] = []
    with watchdog.watching(found.append, STEP_MAX_S):
        yield found


def spin(seconds: float = 30.0) -> None:
    end_s = time.thread_time() + seconds
    while time.thread_time() < end_s:
        sum(range(1000))


def spin_and_ignore_errors() -> None:
    for _ in range(30):
        with suppress(Exception):
            spin(1)


def backtrack() -> None:
    re.fullmatch(r"(a+)+b", "a" * 40)


def spin_in_nested_steps() -> None:
    for _ in range(3000):
        with suppress(Stalled):
            watchdog.call("other", "inner", spin, 0.01)


@pytest.mark.slow
@pytest.mark.parametrize("hog", [spin, spin_and_ignore_errors, backtrack, spin_in_nested_steps])
async def test_a_hog_is_interrupted_and_only_its_tenant_is_paused(
    stalls: list[Stall], hog: Callable[[], None], caplog: pytest.LogCaptureFixture
) -> None:
    before = watchdog.stall_count()
    with pytest.raises(Stalled):
        watchdog.call("red", "job-1", hog)
    await asyncio.sleep(0)
    assert [stall[:2] for stall in stalls] == [("red", "job-1")]
    assert watchdog.stall_count() == before + 1
    assert watchdog.pause_s("red") and not watchdog.pause_s("other")
    assert all(text in caplog.text for text in ("red", "job-1", hog.__name__))


async def test_a_stalled_coroutine_runs_its_cleanup(stalls: list[Stall]) -> None:
    cleaned = []

    async def work() -> None:
        try:
            await asyncio.sleep(0)
            spin()
        finally:
            cleaned.append(True)

    with pytest.raises(Stalled):
        await watchdog.run("red", "run-1", work())
    assert cleaned


@pytest.mark.slow
async def test_steps_between_suspensions_do_not_add_up(stalls: list[Stall]) -> None:
    async def work() -> str:
        for _ in range(10):
            spin(STEP_MAX_S / 5)
            await asyncio.sleep(0)
        return "done"

    assert await watchdog.run("red", None, work()) == "done"
    assert not stalls


@pytest.mark.slow
async def test_many_short_steps_in_one_iteration_pause_their_tenant(stalls: list[Stall]) -> None:
    for _ in range(100):
        if not watchdog.pause_s("red"):
            watchdog.call("red", None, spin, 0.02)
    await asyncio.sleep(0)
    assert watchdog.pause_s("red") and not stalls


async def test_a_paused_tenant_waits_with_its_steps_and_its_output(stalls: list[Stall]) -> None:
    done: list[object] = []

    async def step(team: str) -> None:
        done.append(team)

    async def output(team: str) -> None:
        CURRENT_TEAM.set(team)
        await write_paced(team.encode(), done.append)

    watchdog._pause("red", 0.1)
    await asyncio.gather(
        output("red"), watchdog.run("red", None, step("red")), output("blue"), watchdog.run("blue", None, step("blue"))
    )
    assert set(done[:2]) == {b"blue", "blue"} and set(done[2:]) == {b"red", "red"}


async def test_a_cancellation_during_a_pause_is_delivered_before_any_further_step(stalls: list[Stall]) -> None:
    steps = []

    async def work() -> None:
        watchdog._pause("red", 0.05)
        await asyncio.sleep(0)
        steps.append("sent")

    task = asyncio.ensure_future(watchdog.run("red", None, work()))
    await asyncio.sleep(0)
    await asyncio.sleep(0)
    task.cancel()
    await asyncio.wait([task])
    assert task.cancelled() and not steps


@pytest.mark.slow
async def test_stalled_output_is_attributed_to_its_run(stalls: list[Stall]) -> None:
    CURRENT_TEAM.set("red")
    CURRENT_RUN.set("run-1")
    with pytest.raises(Stalled):
        await write_paced(b"x" * 10_000, lambda _: spin())
    await asyncio.sleep(0)
    assert stalls == [Stall("red", "run-1", "spin")]


@pytest.mark.slow
async def test_waiting_importing_and_collecting_are_not_stalls(
    stalls: list[Stall], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Garbage:
        def __del__(self) -> None:
            spin(2 * STEP_MAX_S)

    def collect() -> None:
        garbage = Garbage()
        vars(garbage)["cycle"] = garbage
        del garbage
        gc.collect(0)

    (tmp_path / "large_library.py").write_text(f"from {__name__} import spin\nspin({2 * STEP_MAX_S})\n")
    monkeypatch.syspath_prepend(tmp_path)
    watchdog.call("red", None, time.sleep, 2 * STEP_MAX_S)
    watchdog.call("red", None, importlib.import_module, "large_library")
    watchdog.call("red", None, collect)
    await asyncio.sleep(0)
    assert not stalls and not watchdog.pause_s("red")


@pytest.mark.slow
async def test_a_stall_outside_any_step_is_logged_but_not_interrupted(
    stalls: list[Stall], monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(watchdog, "UNATTRIBUTED_S", STEP_MAX_S)
    before = watchdog.stall_count()
    spin(3 * STEP_MAX_S)
    await asyncio.sleep(0)
    assert (stalls, watchdog.stall_count()) == ([], before + 1)
    assert "in spin" in caplog.text
