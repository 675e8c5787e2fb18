"""The timeline and the requests on a run's page, compared with what the targets of a real node received."""

import asyncio
import re
from pathlib import Path

import pytest
from aiohttp import web

from tests.support.browser.dev_node import DevNode
from tests.support.browser.screen import Screen
from tests.support.executor.servers import Recorder, serving

SECRET = "correct-horse-battery"
NOT_RECORDED = {"Horae-Callback-Url", "Horae-Callback-Urls", "Horae-Completion-Token"}


async def test_each_attempt_shows_what_the_receiver_got(screen: Screen, node: DevNode) -> None:
    recorder = Recorder()

    async def receive(request: web.Request) -> web.Response:
        await recorder.record(request)
        return web.Response(status=500 if request.path == "/old" else 200)

    node.call("PUT", "/v1/secrets/shown", {"value": SECRET})
    async with serving(receive) as url:
        target = {
            "type": "http",
            "url": url + "/old?k=${secret:shown}&fence=${run:fence_token}",
            "headers": {"Authorization": "Bearer ${secret:shown}"},
            "signing_secret": SECRET,
        }
        job_id = node.create("retargeted", target=target, args={"n": 1}, max_retries=0)
        await asyncio.to_thread(node.wait_for_state, run_id := node.run(job_id), "dead")
        edit = {"url": f"{url}/new", "method": "PUT", "body": "<b>${secret:shown}</b> ${run:attempt}"}
        node.call("PATCH", f"/v1/jobs/{job_id}", {"target": edit})
        node.call("POST", f"/v1/runs/{run_id}:redrive", {})
        await asyncio.to_thread(node.wait_for_state, run_id, "succeeded")
    node.call("PATCH", f"/v1/jobs/{job_id}", {"target": {"type": "noop"}})
    screen.open(f"/ui/runs/{run_id}")
    assert re.search(r"failed.*500.*succeeded.*after a wait", screen.text_of(".timeline", "Attempt 2"), re.DOTALL)
    assert len(recorder.requests) == 2
    for number, (request, body) in enumerate(recorder.requests, 1):
        screen.press(f"Attempt {number}")
        head, _, shown_body = screen.text_of(".request pre", f"Horae-Attempt: {number}").partition("\n\n")
        line, *headers = head.splitlines()
        assert line == f"{request.method} {url}{request.raw_path}".replace(SECRET, "***")
        assert shown_body == body.decode().replace(SECRET, "***")
        masked = ("webhook-", "Horae-Signature", *["Content-Length"] * (SECRET.encode() in body))
        assert set(headers) == {
            f"{name}: {'***' if name.startswith(masked) else value.replace(SECRET, '***')}"
            for name, value in request.headers.items()
            if name not in NOT_RECORDED
        }
        assert SECRET not in screen.driver.page_source


@pytest.mark.long
def test_command_shows_the_variables_that_its_process_had(screen: Screen, node: DevNode, tmp_path: Path) -> None:
    target = {"type": "command", "argv": ["sh", "-c", "env > env"], "cwd": str(tmp_path), "env": {"A": "${run:id}"}}
    node.wait_for_state(run_id := node.run(node.create("variables", target=target)), "succeeded")
    screen.open(f"/ui/runs/{run_id}")
    line, *variables = screen.text_of(".request pre", f"A={run_id}").splitlines()
    assert line == "sh -c 'env > env'" and set(variables) < set((tmp_path / "env").read_text().splitlines())
