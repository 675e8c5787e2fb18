"""The backup runbook: scheduled backups to a real S3 server, and a restore from it."""

import shutil
import tomllib
from pathlib import Path
from typing import Any

from bench.harness.api import Api
from node.launcher.cluster import LocalCluster
from tests.support import manual
from tests.support.cluster import docs_shell
from tests.support.cluster.conditions import create, final_runs_of, runs_of, until
from tests.support.cluster.replicas import digests_at_one_index
from tests.support.node.object_stores import ACCESS_KEY, BUCKET, SECRET_KEY, keys_in, s3_server
from tests.support.paths import ROOT

YEARLY: dict[str, Any] = {"schedule": "@every 365d", "target": {"type": "noop"}}
PAGE = (ROOT / "docs/runbooks/backup.md").read_text().replace("horae-backups", BUCKET)
BLOCKS = [text for _, text in manual.BLOCKS.findall(PAGE)]


async def test_backup_runbook(tmp_path: Path) -> None:
    settings, status, online, offline, verify, restore, resume, *_ = BLOCKS
    store = tomllib.loads(settings)["backup_store"]
    (tmp_path / "horae.toml").write_text(settings)
    flags = ["--config", str(tmp_path / "horae.toml"), "--backup-interval-s", "2", "--backup-keep", "2"]
    with s3_server(tmp_path / "s3") as endpoint:
        s3 = {"AWS_ACCESS_KEY_ID": ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": SECRET_KEY}
        s3["HORAE_BACKUP_STORE_ENDPOINT"] = endpoint
        async with LocalCluster(tmp_path, flags=flags, environment=s3) as cluster, Api(cluster.urls) as api:

            async def shell(script: str, node: str = "n1", **variables: str) -> str:
                script = script.replace("/var/lib/horae/data", str(cluster.places[node].data_dir))
                return await docs_shell.run(script, tmp_path, cluster.urls["n1"], **s3, **variables)

            beat = (await create(api, "beat", schedule="@every 1s", target={"type": "noop"}))["job_id"]
            job = (await create(api, "yearly", **YEARLY))["job_id"]
            await api.call("POST", f"/v1/jobs/{job}:run", json={})
            history = await final_runs_of(api, job)
            await next_backup(api)  # It may have started before the run.
            await next_backup(api)
            await shell(online)
            assert (tmp_path / "horae.backup").stat().st_mode & 0o077 == 0
            assert store in await shell(status)
            old = await api.call("GET", "/v1/cluster")
            await cluster.kill(*cluster.places)

            await shell(offline)
            assert '"jobs":2' in (await shell(verify)).replace(" ", "")
            files = keys_in(endpoint, store.removeprefix(f"s3://{BUCKET}"), ".backup")
            assert 2 <= len(files) <= 3, "a node may have been killed between writing and deleting"
            assert "is not empty" in await shell(f"! {restore}", BACKUP="horae.backup")
            for name, place in cluster.places.items():
                shutil.rmtree(place.data_dir)
                restored = await shell(restore, name, BACKUP=f"s3://{BUCKET}/{files[-1]}" if name == "n1" else store)
                assert files[-1] in restored and f'"backup_store":"{store}"' in restored.replace(" ", "")
            cluster.start(*cluster.places)
            await cluster.wait_ready(*cluster.places)

            new = await api.call("GET", "/v1/cluster")
            assert new["pause"]["restored"] and new["cluster_id"] not in ("", old["cluster_id"])
            assert await runs_of(api, job) == history
            ran = len(await runs_of(api, beat, "&state=succeeded"))
            await shell(resume)
            await until("ticks continue", lambda: has_more_runs(api, beat, ran), 30)
            assert new["cluster_id"] in await next_backup(api)
            assert set(files) <= set(keys_in(endpoint, "")), "the old cluster's backups are kept"
            assert len(set((await digests_at_one_index(cluster, api)).values())) == 1


async def next_backup(api: Api) -> str:
    """Wait for the next scheduled backup and return its location."""

    async def last() -> Any:
        return (await api.call("GET", "/v1/cluster"))["backups"]["last_location"]

    async def changed() -> str | None:
        return location if (location := await last()) != before else None

    before = await last()
    return await until("a scheduled backup", changed, 30)


async def has_more_runs(api: Api, job_id: str, count: int) -> bool:
    return len(await runs_of(api, job_id, "&state=succeeded")) > count
