"""Run real nodes of this build on an old data set, let them finish its work, and note what happens."""

import asyncio
import contextlib
import errno
import json
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from aiohttp.typedefs import Handler

from bench.harness.api import Api, Json, Refused
from bench.harness.jobs import FINAL
from chaos.live.clock import delete_stale_faketime_files, faketime_environment, libfaketime, write_offset
from node.base.clock import unix_ms
from node.launcher.cluster import LocalCluster
from node.launcher.process import run_horae
from scripts.old_data.answers import ask, ask_all
from scripts.old_data.client import post_with_key
from scripts.old_data.receiver import serving
from scripts.old_data.workload import POLL, TASK_WORKER
from statemachine.reader import StateReader
from tests.support.cluster.conditions import POLL_EVERY_S, until
from tests.support.statemachine.damage import find_stuck
from tests.support.upgrade.data_sets import DataSet

WAIT_S = 90.0
SEARCHED_FIELDS = ("name", "state", "health")


@dataclass(frozen=True)
class Call:
    """A request that reached the receiver."""

    path: str
    headers: dict[str, str]
    """By lower-case name."""
    body: str


@dataclass(kw_only=True)
class Reopened:
    """What a cluster did with old data. Starting one is expensive, so several tests share this record."""

    data: DataSet
    is_restored: bool
    answers: dict[str, Any] = field(default_factory=dict)
    """The answers to the recorded paths and to searches, before any write."""
    identities: dict[str, Any] = field(default_factory=dict)
    """The answer to /v1/whoami by the name of the old token."""
    repeated_requests: list[Json] = field(default_factory=list)
    """The answers to the old requests with idempotency keys."""
    calls: list[Call] = field(default_factory=list)
    ended_runs: dict[str, Json] = field(default_factory=dict)
    """The runs that were unfinished, by ID, after they have had time to end."""
    ticks: list[Json] = field(default_factory=list)
    """The runs of the job that ticks every five seconds, up to the restart."""
    status: Json = field(default_factory=dict)
    """The answer to /v1/cluster at the end."""
    doctor: Json = field(default_factory=dict)
    defects: list[object] = field(default_factory=list)
    """What the repair scan finds or has healed on any member, at the start and at the end."""
    node_logs: str = ""

    def calls_of(self, run_id: str) -> list[Call]:
        return [call for call in self.calls if call.headers.get("horae-run-id") == run_id]


async def reopen_directories(data: DataSet, root: Path) -> Reopened:
    """Start three nodes on the data directories, with new addresses."""
    data.unpack_directories(root)
    return await _Session(Reopened(data=data, is_restored=False), root, size=3).run()


async def reopen_backup(data: DataSet, root: Path) -> Reopened:
    """Restore the backup, and start one node on it."""
    backup = data.unpack_backup(root)
    restore = await run_horae(
        "cluster", "restore", str(backup), "--data-dir", str(root / "n1"), environment=_old_clock(data, root)
    )
    assert restore.returncode == 0, restore.stderr
    return await _Session(Reopened(data=data, is_restored=True), root, size=1).run()


def _old_clock(data: DataSet, root: Path) -> dict[str, str]:
    """Return an environment whose clock starts at `data.restart_s`, so that the results do not depend on the date."""
    if (library := libfaketime()) is None:
        pytest.skip("libfaketime is not installed")
    write_offset(root / "clock", data.restart_s - time.time())
    return faketime_environment(library, root / "clock")


@contextlib.asynccontextmanager
async def _serving_when_free(address: str, handler: Handler) -> AsyncIterator[None]:
    """Serve at the address that the old jobs call. Another test run on this machine may have to release it first."""
    async with contextlib.AsyncExitStack() as stack:
        while True:
            try:
                await stack.enter_async_context(serving(address, handler))
                break
            except OSError as error:
                if error.errno != errno.EADDRINUSE:
                    raise
            await asyncio.sleep(POLL_EVERY_S)
        yield


async def _allow_time_for(is_done: Callable[[], Awaitable[bool]]) -> None:
    """Wait for a condition, but do not fail: the tests say more precisely what is missing."""
    deadline = time.monotonic() + WAIT_S
    while not await is_done() and time.monotonic() < deadline:  # noqa: ASYNC110
        await asyncio.sleep(5 * POLL_EVERY_S)


