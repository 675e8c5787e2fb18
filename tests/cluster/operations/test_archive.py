"""The archive on five real members: a minority fails, and the cluster is restored from a scheduled backup in S3."""

import shutil
from pathlib import Path

import pytest

from bench.harness.api import Api, Json
from node.launcher.cluster import LocalCluster
from tests.support.cluster import docs_shell
from tests.support.cluster.conditions import RARE_SCHEDULE, create, final_runs_of, leader_of, runs_of, until
from tests.support.node.object_stores import ACCESS_KEY, BUCKET, SECRET_KEY, bucket_at, keys_in, s3_server

STORE = f"s3://{BUCKET}/backups"
FLAGS = ("--archive-after-s=30", "--archive-wait-s=1", f"--backup-store={STORE}", "--backup-interval-s=5")


@pytest.mark.long
@pytest.mark.parametrize("archive_store", ["", f"s3://{BUCKET}/archive"], ids=["disks", "s3"])
async def test_archived_runs_survive_two_lost_members_and_a_restore(tmp_path: Path, archive_store: str) -> None:
    with s3_server(tmp_path / "s3") as endpoint:
        s3 = {"AWS_ACCESS_KEY_ID": ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": SECRET_KEY}
        s3["HORAE_BACKUP_STORE_ENDPOINT"] = endpoint
        in_s3 = {"HORAE_ARCHIVE_STORE": archive_store, "HORAE_ARCHIVE_STORE_ENDPOINT": endpoint}
        environment = s3 | (in_s3 if archive_store else {})
        old = LocalCluster(tmp_path / "old", size=5, flags=FLAGS, environment=environment)
        async with old, Api(old.urls) as api:
            job_id = (await create(api, "job", schedule=RARE_SCHEDULE, target={"type": "noop"}))["job_id"]
            for _ in range(3):
                await api.call("POST", f"/v1/jobs/{job_id}:run")
            history = await final_runs_of(api, job_id)
            leader = await leader_of(api)
            lost = [leader, next(name for name in old.places if name != leader)]
            await old.kill(*lost)

            async def is_archived() -> bool:
                counts = [await api.gauge("horae_archive_runs", node=name) for name in old.running]
                return all(count >= len(history) for count in counts)

            await until("the three other members have archived the runs", is_archived, 120)
            await check_history(old, job_id, history)
            backups = set(keys_in(endpoint, "backups", ".backup"))

            async def new_backups() -> list[str] | None:
                found = sorted(set(keys_in(endpoint, "backups", ".backup")) - backups)
                return found if len(found) >= 2 else None  # The first may have started before the archiving.

            backup = (await until("two more scheduled backups", new_backups, 60))[-1]

        bucket_at(endpoint).delete(keys_in(endpoint, "archive"))
        new = LocalCluster(tmp_path / "new", flags=FLAGS, environment=environment)
        for name, place in new.places.items():
            options = "" if name == "n1" else "--no-history"
            restore = f"horae cluster restore s3://{BUCKET}/{backup} --data-dir {place.data_dir} {options}"
            await docs_shell.run(restore, tmp_path, "", **s3)
        shutil.copy(old.secret_file, new.secret_file)
        assert list(new.places["n1"].data_dir.glob("history/*/*.parquet"))
        async with new:
            await check_history(new, job_id, history)


async def check_history(cluster: LocalCluster, job_id: str, history: list[Json]) -> None:
    for name in cluster.running:
        async with Api({name: cluster.urls[name]}) as api:
            assert await runs_of(api, job_id) == history, name
