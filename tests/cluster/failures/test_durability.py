"""Acknowledged writes survive a crash or restart of all nodes."""

import asyncio
from collections import Counter

import aiohttp
import pytest

from bench.harness.api import Api, Json
from node.launcher.cluster import LocalCluster
from tests.support.cluster.conditions import RARE_SCHEDULE, create, runs_of, until

CREATORS = 16
CREATES_MIN = 300


class Creators:
    """Clients that create jobs in a closed loop and record the responses."""

    def __init__(self, api: Api) -> None:
        self._api = api
        self.acknowledged: dict[str, str] = {}
        self.unacknowledged: set[str] = set()

    async def run(self, creator: int) -> None:
        number = 0
        while True:
            name = f"job-{creator}-{number}"
            self.unacknowledged.add(name)
            try:
                status, body = await self._api.once("POST", "/v1/jobs", json=job_body(name))
            except aiohttp.ClientError, OSError, TimeoutError:
                return
            if status == 201:
                self.unacknowledged.discard(name)
                self.acknowledged[name] = body["job_id"]
            number += 1


def job_body(name: str) -> Json:
    return {"name": name, "schedule": RARE_SCHEDULE, "target": {"type": "noop"}, "idempotency_key": f"key-{name}"}


@pytest.mark.long
async def test_acknowledged_creates_survive_a_crash_of_all_nodes(cluster: LocalCluster, api: Api) -> None:
    """Cover the failure reported in xxl-job#2858."""
    creators = Creators(api)
    load = [asyncio.create_task(creators.run(number)) for number in range(CREATORS)]
    await until("enough creates are acknowledged", lambda: enough(creators), 30)
    await cluster.kill(*cluster.places)
    await asyncio.gather(*load)
    cluster.start(*cluster.places)
    await cluster.wait_ready(*cluster.places)

    jobs = await api.pages("/v1/jobs?limit=500")
    assert set(Counter(job["name"] for job in jobs).values()) == {1}, "a job is duplicated"
    ids = {job["name"]: job["job_id"] for job in jobs}
    assert {name: ids.get(name) for name in creators.acknowledged} == creators.acknowledged
    for name in creators.unacknowledged:  # a retry returns the job or creates it, but never duplicates it
        again = await api.call("POST", "/v1/jobs", json=job_body(name))
        assert ids.setdefault(name, again["job_id"]) == again["job_id"]


async def enough(creators: Creators) -> bool:
    return len(creators.acknowledged) > CREATES_MIN


@pytest.mark.long
async def test_jobs_and_history_survive_a_restart_of_all_nodes(cluster: LocalCluster, api: Api) -> None:
    ticking = await create(api, "ticking", schedule="@every 1s", target={"type": "noop"})
    leap_day = await create(api, "leap-day", schedule="0 2 29 2 *", tz="Europe/Berlin", target={"type": "noop"})
    before = (await until("five runs", lambda: five_succeeded(api, ticking["job_id"]), 20))[:5]
    definition = await api.call("GET", f"/v1/jobs/{leap_day['job_id']}")
    await asyncio.gather(*(cluster.stop(name) for name in cluster.places))
    cluster.start(*cluster.places)
    await cluster.wait_ready(*cluster.places)
    assert await api.call("GET", f"/v1/jobs/{leap_day['job_id']}") == definition
    assert (await runs_of(api, ticking["job_id"]))[:5] == before
    await until("ticks continue", lambda: later_run(api, ticking["job_id"], before[-1]["due_at"]), 20)


async def five_succeeded(api: Api, job_id: str) -> list[Json] | None:
    runs = [run for run in await runs_of(api, job_id) if run["state"] == "succeeded"]
    return runs if len(runs) >= 5 else None


async def later_run(api: Api, job_id: str, due_at: str) -> bool:
    """Return whether a run was created and succeeded after the restart."""
    runs = await runs_of(api, job_id)
    return bool([run for run in runs[6:] if run["due_at"] > due_at and run["state"] == "succeeded"])
