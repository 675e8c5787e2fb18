"""Validation of Job templates and the manifest made from them. tests/kubernetes/ runs them on a real cluster."""

from pathlib import Path
from typing import Any

import pytest

from executor.base.interface import Assignment, Remote
from executor.kubernetes.manifest import job_manifest, new_job_name
from executor.registry import check_target
from horae.cli.support.job_options import build_request
from tests.support.kubectl import job_template

POD = ".job_template.spec.template.spec"


def target(template: Any, namespace: str = "shop") -> dict[str, Any]:
    return {"type": "kubernetes", "namespace": namespace, "job_template": template}


def nested(depth: int) -> Any:
    return [nested(depth - 1)] if depth else 0


@pytest.mark.parametrize(
    ("invalid", "path"),
    [
        (target(job_template(""), "a/../b"), ".namespace"),
        (target({}), ".job_template"),
        (target(job_template("") | {"kind": "Pod"}), ".job_template"),
        (target(job_template("", extra=nested(40))), ".job_template"),
        (target(job_template("x" * 200_000)), ".job_template"),
        (target(job_template("", backoffLimit=2**64)), ".job_template.spec.backoffLimit"),
        (target(job_template("", activeDeadlineSeconds="1")), ".job_template.spec.activeDeadlineSeconds"),
        (target(job_template("", pod={"containers": []})), f"{POD}.containers"),
        (target(job_template("", pod={"restartPolicy": "Always"})), f"{POD}.restartPolicy"),
        (target(job_template("echo ${secret:key}")), f"{POD}.containers[0].command[2]"),
        (target(job_template("", container={"env": [{"name": "HORAE_ARGS"}]})), f"{POD}.containers[0].env[0].name"),
    ],
)
def test_error_names_the_field(invalid: dict[str, Any], path: str) -> None:
    assert [found for found, _ in check_target(invalid)] == [f"target{path}"]


def test_manifest_only_adds_to_the_template() -> None:
    template = job_template("echo $(A) ${B} $$ ${SECRET}", activeDeadlineSeconds=5, futureField={"a": None})
    template["metadata"] = {"labels": {"app": "shop"}, "namespace": "kube-system", "creationTimestamp": None}
    before = repr(template)
    assert check_target(target(template)) == []
    fields: dict[str, Any] = {"run_id": "r", "job_id": "j", "attempt": 1, "fence_token": 1, "due_at": "", "args": b"1"}
    job = job_manifest(Assignment(**fields, target=target(template), timeout_s=60, started_ms=0), "name")
    assert repr(template) == before
    assert set(job["metadata"]) == {"name", "labels", "annotations"}
    assert job["metadata"]["labels"]["app"] == "shop"
    spec = job["spec"]
    del spec["ttlSecondsAfterFinished"], spec["template"]["metadata"], spec["template"]["spec"]["containers"][0]["env"]
    assert spec == template["spec"]


@pytest.mark.parametrize(
    ("may_repeat", "own", "limit"),
    [(False, {}, 0), (False, {"backoffLimit": 2}, 2), (False, {"backoffLimitPerIndex": 1}, None), (True, {}, None)],
)
def test_kubernetes_does_not_repeat_an_at_most_once_run_unasked(may_repeat, own, limit):
    template = {"spec": {"template": job_template("")["spec"]["template"], **own}}
    fields = {"run_id": "r", "job_id": "j", "attempt": 1, "fence_token": 1, "due_at": "", "args": b"1", "started_ms": 0}
    remote = Remote(handle="name", may_repeat=may_repeat)
    job = job_manifest(Assignment(**fields, target=target(template), timeout_s=60, remote=remote), "name")
    assert job["spec"].get("backoffLimit") == limit


@pytest.mark.parametrize(("name", "prefix"), [("Nightly report!", "nightly-report"), ("日報", "horae")])
def test_job_names_are_valid_and_unique(name: str, prefix: str) -> None:
    assert new_job_name(name).rpartition("-")[0] == prefix
    assert new_job_name(name) != new_job_name(name)


def test_file_modes_are_octal_as_for_kubectl(tmp_path: Path) -> None:
    (tmp_path / "t.yaml").write_text("spec: {template: {spec: {volumes: [{secret: {defaultMode: 0440}}]}}}")
    options = {"name": "a", "schedule": ("@daily",), "namespace": "shop", "job_template": str(tmp_path / "t.yaml")}
    template = build_request(options | {"file": None})["target"]["job_template"]
    assert template["spec"]["template"]["spec"]["volumes"][0]["secret"]["defaultMode"] == 0o440
