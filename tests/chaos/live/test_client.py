"""The live workload's requests fit the HTTP API."""

from aiohttp.test_utils import TestServer

from chaos.live.client import HttpScheduler
from chaos.live.http import open_session
from node.interface.dead_runs import DeadFilter
from tests.support.httpapi.backend import open_backend


async def test_dead_runs_are_listed_and_dismissed() -> None:
    with open_backend() as backend:
        job_id = await backend.create_job(max_retries=0)
        runs = [backend.exhaust(backend.fire(job_id)) for _ in range(2)]
        async with TestServer(backend.app()) as server, open_session() as session:
            dead = HttpScheduler(session, f"http://{server.host}:{server.port}").dead_runs
            await dead.dismiss(runs[1])
            groups = await dead.groups(DeadFilter())
            assert [(one.latest.job_id, one.latest.run_id) for one in groups.page.items] == [(job_id, runs[0])]
            await dead.dismiss_many(DeadFilter(job_id=job_id), as_of=groups.as_of)
            assert not (await dead.groups(DeadFilter())).page.items
