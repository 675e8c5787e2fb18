"""The pause runbook, on real nodes."""

import time
from pathlib import Path

import pytest

from bench.harness.api import Api
from node.launcher.cluster import LocalCluster
from tests.support import manual
from tests.support.cluster import docs_shell
from tests.support.cluster.conditions import create, http_target, runs_of, sleep_until, until
from tests.support.cluster.sink import Sink
from tests.support.paths import ROOT


@pytest.mark.long
async def test_pause_runbook(cluster: LocalCluster, api: Api, sink: Sink, tmp_path: Path) -> None:
    page = (ROOT / "docs/runbooks/pause.md").read_text()
    pause, preview, resume, skip_missed = (text for _, text in manual.BLOCKS.findall(page))
    url = cluster.urls["n1"]
    job = await create(api, "beat", schedule="@every 1s", target=http_target(sink.url))
    await sink.wait_count(1, 30)

    await docs_shell.run(pause, tmp_path, url)
    started = len(sink.requests)
    await sleep_until(time.time() + 3)
    output = await docs_shell.run(preview, tmp_path, url)
    assert "database maintenance" in output and "beat" in output
    assert "horae_cluster_paused 1" in (await api.text("/metrics", node="n1"))[1]
    assert len(sink.requests) == started
    await docs_shell.run(resume, tmp_path, url)
    await sink.wait_count(started + 3, 30)
    assert not await runs_of(api, job["job_id"], "&state=skipped")

    await docs_shell.run(pause, tmp_path, url)
    await sleep_until(time.time() + 2)
    await docs_shell.run(skip_missed, tmp_path, url)
    skipped = await until("skipped ticks", lambda: runs_of(api, job["job_id"], "&state=skipped"), 30)
    assert {run["reason"] for run in skipped} == {"paused"}
    assert (await api.call("GET", "/v1/cluster"))["pause"] is None
