"""Attempts in real child processes, without a cluster."""

import asyncio
import itertools
import os
import re
import select
import time
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

import pytest

from horae_sdk import Number
from horae_sdk.__main__ import main
from horae_sdk.worker import output
from horae_sdk.worker.processes import ProcessSlot
from tests.support.applications import eventually
from tests.support.task_slots import attempt, child_slot
from tests.support.worker_tasks import is_held

LOCATOR = "tests.support.worker_tasks:tasks"
WAIT_S = 20


@pytest.fixture
async def slot() -> AsyncIterator[ProcessSlot]:
    async with child_slot(LOCATOR) as created:
        yield created


async def printed(capsys: pytest.CaptureFixture[bytes], text: bytes) -> None:
    async with asyncio.timeout(60):
        while text not in capsys.readouterr().out:  # noqa: ASYNC110
            await asyncio.sleep(0.02)


@pytest.mark.slow
async def test_decimal_parameter_gets_every_digit(slot: ProcessSlot) -> None:
    arguments = {"exact": Number("0.1234567890123456789010"), "rough": Number("1.10")}
    assert (await attempt(slot, "price", arguments).run())["result"] == "0.1234567890123456789010 1.1"


@pytest.mark.slow
async def test_child_is_reused_and_each_run_gets_its_own_output(slot: ProcessSlot) -> None:
    first = await attempt(slot, "speak", {"text": "a"}).run()
    assert (first["outcome"], first["output"]) == ("succeeded", "a\n\ufffd from C\n")
    failed = await attempt(slot, "speak", {"text": "b", "times": 10**6, "fails": True}).run()
    assert (failed["outcome"], failed["detail"]) == ("failed", "SystemExit: 3")
    assert [failed["output"].count(text) for text in ("bytes were omitted]", "from C", "Traceback")] == [1, 1, 1]
    assert len(failed["output"]) < 2**16
    assert (await attempt(slot, "fork").run()).get("result") == [7, 1, 0]
    assert await attempt(slot, "speak", {"text": "a"}).run() == first
    without_lease = attempt(slot, "loop_id", {"sleep_s": 0.05}, lease_s=0)
    assert await without_lease.run() == await attempt(slot, "loop_id").run()
    assert await attempt(slot, "crash").run() == {
        "outcome": "failed",
        "detail": "The task's process was killed by signal 9.",
    }
    timed_out = await attempt(slot, "loop_id", {"sleep_s": 60}, timeout_s=0.1).run()
    assert (timed_out["outcome"], "CancelledError" in timed_out["output"]) == ("timed_out", True)


@pytest.mark.slow
async def test_lock_holder_is_killed_at_the_end_of_its_lease_while_the_supervisor_is_frozen(
    slot: ProcessSlot, tmp_path: Path, capsysbinary: pytest.CaptureFixture[bytes]
) -> None:
    holder = attempt(slot, "hold", {"path": str(tmp_path / "lock")}, holds_lock=True)
    running = asyncio.create_task(holder.run())
    await printed(capsysbinary, b"holding")
    assert is_held(tmp_path / "lock")
    holder.renew(time.monotonic() - 58.9)
    eventually(lambda: not is_held(tmp_path / "lock"), 20)  # This blocks the event loop.
    assert (await running)["outcome"] == "lost"


@pytest.mark.parametrize(
    ("arguments", "named"),
    [
        ("app.py", "MODULE:NAME"),
        ("missing.module:tasks", "PYTHONPATH"),
        ("os.py:tasks", "module name: os:tasks"),
        ("shop/app.py:tasks", "module name: shop.app:tasks"),
        ("os:missing", "Tasks object"),
        (f"{LOCATOR} --task missing", "one of crash"),
        (f"{LOCATOR} --concurrency 0", "concurrency"),
        (f"{LOCATOR} --grace nan", "grace"),
        (f"{LOCATOR} --max-runs -1", "max-runs"),
    ],
)
def test_command_explains_bad_arguments(arguments: str, named: str) -> None:
    with pytest.raises(SystemExit, match=named):
        main(["worker", *arguments.split()])


def test_output_that_nobody_reads_is_dropped_and_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(output, "BUFFER_BYTES_MAX", 2**16)
    monkeypatch.setattr(output, "FLUSH_S", 0)
    source, sink = os.pipe()
    lines = 10**6
    # Closing the pipe ends a blocked write, so that the thread can be joined.
    with ThreadPoolExecutor() as threads, os.fdopen(source), os.fdopen(sink, "w"), output.never_blocking(sink):
        writing = threads.submit(os.write, sink, b"line\n" * lines)
        assert wait([writing], timeout=WAIT_S).done, "the write waits for a reader"
        received, probes = read_until_a_probe_arrives(source, sink)
    dropped = [int(count) for count in re.findall(rb"\n\[dropped (\d+) lines", received)]
    assert len(received) < 2**20 and dropped
    kept = received.count(b"\n") - 2 * len(dropped)  # A notice has a line break on each side.
    assert kept + sum(dropped) == lines + probes


def read_until_a_probe_arrives(source: int, sink: int) -> tuple[bytes, int]:
    """Write numbered lines while reading. Return the output before the first that arrives, and how many preceded it."""
    received, deadline_s = b"", time.monotonic() + WAIT_S
    for number in itertools.count():
        if time.monotonic() > deadline_s:
            break
        os.write(sink, b"probe %d\n" % number)
        if select.select([source], [], [], 0.01)[0]:
            received += os.read(source, 2**16)
        if probe := re.search(rb"probe (\d+)\n", received):
            return received[: probe.start()], int(probe[1])
    pytest.fail("the output did not resume")
