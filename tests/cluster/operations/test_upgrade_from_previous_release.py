"""A rolling upgrade from the previous release's real code to this one, while jobs run."""

from __future__ import annotations

import re
import shutil
from collections import Counter
from collections.abc import AsyncIterator, Mapping
from datetime import datetime
from importlib.metadata import version
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

from bench.harness.api import Api
from node.launcher.cluster import LocalCluster
from raftlog.process import EXIT_UNSUPPORTED_VERSION, database_path
from statemachine.model.cluster_version import OLDER_REMEDY, VERSION_MAX, VERSION_MIN
from tests.support.cluster.cli import horae
from tests.support.cluster.conditions import RARE_SCHEDULE, create, final_runs_of, http_target, until
from tests.support.cluster.previous_release import PREVIOUS_RELEASE, check_out_previous_release
from tests.support.cluster.replicas import digests_at_one_index
from tests.support.cluster.sink import Sink
from tests.support.cluster.upgrades import (
    HOLD,
    THIS_BUILD,
    restart_on,
    wait_cluster_version,
    wait_digests_match,
    wipe_and_restart_on,
)
from tests.support.paths import ROOT

OVERLAP_POLICIES = ("allow", "skip", "queue_all")
ON_WORKER = {"target": {"type": "noop"}, "run_on": {"at": "w1"}}


@pytest.fixture
def previous(tmp_path: Path) -> dict[str, str]:
    return check_out_previous_release(tmp_path / "previous")


@pytest.fixture
async def cluster(tmp_path: Path, previous: dict[str, str]) -> AsyncIterator[LocalCluster]:
    cluster = LocalCluster(tmp_path)
    cluster.node_environments = dict.fromkeys(cluster.places, previous)
    async with cluster:
        yield cluster


def test_previous_release_is_the_one_before_this_in_the_changelog() -> None:
    releases = re.findall(r"^## (\S+)", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)
    assert releases[:2] == [version("horae"), PREVIOUS_RELEASE]


async def test_rolling_upgrade_keeps_every_job_and_tick(
    cluster: LocalCluster, api: Api, sink: Sink, previous: dict[str, str], tmp_path: Path
) -> None:
    assert await releases_of(api) == {PREVIOUS_RELEASE: 3}
    await start_worker(cluster, api, tmp_path, previous)
    often = {"schedule": "@every 1s", "target": http_target(sink.url), "misfire_grace_s": 600, "lease_s": 10}
    beats = {
        policy: (await create(api, policy, **often, overlap_policy=policy))["job_id"] for policy in OVERLAP_POLICIES
    }
    failing = await create(
        api, "failing", schedule="@every 1s", target=http_target("http://127.0.0.1:1/"), max_retries=0
    )

    # The first node is also rolled back, which must work until the last one is upgraded.
    steps = [("n1", THIS_BUILD), ("n1", previous), ("n1", THIS_BUILD), ("n2", THIS_BUILD), ("n3", THIS_BUILD)]
    for number, (name, build) in enumerate(steps):
        await restart_on(cluster, name, build)
        job = {"name": f"step-{number}", "schedule": RARE_SCHEDULE, "target": http_target(sink.url)}
        await api.call("POST", "/v1/jobs", json={**job, "idempotency_key": job["name"]}, node=name)
    pinned = await run_new_job(api, "pinned", **ON_WORKER)
    assert [run["state"] for run in await final_runs_of(api, pinned)] == ["succeeded"]
    await cluster.stop("w1")  # It would hold a new cluster version back.
    await wait_cluster_version(api, VERSION_MAX)
    assert await releases_of(api) == {version("horae"): 3}
    await sink.wait_count(len(sink.requests) + 8 * len(beats), 60)  # past the runs that were claimed ahead

    names = [job["name"] for job in await api.pages("/v1/jobs?sort=name")]
    assert names == sorted(["failing", "pinned", *beats, *(f"step-{number}" for number in range(len(steps)))])
    new = [job["name"] for job in await api.pages("/v1/jobs?health=new")]
    assert sorted(new) == [f"step-{number}" for number in range(len(steps))]
    for policy, job_id in beats.items():
        await check_every_tick_ran_once(api, sink, job_id, may_skip=policy != "allow")
    assert {job["job_id"] for job in await api.pages("/v1/jobs?health=paused")} == set(beats.values())
    await check_dismissal_covers_each_dead_run(api, failing["job_id"])
    assert len(set((await digests_at_one_index(cluster, api)).values())) == 1


