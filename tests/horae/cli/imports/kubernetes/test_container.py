"""Converting a CronJob to a container target."""

from functools import partial
from typing import Any

import pytest

from horae.cli.imports.kubernetes.container import HARMLESS, IGNORED, UNSUPPORTED, is_harmless
from horae.cli.imports.kubernetes.cronjob import Settings, convert_cronjob
from horae.cli.support.manifests import Document
from tests.support.horae.kubernetes import converted, cron_job, job_of

POD = "spec.jobTemplate.spec.template.spec"


read = partial(converted, target="container")
job = partial(job_of, target="container")


def test_minimal_cronjob_is_converted() -> None:
    assert job(cron_job()) == {
        "name": "a",
        "team": "default",
        "schedule": "@daily",
        "tz": "UTC",
        "overlap_policy": "allow",
        "misfire_policy": "run_once",
        "max_retries": 6,
        "kill_grace_s": 30.0,
        "backoff_max_s": 360.0,
        "timeout_s": 366 * 86_400.0,
        "target": {"type": "container", "image": "a:1", "pull": "missing"},
    }


def test_backoff_limit_and_deadline_apply_to_the_run() -> None:
    job_body = job(cron_job(work={"backoffLimit": 2, "activeDeadlineSeconds": 3600}))
    assert (job_body["max_retries"], job_body["run_timeout_s"], job_body["timeout_s"]) == (2, 3600.0, 3600.0)


def test_container_fields_are_converted() -> None:
    container = {
        "command": ["sh", "-c"],
        "args": ["run $(REGION) $$(date) $(OTHER)"],
        "env": [{"name": "REGION", "value": "eu"}, {"name": "PLACE", "value": "$(REGION)-1"}, {"name": "EMPTY"}],
        "resources": {"limits": {"cpu": "500m", "memory": "1Gi"}},
        "imagePullPolicy": "Always",
        "workingDir": "/srv",
    }
    assert job(cron_job(container=container))["target"] == {
        "type": "container",
        "image": "a:1",
        "pull": "always",
        "entrypoint": ["sh", "-c"],
        "command": ["run eu $(date) $(OTHER)"],
        "env": {"REGION": "eu", "PLACE": "eu-1", "EMPTY": ""},
        "workdir": "/srv",
        "cpu": 0.5,
        "memory_mb": 1024,
    }


@pytest.mark.parametrize(
    ("image", "pull"),
    [("a", "always"), ("a:latest", "always"), ("h:5000/a", "always"), ("a:1", "missing"), ("h:5000/a:1", "missing")],
)
def test_default_pull_policy_depends_on_the_image_tag(image: str, pull: str) -> None:
    assert job(cron_job(container={"image": image}))["target"]["pull"] == pull


def test_pod_deadline_becomes_the_attempt_timeout() -> None:
    job_body = job(cron_job(work={"activeDeadlineSeconds": 600}, pod={"activeDeadlineSeconds": 60}))
    assert (job_body["timeout_s"], job_body["run_timeout_s"]) == (60.0, 600.0)


def test_node_selector_becomes_run_on() -> None:
    imported = read(cron_job(pod={"nodeSelector": {"kubernetes.io/os": "linux", "disk": "ssd"}, "hostNetwork": True}))
    assert imported.body is not None
    assert (imported.body["run_on"], imported.body["target"]["network"]) == ({"disk": "ssd"}, "host")
    assert any("--tag disk=ssd" in note for note in imported.notes)


def placed(path: str, value: Any) -> dict[str, Any]:
    """Return a minimal CronJob with `value` set at `path`."""
    body = cron_job()
    at: Any = body
    *above, name = path.split(".")
    for step in above:
        at = at[step.removesuffix("[0]")][0] if step.endswith("[0]") else at.setdefault(step, {})
    at[name] = value
    return body


@pytest.mark.parametrize("path", sorted(UNSUPPORTED))
def test_unsupported_field_is_rejected_or_noted_with_lossy(path: str) -> None:
    body = placed(path, {"some": "thing"})
    [expected] = read(body).errors
    assert expected.startswith(f"{path}: unsupported ({UNSUPPORTED[path]})")
    lossy = read(body, is_lossy=True)
    assert lossy.errors == []
    assert f"{path}: dropped: {UNSUPPORTED[path]}" in lossy.notes


@pytest.mark.parametrize("path", sorted(set(IGNORED) - {f"{POD}.containers[0].name"}))
def test_ignored_field_is_noted(path: str) -> None:
    imported = read(placed(path, {"some": "thing"}))
    assert imported.errors == []
    assert f"{path}: ignored: {IGNORED[path]}" in imported.notes


@pytest.mark.parametrize("path", sorted(HARMLESS))
def test_harmless_value_is_dropped_silently(path: str) -> None:
    known = HARMLESS[path]
    value = "x" if known is str else known[0] if isinstance(known, tuple) else known
    assert is_harmless(path, value)
    imported = read(placed(path, value))
    assert not [line for line in imported.notes + imported.errors if line.startswith(path)]


def test_every_harmless_field_is_also_unsupported_or_ignored() -> None:
    assert set(HARMLESS) <= set(UNSUPPORTED) | set(IGNORED)


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        (cron_job(pod={"containers": []}), f"{POD}.containers: has 0 containers"),
        (cron_job(pod={"containers": [{"image": "a"}] * 2}), f"{POD}.containers: has 2 containers"),
        (cron_job(container={"image": None}), f"{POD}.containers[0].image: is required"),
        (cron_job(container={"imagePullPolicy": "Maybe"}), f"{POD}.containers[0].imagePullPolicy: must be"),
        (cron_job(container={"env": [{"value": "x"}]}), f"{POD}.containers[0].env[0].name: is required"),
        (cron_job(container={"env": ["x"]}), f"{POD}.containers[0].env[0]: must be an object"),
        (
            cron_job(container={"resources": {"limits": {"cpu": "much"}}}),
            f"{POD}.containers[0].resources.limits: 'much'",
        ),
    ],
)
def test_invalid_field_is_rejected_with_its_path(body: Any, expected: str) -> None:
    assert any(error.startswith(expected) for error in read(body).errors), read(body).errors


def test_secret_references_and_device_limits_are_unsupported() -> None:
    secret = {"name": "P", "valueFrom": {"secretKeyRef": {"name": "s", "key": "k"}}}
    container = {"env": [secret], "resources": {"limits": {"nvidia.com/gpu": 1}}}
    errors = read(cron_job(container=container)).errors
    assert [error.split(":")[0] for error in errors] == [
        f"{POD}.containers[0].env.P",
        f"{POD}.containers[0].resources.limits.nvidia.com/gpu",
    ]
    assert "secretKeyRef" in errors[0] and "${secret:NAME}" in errors[0]


def test_other_kinds_are_not_converted() -> None:
    for body in ({"kind": "ConfigMap"}, [], None):
        assert convert_cronjob(Document(file="x", place="1", body=body), Settings()) is None