class _Session:
    def __init__(self, record: Reopened, root: Path, *, size: int) -> None:
        self._record = record
        self._data = data = record.data
        self._token = data.facts["tokens"]["admin"]
        self._environment = _old_clock(data, root)
        self._cluster = LocalCluster(root, size=size, environment=self._environment)
        data.copy_secret(self._cluster.secret_file)

    async def run(self) -> Reopened:
        cluster = self._cluster
        async with _serving_when_free(self._data.facts["receiver"], self._receive):
            try:
                await self._start()
                async with Api(cluster.urls, token=self._token) as api:
                    await self._read(api)
                    self._scan_for_defects()
                    await self._finish_work(api)
                    await self._check_replicas(api)
                    self._scan_for_defects()
            except Exception as error:
                error.add_note("\n".join(f"Log of {name}:\n{cluster.log_tail(name)}" for name in cluster.places))
                raise
            finally:
                await cluster.close()
                delete_stale_faketime_files()
        self._record.node_logs = "".join(place.log.read_text() for place in cluster.places.values())
        return self._record

    async def _receive(self, request: web.Request) -> web.Response:
        headers = {name.lower(): value for name, value in request.headers.items()}
        self._record.calls.append(Call(request.path, headers, await request.text()))
        return web.Response()

    async def _start(self) -> None:
        """Start the nodes with the tags that the waiting and the interrupted runs need."""
        [interrupted] = self._data.unfinished_runs("live-call")
        for name in self._cluster.places:
            host = interrupted["node"] if self._record.is_restored else name
            tags = ["--tag", "zone=eu", "--tag", "disk=ssd", "--tag", f"host={host}"]
            self._cluster.start(name, flags=["--auth", "tokens", "--allow-commands", *tags])
        await self._cluster.wait_ready(*self._cluster.places, timeout_s=WAIT_S)

    async def _read(self, api: Api) -> None:
        facts, record = self._data.facts, self._record
        paths = {*self._data.answers, "/v1/dead-runs"}
        if record.is_restored:
            paths = {path for path in paths if not path.endswith("/log")}
        paths |= {f"/v1/jobs/{job_id}/runs" for job_id in facts["late_job_ids"].values()}
        for job in await api.pages("/v1/jobs"):
            paths |= set(searches_for(job))
        record.answers = await ask_all(api, paths)
        for name, token in facts["tokens"].items():
            async with Api(self._cluster.urls, token=token) as holder:
                record.identities[name] = await ask(holder, "/v1/whoami")

    async def _finish_work(self, api: Api) -> None:
        data, record = self._data, self._record
        await self._wait_for_old_sessions(api)
        if record.is_restored:
            await api.call("POST", "/v1/cluster:resume", json={})
        for request in data.facts["idempotent_requests"]:
            try:
                record.repeated_requests.append(await post_with_key(self._cluster.urls["n1"], self._token, request))
            except Refused as refusal:
                record.repeated_requests.append(refusal.body)
        new_run = await api.call("POST", f"/v1/jobs/{data.job_ids['old-index']}:run", json={})
        if "live-frozen" in data.job_ids:
            await api.call("POST", "/v1/groups/frozen:resume?team=billing")
        await self._complete_asynchronous_runs()
        if "live-task" in data.job_ids:
            await self._finish_tasks(api)

        async def has_ended() -> bool:
            for run in data.unfinished_runs():
                if record.ended_runs.get(run["run_id"], run)["state"] not in FINAL:
                    record.ended_runs[run["run_id"]] = await api.call("GET", f"/v1/runs/{run['run_id']}")
            return all(run["state"] in FINAL for run in record.ended_runs.values())

        async def has_called() -> bool:
            return bool(record.calls_of(new_run["run_id"])) and any(call.path == "/notify" for call in record.calls)

        async def has_caught_up() -> bool:
            runs = await api.pages(f"/v1/jobs/{data.job_ids['live-ticking']}/runs")
            record.ticks = [run for run in runs if unix_ms(run["due_at"]) <= 1000 * data.restart_s]
            is_on_time = any(unix_ms(run["due_at"]) > 1000 * data.restart_s for run in runs)
            return is_on_time and all(run["state"] in FINAL for run in record.ticks)

        await _allow_time_for(has_ended)
        await _allow_time_for(has_called)
        await _allow_time_for(has_caught_up)

    async def _wait_for_old_sessions(self, api: Api) -> None:
        """Wait until the nodes that are gone have expired. A run that one of them got would wait for a whole lease."""

        async def have_expired() -> bool:
            status = await api.call("GET", "/v1/cluster")
            live = {node["node"] for node in status["nodes"] if node["live"]}
            return live == self._cluster.places.keys() and not status["workers"]["live"]

        await until("the old sessions to expire", have_expired, WAIT_S)

    async def _complete_asynchronous_runs(self) -> None:
        """Report as the targets would, with the completion tokens and the fencing tokens of the old cluster."""
        for run in self._data.unfinished_runs():
            if token := self._data.facts["completion_tokens"].get(run["run_id"]):
                async with Api(self._cluster.urls, token=token) as target:
                    result = {"fence_token": run["fence_token"], "outcome": "succeeded"}
                    await target.once("POST", f"/v1/runs/{run['run_id']}:complete", json=result)

    async def _finish_tasks(self, api: Api) -> None:
        """Act as the task worker that holds one run, and then takes the one that waits."""
        held = [run for run in self._data.unfinished_runs("live-task") if run["state"] == "running"]
        poll = {"tasks": ["remind"], "capacity": 1, "sequence": 3, "wait_s": 10}
        taken = (await api.call("POST", POLL, json=TASK_WORKER | poll))["runs"]
        results = [
            {"run_id": run["run_id"], "fence_token": run["fence_token"], "outcome": "succeeded"} for run in held + taken
        ]
        await api.call("POST", POLL, json=TASK_WORKER | {"results": results})

    async def _check_replicas(self, api: Api) -> None:
        record = self._record
        index = (await api.call("GET", "/v1/cluster", node="n1"))["applied_index"]

        async def has_compared_digests() -> bool:
            record.status = await api.call("GET", "/v1/cluster", node="n1")
            others = [node for node in record.status["nodes"] if node["node"] in self._cluster.places.keys() - {"n1"}]
            return all((node["digest_index"] or 0) >= index for node in others)

        await _allow_time_for(has_compared_digests)
        settings = {"HORAE_URL": ",".join(self._cluster.urls.values()), "HORAE_TOKEN": self._token}
        doctor = await run_horae("doctor", "-o", "json", environment=self._environment | settings)
        record.doctor = json.loads(doctor.stdout)

    def _scan_for_defects(self) -> None:
        for place in self._cluster.places.values():
            with contextlib.closing(StateReader(str(place.data_dir / "db"))) as reader, reader.read_view() as view:
                self._record.defects += [*find_stuck(view), *view.counters().healed.items()]


def searches_for(job: Json) -> list[str]:
    """Return the paths of the searches that must find a job."""
    filters = [f"{name}={job[name]}" for name in SEARCHED_FIELDS]
    filters += [f"label={name}={value}" for name, value in job["labels"].items()]
    return [f"/v1/jobs?{one}" for one in filters]