@pytest.mark.long
async def test_cluster_from_0_4_is_refused_until_0_5_has_raised_it(
    tmp_path: Path, sink: Sink, previous: dict[str, str]
) -> None:
    oldest = check_out_previous_release(tmp_path / "oldest", "0.4.0", "137b605d6f1a51108ec83861f1c14f227c377229")
    cluster = LocalCluster(tmp_path)
    cluster.node_environments = dict.fromkeys(cluster.places, oldest)
    async with cluster, Api(cluster.urls) as api:
        await wait_cluster_version(api, 4)
        target = http_target(sink.url)
        beat = await create(
            api, "beat", schedule="@every 1s", target=target, misfire_grace_s=600, overlap_policy="allow"
        )
        weekly = {"schedule": "@every 7d", "starts_at": "2099-01-06T18:00:00", "tz": "Europe/Berlin", "target": target}
        weekly_at = (await create(api, "weekly", **weekly))["next_run_at"]
        failing = await run_new_job(api, "failing", target=http_target("http://127.0.0.1:1/"), max_retries=0)
        queued = await run_new_job(api, "queued", **ON_WORKER)
        await final_runs_of(api, failing)
        for name in cluster.places:
            await wait_indexed(api, name)

        await restart_on(cluster, "n1", previous | HOLD)
        for name in ("n2", "n3"):
            await restart_on(cluster, name, previous)
        await start_worker(cluster, api, tmp_path, THIS_BUILD)
        await wait_logged(cluster, "w1", OLDER_REMEDY)
        await cluster.stop("w1")
        await check_old_data_is_refused(cluster, "n3", await back_up(cluster, tmp_path / "held.backup"))
        shutil.rmtree(cluster.places["n3"].data_dir)
        # A leader keeps a snapshot open for a member that may resume it. The restart of n1 will close this one.
        await api.call("POST", "/v1/cluster:transfer", node="n1", json={"to": "n1"})
        cluster.start("n3")
        assert await cluster.wait_exit("n3") == EXIT_UNSUPPORTED_VERSION
        assert "the snapshot requires cluster version 4" in cluster.log_tail("n3", 50)
        await restart_on(cluster, "n1", previous)
        await wait_cluster_version(api, VERSION_MIN)

        # The log still has entries of version 4. n3 has refused a snapshot of that version, and n2 starts empty.
        await restart_on(cluster, "n3", HOLD)
        await api.call("POST", "/v1/cluster:transfer", node="n1", json={"to": "n1"})
        await wipe_and_restart_on(cluster, "n2", THIS_BUILD)
        assert "from the leader; reloading" in cluster.log_tail("n2", 200)
        await wait_digests_match(api)
        backup = await back_up(cluster, tmp_path / "raised.backup")
        assert (await horae("cluster", "restore", backup, "--data-dir", str(tmp_path / "restored")))[0] == 0

        # n1 keeps its old log, and leads while an empty member of each release joins.
        await restart_on(cluster, "n1", THIS_BUILD)
        await api.call("POST", "/v1/cluster:transfer", node="n1", json={"to": "n1"})
        for build in (previous, THIS_BUILD):
            await wipe_and_restart_on(cluster, "n3", build)
            await wait_digests_match(api)
        await wait_cluster_version(api, VERSION_MAX)

        await start_worker(cluster, api, tmp_path, THIS_BUILD)
        assert [run["state"] for run in await final_runs_of(api, queued)] == ["succeeded"]
        await cluster.stop("w1")
        kept = await api.call("PUT", "/v1/jobs/weekly", json=weekly | {"priority": 1})
        assert (kept["interval_mode"], kept["next_run_at"]) == ("epoch", weekly_at)
        assert kept["target"]["no_retry_codes"] is None
        await check_every_tick_ran_once(api, sink, beat["job_id"], may_skip=False)
        await check_dismissal_covers_each_dead_run(api, failing)
        assert (await horae("verify", "--server", cluster.urls["n1"]))[0] == 0
        assert len(set((await digests_at_one_index(cluster, api)).values())) == 1
        for name in cluster.processes:
            assert "Traceback" not in cluster.log_tail(name, 100_000), name


