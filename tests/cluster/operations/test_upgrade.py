"""The upgrade runbook, on real nodes and between two builds with different cluster versions."""

import os
import re
import shutil
import signal
from collections.abc import AsyncIterator, Mapping
from datetime import datetime
from itertools import pairwise
from pathlib import Path

import pytest

from bench.harness.api import Api
from node.launcher.cluster import LocalCluster
from raftlog.process import EXIT_UNSUPPORTED_VERSION
from scripts.next_build import DEFAULT_PAUSE_REASON
from statemachine.model.cluster_version import VERSION_MAX, VERSION_MIN
from tests.support import manual
from tests.support.cluster import docs_shell
from tests.support.cluster.cli import horae
from tests.support.cluster.conditions import create, runs_of
from tests.support.cluster.upgrades import (
    NEXT_RELEASE,
    NEXT_VERSION,
    THIS_BUILD,
    make_next_build,
    restart_on,
    wait_cluster_version,
    wait_digests_match,
    wait_logged,
)
from tests.support.paths import ROOT
from tests.support.ports import free_port

HOOK = f"http://127.0.0.1:{free_port()}/"
DAILY = {"schedule": "@daily", "tz": "UTC", "target": {"type": "noop"}}
NEW_FEATURES = {
    "owner": {"owner": "ann"},
    "notify.retry_s": {"notify": {"url": HOOK, "retry_s": 2}},
    "after_completion": {"after_completion": "archive"},
    "target": {"target": {"type": "sleep"}},
}
REQUIRES_NEXT = f"requires cluster version {NEXT_VERSION}"


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[LocalCluster]:
    async with LocalCluster(tmp_path, learners=1) as started:
        yield started


@pytest.mark.long
async def test_upgrade_runbook(cluster: LocalCluster, api: Api, tmp_path: Path) -> None:
    page = (ROOT / "docs/runbooks/upgrade.md").read_text()
    blocks = [text for kind, text in manual.BLOCKS.findall(page) if kind == "sh"]
    prepare, wait_ready, confirm_hold, confirm = blocks
    build = make_next_build(tmp_path / "next")
    beat = await create(api, "beat", schedule="@every 1s", target={"type": "noop"}, misfire_grace_s=600)
    first = await create(api, "first", **DAILY, notify={"url": HOOK})
    await docs_shell.run(f"set -e\n{prepare}", tmp_path, cluster.urls["n1"])

    await restart_on(cluster, "n1", build, wait=False)
    status = await docs_shell.run(f"set -e\n{wait_ready}", tmp_path, cluster.urls["n1"])
    assert NEXT_RELEASE in status and f"{VERSION_MIN}-{NEXT_VERSION}" in status
    await check_features_are_off(api, outdated="n2, n3")
    # The new build recognizes a request that the old one served, although it has more fields.
    retry = {"name": "first", "idempotency_key": "key-first", **DAILY, "notify": {"url": HOOK}}
    assert (await api.call("POST", "/v1/jobs", json=retry, node="n1"))["job_id"] == first["job_id"]
    await wait_digests_match(api)

    # The learner's session expires, so the version rises without it while its Raft process still receives the log.
    os.kill(cluster.pid("n4"), signal.SIGSTOP)
    await restart_on(cluster, "n2", build | dict(re.findall(r"^Environment=(\w+)=(\w+)", page, re.MULTILINE)))
    await restart_on(cluster, "n3", build)
    assert f"held at {VERSION_MAX} by n2" in await docs_shell.run(confirm_hold, tmp_path, cluster.urls["n1"])
    await restart_on(cluster, "n2", build)
    await wait_cluster_version(api, NEXT_VERSION)
    assert (await docs_shell.run(confirm, tmp_path, cluster.urls["n1"])).split()[-1] == str(NEXT_VERSION)
    owned_id = await check_features_are_on(api)

    await check_old_node_halts_and_resumes(cluster, build)
    assert (await api.call("GET", f"/v1/jobs/{owned_id}", node="n4"))["owner"] == "ann"
    due = [datetime.fromisoformat(run["due_at"]) for run in await runs_of(api, beat["job_id"])]
    assert {(later - earlier).total_seconds() for earlier, later in pairwise(due)} == {1}
    assert not await runs_of(api, beat["job_id"], "&state=skipped")
    await check_rollback_is_refused(cluster, tmp_path)


async def check_features_are_off(api: Api, *, outdated: str) -> None:
    for path, fields in NEW_FEATURES.items():
        status, problem = await api.once("POST", "/v1/jobs", json={"name": "new", **DAILY, **fields}, node="n1")
        assert (status, problem["type"]) == (409, "urn:horae:error:upgrade-required"), problem
        assert [error["path"] for error in problem["errors"]] == [path]
        assert outdated in problem["detail"]
    status, problem = await api.once("POST", "/v1/cluster:note", node="n1")
    assert status == 409 and outdated in problem["detail"]
    assert await reason_of_new_pause(api, "mixed") is None


async def check_features_are_on(api: Api) -> str:
    """Use each new feature, and return the ID of a job that has the new field."""
    jobs = {
        path: await api.call(
            "POST", "/v1/jobs", json={"name": path, "idempotency_key": path, **DAILY, **fields}, node="n1"
        )
        for path, fields in NEW_FEATURES.items()
    }
    await api.call("POST", "/v1/cluster:note", node="n2")
    assert await reason_of_new_pause(api, "upgraded") == DEFAULT_PAUSE_REASON
    return str(jobs["owner"]["job_id"])


async def reason_of_new_pause(api: Api, name: str) -> str | None:
    job = await api.call("POST", "/v1/jobs", json={"name": name, "idempotency_key": name, **DAILY}, node="n1")
    await api.call("POST", f"/v1/jobs/{job['job_id']}:pause", node="n1")
    return (await api.call("GET", f"/v1/jobs/{job['job_id']}", node="n1"))["pause_reason"]


async def check_old_node_halts_and_resumes(cluster: LocalCluster, build: Mapping[str, str]) -> None:
    await wait_logged(cluster, "n4", REQUIRES_NEXT)
    os.kill(cluster.pid("n4"), signal.SIGCONT)
    assert await cluster.wait_exit("n4") == EXIT_UNSUPPORTED_VERSION
    assert "is halting: Raft log entry" in cluster.log_tail("n4", 200)
    assert "Traceback" not in cluster.log_tail("n4", 200)
    await restart_on(cluster, "n4", build)


async def check_rollback_is_refused(cluster: LocalCluster, folder: Path) -> None:
    """The old build cannot use the data directory or a backup, and cannot join with an empty directory."""
    await restart_on(cluster, "n4", THIS_BUILD, wait=False)
    assert await cluster.wait_exit("n4") == EXIT_UNSUPPORTED_VERSION
    assert f"the data directory {REQUIRES_NEXT}" in cluster.log_tail("n4")

    shutil.rmtree(cluster.places["n4"].data_dir)
    cluster.start("n4")
    backup = str(folder / "after.backup")
    assert (await horae("cluster", "backup", backup, "--server", cluster.urls["n1"]))[0] == 0
    code, output = await horae("cluster", "restore", backup, "--data-dir", str(folder / "restored"))
    assert code == 1 and REQUIRES_NEXT in output and "Traceback" not in output
    assert not list((folder / "restored").rglob("*.mdb"))
    await wait_logged(cluster, "n4", "upgrade this node")
    await wait_logged(cluster, "n1", "upgrade node n4")
