"""`make test-upgrade`: a rolling upgrade to the next build with the version held, a rollback, and a second upgrade.

Load runs throughout. Each build must read what the other wrote: the database, the log, snapshots, backups, history
files, run logs and the state of running commands.
"""

import asyncio
import itertools
import json
import subprocess
import time
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from datetime import datetime
from functools import partial
from importlib.metadata import version
from pathlib import Path

import pytest

from bench.harness.api import Api, Json, Refused
from node.launcher.cluster import LocalCluster
from node.launcher.process import HORAE
from raftlog.process import EXIT_UNSUPPORTED_VERSION
from statemachine.model.cluster_version import VERSION_MAX
from statemachine.model.limits import ARCHIVE_AFTER_MS
from tests.support.cluster.cli import horae
from tests.support.cluster.conditions import RARE_SCHEDULE, api_time, create, final_runs_of, http_target, runs_of, until
from tests.support.cluster.replicas import digests_at_one_index
from tests.support.cluster.sink import RecordedRequest, Sink
from tests.support.cluster.upgrades import (
    HOLD,
    NEXT_RELEASE,
    NEXT_VERSION,
    THIS_BUILD,
    make_next_build,
    restart_on,
    wait_cluster_version,
    wait_digests_match,
    wipe_and_restart_on,
)

pytestmark = pytest.mark.long