async def start_worker(cluster: LocalCluster, api: Api, folder: Path, build: Mapping[str, str]) -> None:
    token_file = folder / "token"
    if not token_file.exists():
        token_file.write_text((await api.call("POST", "/v1/tokens", json={"name": "w", "role": "worker"}))["token"])
    cluster.node_environments["w1"] = build
    cluster.start_worker("w1", token_file, flags=["--tag", "at=w1"])


async def run_new_job(api: Api, name: str, **fields: Any) -> str:
    """Create a job, request one run, and return the job's ID."""
    job_id: str = (await create(api, name, schedule=RARE_SCHEDULE, **fields))["job_id"]
    await api.call("POST", f"/v1/jobs/{job_id}:run")
    return job_id


async def wait_indexed(api: Api, node: str) -> None:
    """Wait until a node of release 0.4.0 has built its indexes, which 0.5.0 requires."""

    async def is_indexed() -> bool:
        labels, groups = [await api.call("GET", path, node=node) for path in ("/v1/labels", "/v1/dead-run-groups")]
        return bool(groups["complete"] and not labels["has_more"])

    await until("release 0.4.0 to finish indexing", is_indexed, 60)


async def wait_logged(cluster: LocalCluster, name: str, text: str) -> None:
    async def is_logged() -> bool:
        return text in cluster.log_tail(name, 200)

    await until(f"{name} to log {text!r}", is_logged, 60)


async def back_up(cluster: LocalCluster, path: Path) -> str:
    assert (await horae("cluster", "backup", str(path), "--server", cluster.urls["n1"]))[0] == 0
    return str(path)


async def check_old_data_is_refused(cluster: LocalCluster, name: str, backup: str) -> None:
    """Neither a node nor an offline tool uses or changes its data directory, and the backup is not restored."""
    await cluster.stop(name)
    data_dir = cluster.places[name].data_dir
    database = database_path(data_dir) / "data.mdb"
    before = database.read_bytes()
    await restart_on(cluster, name, THIS_BUILD, wait=False)
    assert await cluster.wait_exit(name) == EXIT_UNSUPPORTED_VERSION
    outputs = [cluster.log_tail(name)]
    for arguments in (("defrag", "--data-dir", str(data_dir)), ("restore", backup, "--data-dir", f"{backup}.restored")):
        code, output = await horae("cluster", *arguments)
        assert code == 1
        outputs.append(output)
    assert all(OLDER_REMEDY in output and "Traceback" not in output for output in outputs), outputs
    assert database.read_bytes() == before


async def check_dismissal_covers_each_dead_run(api: Api, job_id: str) -> None:
    groups = await api.call("GET", "/v1/dead-run-groups")
    done = await api.call("POST", "/v1/runs:dismiss", json={"job_id": job_id, "as_of": groups["as_of"]})
    dead = await api.pages(f"/v1/jobs/{job_id}/runs?state=dead")
    assert dead[-1]["dismissed"]
    assert done["dismissed"] == groups["total_runs"] == sum("dismissed" in run for run in dead)


async def releases_of(api: Api) -> Counter[str]:
    async def poll() -> Counter[str] | None:
        nodes = (await api.call("GET", "/v1/cluster"))["nodes"]
        return Counter(node["version"] for node in nodes) if all(node["live"] for node in nodes) else None

    return await until("all nodes to be live", poll, 30)


async def check_every_tick_ran_once(api: Api, sink: Sink, job_id: str, *, may_skip: bool) -> None:
    received = {request.run_id for request in sink.requests if request.job_id == job_id}
    await api.call("POST", f"/v1/jobs/{job_id}:pause")
    runs = await final_runs_of(api, job_id)
    runs = runs[: max(index for index, run in enumerate(runs) if run["run_id"] in received) + 1]  # before the pause
    due = [datetime.fromisoformat(run["due_at"]) for run in runs]
    assert {(later - earlier).total_seconds() for earlier, later in pairwise(due)} == {1}
    assert {run["state"] for run in runs} <= ({"succeeded", "skipped"} if may_skip else {"succeeded"})
    assert {run["run_id"] for run in runs if run["state"] == "succeeded"} >= received
    attempts = Counter((request.run_id, request.attempt) for request in sink.requests)
    assert set(attempts.values()) == {1}
