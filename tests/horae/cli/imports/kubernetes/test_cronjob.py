"""Converting a CronJob to a kubernetes target."""

from typing import Any

import pytest

from statemachine.model.job_spec import TIMEOUT_S_MAX
from tests.support.horae.kubernetes import converted, cron_job, job_of


def test_template_is_kept_and_policies_are_converted() -> None:
    body = cron_job(
        metadata={"name": "report", "namespace": "billing", "labels": {"app": "x"}, "uid": "1"},
        schedule="*/5 * * * *",
        timeZone="Europe/Berlin",
        concurrencyPolicy="Forbid",
        startingDeadlineSeconds=600,
        suspend=True,
        successfulJobsHistoryLimit=3,
        work={"backoffLimit": 2, "parallelism": 3},
        pod={"serviceAccountName": "reports", "volumes": [{"name": "data", "emptyDir": {}}]},
        container={"envFrom": [{"secretRef": {"name": "db"}}], "args": ["$(A) ${B}"]},
    )
    assert job_of(body) == {
        "name": "report",
        "team": "billing",
        "labels": {"app": "x"},
        "schedule": "*/5 * * * *",
        "tz": "Europe/Berlin",
        "overlap_policy": "queue_one",
        "misfire_policy": "run_once",
        "misfire_window_s": 600,
        "start_deadline_s": 600,
        "state": "paused",
        "pause_reason": "suspended in Kubernetes",
        "max_retries": 0,
        "timeout_s": TIMEOUT_S_MAX,
        "target": {"type": "kubernetes", "namespace": "billing", "job_template": body["spec"]["jobTemplate"]},
    }
    assert converted(body).notes == []
    assert (converted(body, cluster="prod").source, converted(body).key) == ("kubernetes:prod:billing", "report")


def test_options_fill_in_what_the_manifest_omits() -> None:
    body = cron_job(timeZone=None)
    assert [note.partition(":")[0] for note in converted(body).notes] == ["metadata.namespace", "spec.timeZone"]
    fields = job_of(body, tz="Asia/Tokyo", namespace="shop", team="ops")
    assert (fields["tz"], fields["target"]["namespace"], fields["team"]) == ("Asia/Tokyo", "shop", "ops")
    assert job_of(cron_job(schedule="CRON_TZ=Asia/Seoul 0 * * * *", timeZone=None), tz="UTC")["tz"] == "Asia/Seoul"


@pytest.mark.parametrize(
    ("fields", "note"),
    [
        ({"metadata": {"annotations": {"a": "b"}}}, "metadata.annotations"),
        ({"metadata": {"ownerReferences": [{"kind": "Backup"}]}}, "metadata.ownerReferences"),
        ({"metadata": {"labels": {"x" * 70: "b"}}}, "label xxx"),
        ({"failedJobsHistoryLimit": 9}, "spec.failedJobsHistoryLimit"),
        ({"startingDeadlineSeconds": 0}, "spec.startingDeadlineSeconds"),
    ],
)
def test_field_without_an_equivalent_is_noted(fields: dict[str, Any], note: str) -> None:
    imported = converted(cron_job(**fields), namespace="a")
    assert (imported.errors, [text[: len(note)] for text in imported.notes]) == ([], [note])


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        (cron_job(scheduel="@daily"), "spec.scheduel: unknown"),
        (cron_job(schedule=None), "spec.schedule: is required"),
        (cron_job(schedule=5), "spec.schedule: must be a string"),
        (cron_job(startingDeadlineSeconds=True), "spec.startingDeadlineSeconds: must be an integer"),
        (cron_job(concurrencyPolicy="Never"), "spec.concurrencyPolicy: must be one of"),
        (cron_job(jobTemplate=[]), "spec.jobTemplate: must be an object"),
        (cron_job(metadata={"name": None}), "metadata.name: is required"),
        (cron_job() | {"apiVersion": "batch/v2"}, "apiVersion: must be batch/v1"),
    ],
)
def test_invalid_field_is_rejected_with_its_path(body: Any, expected: str) -> None:
    assert any(error.startswith(expected) for error in converted(body).errors), converted(body).errors
