"""The requests with which a cluster is filled. They work on every released build."""

from typing import Any

import aiohttp

from bench.harness.api import Api, Json, Refused
from node.launcher.client import NodeClient
from scripts.old_data.definitions import NEVER, NOOP
from tests.support.cluster.conditions import until

WAIT_S = 90.0


async def post_with_key(url: str, token: str, request: Json) -> Json:
    """Send a request, given by its `path`, `body` and idempotency `key`, to the node at `url`. Raises Refused."""
    headers = {"Authorization": f"Bearer {token}", "Idempotency-Key": request["key"]}
    async with aiohttp.ClientSession(headers=headers) as session:
        response = await NodeClient(session, url).send("POST", request["path"], json=request["body"])
    if response.status >= 400:
        raise Refused(response.status, response.json())
    answer: Json = response.json()
    return answer


class Client:
    """Creates jobs and runs, and refers to the jobs by name."""

    def __init__(self, api: Api) -> None:
        self.api = api
        self.job_ids: dict[str, str] = {}

    async def post(self, path: str, **body: Any) -> Json:
        return await self.api.call("POST", path, json=body)

    async def put(self, path: str, **body: Any) -> Json:
        return await self.api.call("PUT", path, json=body)

    def path(self, name: str) -> str:
        return f"/v1/jobs/{self.job_ids[name]}"

    async def create(self, name: str, **fields: Any) -> None:
        """Create a job. By default it belongs to the team `billing`, does nothing, and does not tick."""
        job = {"name": name, "team": "billing", "target": NOOP, **NEVER, **fields}
        given = {field: value for field, value in job.items() if value is not None}
        self.job_ids[name] = (await self.post("/v1/jobs", **given))["job_id"]

    async def edit(self, name: str, **fields: Any) -> None:
        await self.api.call("PATCH", self.path(name), json=fields)

    async def run(self, name: str, state: str | None = None, **body: Any) -> str:
        """Start a run, wait until it is in `state` if one is given, and return its ID."""
        run_id: str = (await self.post(f"{self.path(name)}:run", **body))["run_id"]
        if state is not None:
            await self.wait_for(f"/v1/runs/{run_id}", state=state)
        return run_id

    async def wait_for(self, path: str, **expected: Any) -> None:
        """Wait until the object at `path` has the expected fields."""

        async def matches() -> bool:
            return expected.items() <= (await self.api.call("GET", path)).items()

        await until(f"{path} to have {expected}", matches, WAIT_S)

    async def wait_for_runs(self, name: str, state: str, count: int = 1) -> None:
        async def has_enough() -> bool:
            return len(await self.api.pages(f"{self.path(name)}/runs?state={state}")) >= count

        await until(f"{count} {state} runs of {name}", has_enough, WAIT_S)
