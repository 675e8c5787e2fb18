"""Kubernetes manifests for importer tests, and their conversion."""

from typing import Any

from horae.cli.imports.entry import Imported
from horae.cli.imports.kubernetes.cronjob import Settings, convert_cronjob
from horae.cli.support.manifests import Document


def cron_job(**spec: Any) -> dict[str, Any]:
    container = {"name": "main", "image": "a:1"} | spec.pop("container", {})
    pod = {"restartPolicy": "Never", "containers": [container]} | spec.pop("pod", {})
    work = {"template": {"spec": pod}} | spec.pop("work", {})
    metadata = {"name": "a"} | spec.pop("metadata", {})
    body = {"schedule": "@daily", "timeZone": "UTC", "jobTemplate": {"spec": work}} | spec
    return {"apiVersion": "batch/v1", "kind": "CronJob", "metadata": metadata, "spec": body}


def converted(body: Any, **options: Any) -> Imported:
    imported = convert_cronjob(Document(file="x", place="1", body=body), Settings(**options))
    assert imported is not None
    return imported


def job_of(body: Any, **options: Any) -> dict[str, Any]:
    imported = converted(body, **options)
    assert imported.errors == []
    assert imported.body is not None
    return imported.body