Build = Mapping[str, str]
MEMBERS = ["n1", "n2", "n3"]
FLAGS = ("--archive-after-s", str(ARCHIVE_AFTER_MS // 1000), "--archive-wait-s", "5", "--raft-log-mib", "1")
COMMANDS = {"HORAE_ALLOW_COMMANDS": "true"}
"""Only n1 runs commands, because the test wipes or kills the other members."""
WRITE_EVERY_S = 0.5
NEW_FEATURE: Json = {"schedule": RARE_SCHEDULE, "target": {"type": "noop"}, "owner": "ann"}


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[LocalCluster]:
    cluster = LocalCluster(tmp_path, flags=FLAGS)
    cluster.node_environments = {"n1": COMMANDS}
    async with cluster:
        yield cluster


async def test_rollback_and_second_upgrade_lose_nothing(
    cluster: LocalCluster, api: Api, sink: Sink, tmp_path: Path
) -> None:
    operator, load = Operator(cluster, api, tmp_path), Load(api, sink)
    token = await api.call("POST", "/v1/tokens", json={"name": "workers", "role": "worker"})
    (tmp_path / "token").write_text(token["token"])
    newer = make_next_build(tmp_path / "next")
    await operator.restart_worker(THIS_BUILD)
    for number in range(100):  # These overflow the log, so that an empty member needs a snapshot.
        await create(api, f"large-{number}", schedule=RARE_SCHEDULE, target={"type": "noop"}, args="x" * 15_000)

    async with load.running():
        await operator.wait_archived()
        await operator.install(newer | HOLD, NEXT_RELEASE)
        await operator.wait_archived()
        await check_verification(cluster)
        backup = str(tmp_path / "held.backup")
        assert (await horae("cluster", "backup", backup, "--server", cluster.urls["n1"]))[0] == 0

        await operator.install(HOLD, version("horae"))
        await operator.wait_archived()
        await load.check()
        restore = [*HORAE, "cluster", "restore", backup, "--data-dir", str(tmp_path / "restored")]
        await asyncio.to_thread(subprocess.run, restore, cwd=tmp_path, check=True)

        await operator.install(newer | HOLD, NEXT_RELEASE)
        await operator.check_held_under_each_leader()
        await cluster.stop("n3")
        for name in ("n1", "n2"):
            await restart_on(cluster, name, newer)
        await operator.check_held(["n3"])
        await restart_on(cluster, "n3", newer)
        await wait_cluster_version(api, NEXT_VERSION)
        await create(api, "new", **NEW_FEATURE)

        await wait_cluster_version(api, NEXT_VERSION, node="n2")
        await restart_on(cluster, "n2", THIS_BUILD, wait=False)
        assert await cluster.wait_exit("n2") == EXIT_UNSUPPORTED_VERSION
        assert f"the data directory requires cluster version {NEXT_VERSION}" in cluster.log_tail("n2")
        await restart_on(cluster, "n2", newer | HOLD)  # A hold that comes too late has no effect.
        await operator.wait_archived()

    ticks = await load.check()
    assert (await check_verification(cluster))["ran"] >= ticks
    assert (await api.call("GET", "/v1/cluster"))["alarms"] == []
    for name in cluster.processes:
        assert "Traceback" not in cluster.log_tail(name, 100_000), name
    for job in await api.pages("/v1/jobs?label=load=recurring"):
        await api.call("POST", f"/v1/jobs/{job['job_id']}:pause")
    assert len(set((await digests_at_one_index(cluster, api)).values())) == 1


async def check_verification(cluster: LocalCluster) -> Json:
    code, output = await horae("verify", "--server", cluster.urls["n1"], "-o", "json")
    assert code == 0, output
    result: Json = json.loads(output)
    print({name: value for name, value in result.items() if not name.endswith("_ranges")})
    assert result["unaccounted"] == 0
    return result


class Operator:
    """The steps of the runbook, each with its checks."""

    def __init__(self, cluster: LocalCluster, api: Api, folder: Path) -> None:
        self._cluster, self._api, self._folder = cluster, api, folder
        self._command_runs: list[str] = []

    async def restart_worker(self, build: Build) -> None:
        if "w1" in self._cluster.running:
            await self._cluster.stop("w1", timeout_s=60)
        self._cluster.node_environments["w1"] = build
        self._cluster.start_worker("w1", self._folder / "token", flags=["--tag", "at=w1"])

    async def install(self, build: Build, release: str) -> None:
        """Move every node to `build`: n3 by a snapshot from the other release, n1 while it runs a command."""
        cluster, api = self._cluster, self._api
        await self.restart_worker(build)
        await restart_on(cluster, "n3", build)  # After the first round, the other release created this database.
        await self._elect("n2")
        snapshots = self._snapshots_sent()
        await wipe_and_restart_on(cluster, "n3", build)
        assert self._snapshots_sent() > snapshots
        await wait_digests_match(api)
        async with self._running_command():
            await restart_on(cluster, "n1", {**build, **COMMANDS})
        await self._elect("n1")
        await wait_digests_match(api)
        await cluster.kill("n2")
        await restart_on(cluster, "n2", build)
        status = await api.call("GET", "/v1/cluster")
        assert {node["version"] for node in status["nodes"]} == {release}
        assert (status["cluster_version"], status["alarms"]) == (VERSION_MAX, [])

    async def check_held_under_each_leader(self) -> None:
        for name in MEMBERS:
            await self._elect(name)
            await self.check_held(MEMBERS)

    async def check_held(self, held_by: list[str]) -> None:
        status, problem = await self._api.once("POST", "/v1/jobs", json={"name": "new", **NEW_FEATURE}, node="n1")
        assert status == 409
        message = f"held at {VERSION_MAX} by {', '.join(held_by)}"
        assert message in problem["detail"]
        for command in (("doctor",), ("cluster", "status")):
            assert message in (await horae(*command, "--server", self._cluster.urls["n1"], "-o", "table"))[1]
        assert await self._api.gauge("horae_cluster_version_holds", node="n1") == len(held_by)

    async def wait_archived(self) -> None:
        """Wait until the present leader has archived more runs."""
        counts = set()

        async def has_grown() -> bool:
            counts.add((await self._api.call("GET", "/v1/cluster", node="n1"))["archive"]["runs"])
            return len(counts) > 2  # The first change may only be this node's first check.

        await until("runs to be archived", has_grown, 240)

    async def _elect(self, name: str) -> None:
        await self._api.call("POST", "/v1/cluster:transfer", node=name, json={"to": name})

    def _snapshots_sent(self) -> int:
        return sum(self._cluster.log_tail(name, 100_000).count("sending a snapshot") for name in MEMBERS)

    @asynccontextmanager
    async def _running_command(self) -> AsyncIterator[None]:
        """Keep one attempt running during the block. Then read its log, and those of the earlier commands."""
        api, name = self._api, f"command-{len(self._command_runs)}"
        marker = self._folder / name
        script = f"echo before; touch {marker}; while [ -e {marker} ]; do sleep 0.1; done; echo after"
        target = {"type": "command", "argv": ["sh", "-c", script]}
        job_id = (await create(api, name, run_at=api_time(time.time() + 1), target=target, timeout_s=300))["job_id"]
        await until("the command to start", lambda: asyncio.to_thread(marker.exists), 60)
        try:
            yield
        finally:
            marker.unlink()
        [run] = await final_runs_of(api, job_id)
        assert (run["state"], run["attempt"]) == ("succeeded", 1)
        self._command_runs.append(run["run_id"])
        for run_id in self._command_runs:
            assert await api.text(f"/v1/runs/{run_id}/log", node="n1") == (200, "before\nafter\n")


class Load:
    """Jobs that tick every second, and a client that creates, edits, pauses and deletes others."""

    def __init__(self, api: Api, sink: Sink) -> None:
        self._api, self._sink = api, sink
        self._fields: Json = {"target": http_target(sink.url), "misfire_grace_s": 600, "max_retries": 10}
        self._recurring: Json = self._fields | {
            "schedule": "@every 1s",
            "overlap_policy": "allow",
            "labels": {"load": "recurring"},
        }
        self._beats: list[Json] = []
        self._one_offs: dict[str, Json] = {}
        """The acknowledged labels, by job ID."""
        self._deleted: set[str] = set()
        sink.respond = self._respond

    @staticmethod
    def _status_for(request: RecordedRequest) -> int:
        return 500 if (request.path, request.attempt) == ("flaky", 1) else 200

    async def _respond(self, request: RecordedRequest) -> int:
        return self._status_for(request)

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        kinds: list[Json] = [{}, {"run_on": {"at": "w1"}}, {"target": http_target(f"{self._sink.url}/flaky")}]
        for number, fields in enumerate(kinds * 3):
            self._beats.append(await create(self._api, f"beat-{number}", **self._recurring | fields))
        async with asyncio.TaskGroup() as tasks:
            writers = tasks.create_task(self._write_one_offs()), tasks.create_task(self._change_schedules())
            yield
            for writer in writers:
                writer.cancel()

    async def _write_one_offs(self) -> None:
        for number in itertools.count():
            fields = self._fields | {"run_at": api_time(int(time.time()) + 3)}
            job_id = (await create(self._api, f"once-{number}", **fields))["job_id"]
            labels = {"edit": str(number)}
            await self._api.call(
                "PUT", f"/v1/jobs/{job_id}", json=fields | {"name": f"once-{number}", "labels": labels}
            )
            self._one_offs[job_id] = labels
            await asyncio.sleep(WRITE_EVERY_S)

    async def _change_schedules(self) -> None:
        """Make histories that only `horae verify` can judge."""
        for number in itertools.count():
            name = f"changed-{number}"
            job_id = (await create(self._api, name, **self._recurring))["job_id"]
            edits = [("PUT", "", self._recurring | {"name": name, "schedule": f"@every {every}s"}) for every in (2, 3)]
            changes = [edits[0], ("POST", ":pause", None), edits[1], ("POST", ":resume", None)]
            for method, suffix, body in changes[: 1 + number % len(changes)]:
                await asyncio.sleep(3 * WRITE_EVERY_S)
                await self._api.call(method, f"/v1/jobs/{job_id}{suffix}", json=body)
            if number % 3:
                await asyncio.sleep(3 * WRITE_EVERY_S)
                try:
                    await self._api.call("DELETE", f"/v1/jobs/{job_id}")
                except Refused as error:
                    if error.status != 404:  # The response to the first try may have been lost.
                        raise
                self._deleted.add(job_id)

    async def check(self) -> int:
        """Check the writes and ticks until now against the receiver and the history. Return the number of ticks."""
        one_offs, deleted, now_s = dict(self._one_offs), set(self._deleted), int(time.time())
        jobs = {job["job_id"]: job for job in await self._api.pages("/v1/jobs?limit=500")}
        assert {job_id: jobs[job_id]["labels"] for job_id in one_offs} == one_offs
        assert deleted and deleted.isdisjoint(jobs)
        due = {job["job_id"]: set(range(seconds(job["next_run_at"]), now_s)) for job in self._beats}
        due |= {job_id: {seconds(jobs[job_id]["run_at"])} for job_id in one_offs}
        for job_id, ticks in due.items():
            await until(f"each tick of {jobs[job_id]['name']} to succeed", partial(self._has_run, job_id, ticks), 90)
        received = defaultdict(set)
        for request in self._sink.requests:
            if self._status_for(request) == 200:
                received[request.job_id].add(seconds(request.due_at))
        assert not {job_id: lost for job_id, ticks in due.items() if (lost := ticks - received[job_id])}
        assert set(Counter((request.run_id, request.token) for request in self._sink.requests).values()) == {1}
        print(f"{len(self._sink.requests)} callbacks, {len(one_offs)} one-off jobs")
        return sum(map(len, due.values()))

    async def _has_run(self, job_id: str, ticks: set[int]) -> bool:
        return ticks <= {seconds(run["due_at"]) for run in await runs_of(self._api, job_id, "&state=succeeded")}


def seconds(instant: str) -> int:
    return int(datetime.fromisoformat(instant).timestamp())
