"""A worker token of team a attacks the worker and the `all_nodes` jobs of team v, on three nodes with tokens."""

import asyncio
import time
from collections import Counter
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from bench.harness.api import Api
from horae.server.worker_channel import WorkerConnector
from node.base.access_keys import cluster_token
from node.base.keyring import read_keyring
from node.launcher.cluster import LocalCluster
from tests.support.cluster.conditions import RARE_SCHEDULE, create, final_runs_of, http_target, until
from tests.support.cluster.sink import RecordedRequest, Sink
from tests.support.node.rogue_worker import RogueWorker

pytestmark = pytest.mark.long
NAME = "payments-1"
ON_WORKER = {"team": "v", "run_on": {"pool": "v"}}
SESSIONS, JOBS, TICKS = 1_500, 6, 10


@dataclass
class Teams:
    """A cluster in which the worker NAME of team v runs, and the connector of team a."""

    cluster: LocalCluster
    api: Api
    attacker: WorkerConnector
    directory: Path

    async def start_worker(self) -> None:
        flags = ("--tag", "pool=v", "--allow-commands", "--data-dir", str(self.directory / "data"))
        self.cluster.start_worker(NAME, self.directory / "token", flags=flags)
        await self.cluster.wait_ready(NAME)

    async def connect(self, name: str, member: str = "n1") -> RogueWorker:
        return await RogueWorker(await self.attacker.connect(self.cluster.urls[member]), name).greet()


@pytest.fixture
async def teams(tmp_path: Path) -> AsyncIterator[Teams]:
    async with LocalCluster(tmp_path, flags=("--auth", "tokens")) as cluster:
        admin = cluster_token(read_keyring(cluster.secret_file).cluster_secret.primary, int(time.time()) + 300)
        async with Api(cluster.urls, token=admin) as api:
            a, v = [await api.call("POST", "/v1/tokens", json={"name": "w", "role": "worker", "team": t}) for t in "av"]
            (tmp_path / "token").write_text(v["token"])
            connector = WorkerConnector(a["token"], tls=None)
            try:
                await (opened := Teams(cluster, api, connector, tmp_path)).start_worker()
                yield opened
            finally:
                await connector.close()


async def test_another_team_cannot_finish_a_run_or_lock_out_its_worker(teams: Teams, sink: Sink) -> None:
    async def accept(request: RecordedRequest) -> int:
        return 202

    async def is_leased() -> bool:
        return "lease_until" in await api.call("GET", path)

    api, sink.respond, sink.headers = teams.api, accept, {"Horae-Completion": "async"}
    target = http_target(sink.url, heartbeat_s=120)
    job = await create(api, "async", schedule=RARE_SCHEDULE, target=target, timeout_s=600, **ON_WORKER)
    run_id = (await api.call("POST", f"/v1/jobs/{job['job_id']}:run"))["run_id"]
    path = f"/v1/runs/{run_id}"
    await until("the target holds the lease", is_leased, 60)
    await teams.cluster.stop(NAME)

    thief = await teams.connect(NAME)
    assert await thief.open(100) == "ok"
    replies = await thief.forge(run_id)
    assert (await api.call("GET", path))["state"] == "running"
    assert set(replies) == {"unknown_run"}
    assert all(["forged" not in (await api.text(f"{path}/log", node=node))[1] for node in teams.cluster.places])
    await teams.start_worker()
    assert [worker["node"] for worker in await api.pages("/v1/cluster/workers")] == [f"a/{NAME}", f"v/{NAME}"]
    [request] = sink.requests
    async with Api({"run": request.callback_url}, token=request.completion_token) as callback:
        await callback.call("POST", ":complete", json={"fence_token": request.token, "outcome": "succeeded"})
    [run] = await api.pages(f"/v1/runs?node=v/{NAME}")
    assert [(one["node"], one["outcome"]) for one in run["attempts"]] == [(f"v/{NAME}", "succeeded")]


async def test_a_worker_of_a_team_keeps_its_command_through_a_restart_and_can_be_drained(teams: Teams) -> None:
    async def has_output() -> bool:
        return "before" in (await api.text(path, node="n2"))[1]

    api = teams.api
    await api.call("PUT", "/v1/teams/v", json={"target_types": ["command"]})
    script = f"echo before; while [ ! -e {teams.directory}/go ]; do sleep 0.1; done; echo after"
    target = {"type": "command", "argv": ["sh", "-c", script]}
    job = await create(api, "command", schedule=RARE_SCHEDULE, target=target, timeout_s=300, **ON_WORKER)
    path = f"/v1/runs/{(await api.call('POST', '/v1/jobs/' + job['job_id'] + ':run'))['run_id']}/log"
    await until("the command has started", has_output, 30)
    await teams.cluster.kill(NAME, parent_only=True)
    assert await (await teams.connect(NAME)).open(100, slots=8, tags={"pool": "v"}) == "ok"
    await teams.start_worker()
    drained = await api.call("POST", "/v1/cluster:drain", json={"node": f"v/{NAME}"})
    assert (drained["draining"], drained["claims"]) == (True, 1)
    (teams.directory / "go").touch()
    [run] = await final_runs_of(api, job["job_id"])
    assert (run["state"], run["attempt"]) == ("succeeded", 1)
    assert (await api.text(path, node="n3"))[1].split() == ["before", "after"]


async def test_dropped_sessions_of_another_team_cost_no_tick(teams: Teams, sink: Sink) -> None:
    numbers = iter(range(SESSIONS))

    async def open_and_drop(member: str) -> None:
        for number in numbers:
            rogue = await teams.connect(f"x{number}", member)
            while (code := await rogue.open(slots=1, tags={"pool": "v"})) is None:  # noqa: ASYNC110  (a retry)
                await asyncio.sleep(0.05)
            assert code in ("ok", "stale_incarnation")
            rogue.channel.close()

    async def has_all_ticks() -> bool:
        return all([len(await final_ticks(job["job_id"])) == TICKS for job in jobs])

    async def final_ticks(job_id: str) -> list[str]:
        runs = [run for run in await api.pages(f"/v1/jobs/{job_id}/runs") if run["kind"] == "scheduled"]
        return [run["state"] for run in runs[::-1][:TICKS] if run["finished_at"]]

    api = teams.api
    await asyncio.gather(*(open_and_drop(member) for member in list(teams.cluster.places) * 30))
    assert (await api.call("GET", "/v1/cluster"))["workers"]["known"] == SESSIONS + 1
    fields = {"schedule": "@every 1s", "all_nodes": True, "misfire_grace_s": 5, "target": http_target(sink.url)}
    jobs = [await create(api, f"sweep-{number}", **fields, **ON_WORKER) for number in range(JOBS)]
    await until("every tick has ended", has_all_ticks, 90)
    states = Counter([state for job in jobs for state in await final_ticks(job["job_id"])])
    assert states == {"succeeded": JOBS * TICKS}
    assert len(sink.requests) >= JOBS * TICKS
