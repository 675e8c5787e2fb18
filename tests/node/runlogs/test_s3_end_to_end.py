"""End-to-end upload of a node's run logs to a real S3 server."""

import asyncio
import re
import shutil
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from node.runlogs.remote import open_log_store
from statemachine.model.job_spec import JobRequest
from statemachine.model.records import RunState
from statemachine.model.targets import HttpTarget
from tests.support.node.fixtures import LiveNode, open_node
from tests.support.node.object_stores import ACCESS_KEY, BUCKET, SECRET_KEY, keys_in, s3_server

OUTPUT = b"rows: 3\n" * 20_000


@pytest.fixture
def endpoint(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", ACCESS_KEY)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", SECRET_KEY)
    with s3_server(tmp_path / "s3") as url:
        yield url


@pytest.fixture
async def archiving(tmp_path: Path, endpoint: str) -> AsyncIterator[LiveNode]:
    async with open_node(tmp_path, log_store=open_log_store(f"s3://{BUCKET}/prod", endpoint)) as node:
        task = asyncio.create_task(node.node.runtime.run())
        yield node
        node.node.runtime.stop()
        await task


@pytest.mark.slow
async def test_log_is_read_from_s3_after_the_local_copy_is_deleted(
    archiving: LiveNode, endpoint: str, tmp_path: Path
) -> None:
    async def handle(request: web.Request) -> web.Response:
        return web.Response(body=OUTPUT)

    app = web.Application()
    app.router.add_post("/", handle)
    async with TestServer(app) as target:
        job = JobRequest(name="a", schedule="@every 1h", target=HttpTarget(url=str(target.make_url("/"))))
        job_id = (await archiving.service.jobs.create(job)).job_id
        run = await archiving.wait_for_run(await archiving.service.jobs.run_now(job_id), RunState.SUCCEEDED)
    assert run.log_bytes == len(OUTPUT)
    await archiving.wait_until(
        lambda: b'outcome="uploaded"} 1.0' in archiving.service.cluster.metrics_text()[0] or None
    )
    stored = await archiving.service.logs.read(run.run_id, archived=True)
    await asyncio.to_thread(shutil.rmtree, tmp_path / "logs")
    assert stored.output == (await archiving.service.logs.read(run.run_id)).output == OUTPUT
    pieces = [piece async for piece in archiving.service.logs.follow(run.run_id, attempt=1, offset=5)]
    assert b"".join(piece.data for piece in pieces) == OUTPUT[5:]
    text = archiving.service.cluster.metrics_text()[0].decode()
    assert re.search(r"^horae_run_log_uploads_waiting 0.0$", text, re.MULTILINE)
    assert keys_in(endpoint, "") == [f"prod/{run.run_id[:6]}/{run.run_id}.1.log.gz"]
