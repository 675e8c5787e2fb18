"""The audit log and its streams on three real nodes with tokens, during a flood of rejected creates."""

import json
import time
from pathlib import Path

import pytest

from bench.harness.api import Api, Json
from node.base.access_keys import cluster_token
from node.base.keyring import read_keyring
from node.launcher.cluster import LocalCluster
from tests.support.cluster.conditions import until

JOB = {"team": "red", "schedule": "@yearly", "tz": "UTC", "target": {"type": "noop"}}
BATCHES, BATCH_JOBS = 9, 10_000


def streamed(*files: Path) -> list[Json]:
    lines = [line for file in files if file.exists() for line in file.read_bytes().split(b"\n")[:-1]]
    return [json.loads(line) for line in lines if line.startswith(b'{"type":"audit')]


@pytest.mark.long
async def test_a_deletion_survives_a_flood_and_every_entry_is_streamed(tmp_path: Path) -> None:
    cluster = LocalCluster(tmp_path, flags=("--auth", "tokens"))
    file, rotated, full = tmp_path / "n1.jsonl", tmp_path / "n1.jsonl.1", tmp_path / "n3.jsonl"
    full.symlink_to("/dev/full")
    destinations = {"n1": str(file), "n2": "-", "n3": str(full)}
    try:
        for node, destination in destinations.items():
            cluster.start(node, flags=("--audit-log", destination))
        await cluster.wait_ready(*destinations)
        bootstrap = cluster_token(read_keyring(cluster.secret_file).cluster_secret.primary, int(time.time()) + 300)
        async with Api(cluster.urls, token=bootstrap) as admin:
            token = await admin.call("POST", "/v1/tokens", json={"name": "red", "role": "editor", "team": "red"})
            await admin.call("GET", "/v1/jobs", node="n1")  # Each node has applied the token after a read.
            await admin.call("GET", "/v1/jobs", node="n2")
            await admin.call("GET", "/v1/jobs", node="n3")
            async with Api(cluster.urls, token=token["token"]) as editor:
                await editor.call("POST", "/v1/jobs", json=JOB | {"name": "taken"})
                victim = await editor.call("POST", "/v1/jobs", json=JOB | {"name": "victim"})
                await editor.call("DELETE", f"/v1/jobs/{victim['job_id']}")
                for number in range(BATCHES):
                    results = await editor.batch([JOB | {"name": "taken"}] * BATCH_JOBS)
                    assert {result["status"] for result in results} == {409}
                    if number == BATCHES // 2:
                        file.rename(rotated)
            [deletion] = (await admin.call("GET", "/v1/audit?verb=delete_job"))["items"]
            assert (deletion["name"], deletion["caller_name"]) == ("victim", "red")

            assert "cannot write" in cluster.places["n3"].log.read_text()
            assert await admin.gauge("horae_audit_stream_lag_seconds", node="n3") > 0
            full.unlink()
            await cluster.stop("n1")
            await admin.call("PUT", "/v1/teams/red", json={"weight": 2}, node="n2")
            cluster.start("n1", flags=("--audit-log", str(file)))
            await cluster.wait_ready("n1")

            async def is_complete() -> bool:
                lasts = [streamed(path)[-1:] for path in (file, cluster.places["n2"].log, full)]
                return all(last and last[0].get("verb") == "put_team" for last in lasts)

            await until("every stream has the last entry", is_complete, 60)
            entries = streamed(rotated, file)
            assert [entry["number"] for entry in entries] == list(range(1, len(entries) + 1))
            assert len(entries) == BATCHES * BATCH_JOBS + 5
            assert streamed(cluster.places["n2"].log) == entries
            [gap] = [line for line in streamed(full) if line["type"] == "audit_gap"]
            missed = await admin.gauge("horae_audit_stream_missed_total", node="n3")
            assert missed == gap["last"] - gap["first"] + 1 == len(entries) + 1 - len(streamed(full))
            assert token["token"] not in rotated.read_text()
    finally:
        await cluster.close()
