"""Task workers and their calls, for a cluster in virtual time."""

from itertools import count
from typing import Any

from chaos.fuzz.api import Api
from tests.support.node.edits import Site

SHOP = "/v1/applications/shop"


def target(task: str = "remind") -> dict[str, str]:
    return {"type": "task", "application": "shop", "task": task}


class Worker:
    """A client that numbers its polls."""

    def __init__(self, site: Site, name: str = "w", node: int = 0, **fields: Any) -> None:
        self._api = Api(site.cluster.serving[node].node.service, f"n{node + 1}")
        self._fields = {"worker": name, "tasks": ["remind"], "capacity": 1} | fields
        self._sequence = count(1)

    async def poll(self, **fields: Any) -> Any:
        body = self._fields | {"sequence": next(self._sequence)} | fields
        response = await self._api.request("POST", f"{SHOP}:poll", body, {})
        assert response.status == 200, response.body
        return response.body

    async def take(self, wait_s: float = 5, **fields: Any) -> Any:
        return (await self.poll(wait_s=wait_s, **fields))["runs"]

    async def report(self, run: Any, outcome: str = "succeeded", **fields: Any) -> Any:
        return await self.poll(capacity=0, sequence=0, results=[attempt(run) | {"outcome": outcome} | fields])


def attempt(run: Any) -> dict[str, Any]:
    return {"run_id": run["run_id"], "fence_token": run["fence_token"]}


async def schedule(site: Site, key: object, run_in: float = 0, task: str = "remind", **fields: Any) -> str:
    path = f"/v1/jobs/shop.{task}.{key}"
    job = {"run_in": run_in, "target": target(task), "args": key, "after_completion": "delete"} | fields
    await site.send("PUT", path, job, status=201)
    return path


async def register(site: Site, release: str, *scheduled: str, limit: int | None = None, **fields: Any) -> Any:
    tasks = [{"name": name, "max_concurrent": limit} for name in scheduled or ["remind"]]
    schedules = [{"name": f"shop.{name}", "schedule": "@every 1h", "target": target(name)} for name in scheduled]
    return await site.send("PUT", SHOP, {"release": release, "tasks": tasks, "schedules": schedules} | fields)


async def findings(site: Site, job: str) -> list[str]:
    return [one["code"] for one in (await site.send("GET", f"{job}/explain"))["findings"]]
