"""Kubernetes manifests for importer tests."""

from typing import Any


def cron_job(**spec: Any) -> dict[str, Any]:
    container = {"name": "main", "image": "a:1"} | spec.pop("container", {})
    pod = {"restartPolicy": "Never", "containers": [container]} | spec.pop("pod", {})
    work = {"template": {"spec": pod}} | spec.pop("work", {})
    metadata = {"name": "a"} | spec.pop("metadata", {})
    body = {"schedule": "@daily", "timeZone": "UTC", "jobTemplate": {"spec": work}} | spec
    return {"apiVersion": "batch/v1", "kind": "CronJob", "metadata": metadata, "spec": body}
