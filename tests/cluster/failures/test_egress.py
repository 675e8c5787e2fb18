"""A worker that cannot reach a target loses no ticks, is avoided and reported, and gets runs again when it recovers."""

from pathlib import Path

import pytest

from bench.harness.api import Api, Json
from node.launcher.cluster import LocalCluster
from tests.support.cluster.conditions import create, http_target, until
from tests.support.cluster.sink import Sink


@pytest.mark.long
async def test_worker_without_egress_loses_no_ticks(
    cluster: LocalCluster, api: Api, sink: Sink, tmp_path: Path
) -> None:
    token = await api.call("POST", "/v1/tokens", json={"name": "workers", "role": "worker"})
    (token_file := tmp_path / "token").write_text(token["token"])
    cluster.start_worker("w1", token_file, flags=["--proxy", "http://127.0.0.1:1"])

    async def has_worker() -> bool:
        return bool((await api.call("GET", "/v1/cluster"))["workers"]["available"])

    async def unreachable() -> list[Json]:
        return list((await api.call("GET", "/v1/cluster"))["unreachable"])

    async def runs() -> list[Json]:
        return list((await api.call("GET", f"/v1/jobs/{job['job_id']}/runs?limit=200"))["items"])

    await until("the worker joins", has_worker, 30)
    job = await create(api, "pay", schedule="@every 1s", delivery="at_most_once", target=http_target(sink.url))
    await sink.wait_count(15, 40)
    assert len({request.run_id for request in sink.requests}) == len(sink.requests)
    assert not [run for run in await runs() if run["state"] in ("dead", "skipped")]
    outcomes = [[one["outcome"] for one in run["attempts"]] for run in await runs() if run["state"] == "succeeded"]
    assert {tuple(one) for one in outcomes} == {("unreachable", "succeeded"), ("succeeded",)}

    [entry] = await unreachable()
    assert (entry["node"], entry["target"]) == ("w1", f"host {sink.url.removeprefix('http://')}")
    explanation = await api.call("GET", f"/v1/jobs/{job['job_id']}/explain")
    assert "target_unreachable" in [finding["code"] for finding in explanation["findings"]]

    await cluster.kill("w1")
    cluster.start_worker("w1", token_file)

    async def has_recovered() -> bool:
        return any(run["node"] == "w1" and run["state"] == "succeeded" for run in await runs())

    await until("the worker gets runs again", has_recovered, 60)
    assert await unreachable() == []
