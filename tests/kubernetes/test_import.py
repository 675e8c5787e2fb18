"""A CronJob that is exported from a real cluster and imported runs with its volumes, Secrets and service account."""

import asyncio
import json
import os
import sys
from pathlib import Path

from horae_sdk import AsyncClient
from node.launcher.cluster import LocalCluster
from tests.support.cluster.conditions import until
from tests.support.kubectl import Json, job_template, kubectl, run

SCRIPT = 'echo "$PASSWORD $REGION $(cat /config/REGION) $(stat -Lc %a /config/REGION) $ACCOUNT"; sleep 2'


def create_cron_job() -> None:
    kubectl("create", "namespace", "billing")
    kubectl("-n", "billing", "create", "serviceaccount", "reports")
    kubectl("-n", "billing", "create", "secret", "generic", "db", "--from-literal=password=hunter2")
    kubectl("-n", "billing", "create", "configmap", "site", "--from-literal=REGION=eu")
    container = {
        "env": [
            {"name": "PASSWORD", "valueFrom": {"secretKeyRef": {"name": "db", "key": "password"}}},
            {"name": "ACCOUNT", "valueFrom": {"fieldRef": {"fieldPath": "spec.serviceAccountName"}}},
        ],
        "envFrom": [{"configMapRef": {"name": "site"}}],
        "volumeMounts": [{"name": "site", "mountPath": "/config"}],
    }
    volume = {"name": "site", "configMap": {"name": "site", "defaultMode": 0o440}}
    template = job_template(SCRIPT, container=container, pod={"serviceAccountName": "reports", "volumes": [volume]})
    spec = {"schedule": "0 0 31 2 *", "concurrencyPolicy": "Forbid", "jobTemplate": template}
    cron_job = {"apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"name": "report"}, "spec": spec}
    kubectl("-n", "billing", "apply", "-f", "-", stdin=json.dumps(cron_job))


async def test_imported_cron_job_runs_unchanged_and_never_overlaps(tmp_path: Path) -> None:
    create_cron_job()
    exported = kubectl("-n", "billing", "get", "cronjobs", "-o", "yaml")
    async with (
        LocalCluster(tmp_path, flags=("--kubeconfig", os.environ["KUBECONFIG"])) as cluster,
        AsyncClient(server := ",".join(cluster.urls.values()), retry_s=0) as client,
    ):
        command = (sys.executable, "-m", "horae", "k8s", "import", "-", "--server", server)
        [imported] = json.loads(await asyncio.to_thread(run, *command, stdin=exported))["items"]
        started = [await client.run_job(imported["job_id"]) for _ in range(3)]

        async def finished() -> list[Json] | None:
            runs = [await client.run(one["run_id"]) for one in started]
            return runs if all(one["state"] in ("succeeded", "dead", "skipped") for one in runs) else None

        first, second, third = await until("all runs have finished", finished, 90)
        assert [one["state"] for one in (first, second, third)] == ["succeeded", "succeeded", "skipped"]
        assert second["started_at"] >= first["finished_at"]
        assert await client.run_log(first["run_id"]) == b"hunter2 eu eu 440 reports\n"
