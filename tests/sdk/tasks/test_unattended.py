"""A worker's children over many runs: leaks, crashes, logging, shared connections and Sentry."""

import asyncio
import json

import pytest
from aiohttp import web

from tests.support.task_slots import attempt, child_slot

MODULE = "tests.support.unattended_tasks"

pytestmark = pytest.mark.slow


@pytest.fixture
async def server():
    """Yield a URL and a queue of the request bodies. The server closes connections that are idle for 0.1 s."""
    bodies = asyncio.Queue()

    async def record(request):
        bodies.put_nowait(await request.read())
        return web.json_response({})

    runner = web.ServerRunner(web.Server(record, keepalive_timeout=0.1))
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    yield f"http://127.0.0.1:{runner.addresses[0][1]}", bodies
    await runner.cleanup()


@pytest.mark.parametrize(
    ("limits", "leaks_mib", "children"),
    [
        ({}, [40, 40, 40, 40, 40], "aaaab"),
        ({}, [150, 0, 0], "aaa"),
        ({"growth_mib": 0}, [0, 150, 0], "aaa"),
        ({"runs": 2}, [0, 0, 0, 0, 0], "aabbc"),
    ],
)
async def test_a_worn_child_is_replaced_between_runs(limits, leaks_mib, children):
    async with child_slot(f"{MODULE}:tasks", **limits) as slot:
        pids = [(await attempt(slot, "leak", {"mib": mib}).run())["result"] for mib in leaks_mib]
    assert [pids.index(pid) for pid in pids] == [children.index(child) for child in children]


async def test_a_task_that_ends_its_process_has_failed():
    details = {
        "SIGKILL": "The task's process was killed by signal 9.",
        "SIGINT": "The task was interrupted by a signal.",
        "exit": "The task's process exited with status 0.",
    }
    async with child_slot(f"{MODULE}:tasks") as slot:
        for how, detail in details.items():
            report = await attempt(slot, "end", {"how": how}).run()
            assert (report["outcome"], report["detail"]) == ("failed", detail)


async def test_the_worker_turns_on_no_other_log(server):
    async with child_slot(f"{MODULE}:tasks") as slot:
        report = await attempt(slot, "fetch", {"url": f"{server[0]}/?api_key=secret"}).run()
    assert report["output"] == "slow\n"


async def test_the_applications_own_logging_applies(server):
    async with child_slot(f"{MODULE}:with_logging") as slot:
        report = await attempt(slot, "fetch", {"url": server[0]}).run()
    assert report["output"].endswith("own fetched\nown slow\n")


async def test_a_shared_session_notices_that_its_idle_connection_has_closed(server):
    async with child_slot(f"{MODULE}:tasks") as slot:
        for _ in range(3):
            report = await attempt(slot, "post", {"url": server[0]}).run()
            assert (report["outcome"], report.get("result")) == ("succeeded", 200)
            await asyncio.sleep(1)


async def test_sentry_receives_a_tasks_exception(server, monkeypatch):
    url, bodies = server
    monkeypatch.setenv("TEST_SENTRY_DSN", url.replace("//", "//key@") + "/1")
    async with child_slot(f"{MODULE}:with_sentry") as slot:
        await attempt(slot, "end", {"how": "raise"}).run()
        envelope = await asyncio.wait_for(bodies.get(), 60)
    event = json.loads(envelope.splitlines()[2])
    assert [error["type"] for error in event["exception"]["values"]] == ["KeyError"]


async def test_the_output_so_far_is_the_start_of_the_log():
    async with child_slot(f"{MODULE}:tasks") as slot:
        running = attempt(slot, "talk", {})
        ended = asyncio.create_task(running.run())
        while "output" not in (heartbeat := running.heartbeat(1000)) and not ended.done():
            await asyncio.wait([ended], timeout=0.01)
        assert heartbeat["output"] == "first\n" and "output" not in running.heartbeat(1000)
        slot.interrupt()
        assert (await ended)["output"].startswith("first\nunfinished")
