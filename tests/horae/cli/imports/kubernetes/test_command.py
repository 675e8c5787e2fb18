"""Tests for `horae k8s import`."""

import json
from typing import Any

import pytest
import yaml

from tests.support.horae.cli import Horae
from tests.support.horae.kubernetes import cron_job


def text(*bodies: Any) -> str:
    return yaml.safe_dump_all(bodies)


@pytest.mark.slow
def test_cronjobs_are_imported_and_other_objects_skipped(horae: Horae) -> None:
    manifests = text(cron_job(suspend=True), {"apiVersion": "v1", "kind": "ConfigMap"}, [1])
    result = horae("k8s", "import", "-", input=manifests)
    assert json.loads(result.stdout)["summary"]["created"] == 1
    assert "ConfigMap is not a CronJob" in result.stderr
    job = json.loads(horae("job", "show", "a").stdout)
    assert (job["state"], job["target"]["job_template"]) == ("paused", cron_job()["spec"]["jobTemplate"])
    assert json.loads(horae("k8s", "import", "-", input=manifests).stdout)["summary"]["unchanged"] == 1


@pytest.mark.slow
def test_kubectl_list_output_is_accepted(horae: Horae) -> None:
    bodies = [cron_job(metadata={"name": name}) for name in ("a", "b")]
    listed = text({"apiVersion": "v1", "kind": "List", "items": bodies, "metadata": {"resourceVersion": ""}})
    shown = horae("k8s", "import", "-", "--dry-run", "-o", "table", input=listed).stdout
    assert [line.split()[1] for line in shown.splitlines()[:3]] == ["NAME", "a", "b"]
    assert json.loads(horae("job", "list").stdout)["items"] == []


@pytest.mark.slow
def test_container_target_requires_lossy_for_an_unsupported_field(horae: Horae) -> None:
    manifests = text(cron_job(pod={"volumes": [{"name": "x"}]}), cron_job(metadata={"name": "b"}))
    rejected = horae("k8s", "import", "-", "--target", "container", input=manifests, exit_code=1)
    assert "spec.jobTemplate.spec.template.spec.volumes: unsupported" in rejected.stderr
    assert json.loads(rejected.stdout)["summary"]["created"] == 1
    lossy = horae("k8s", "import", "-", "--target", "container", "--lossy", "-o", "yaml", input=manifests).stdout
    assert "# note: spec.jobTemplate.spec.template.spec.volumes: dropped" in lossy
    assert [document["name"] for document in yaml.safe_load_all(lossy)] == ["a", "b"]


def test_dry_run_validates_the_schedule(horae: Horae) -> None:
    rejected = horae("k8s", "import", "-", "--dry-run", input=text(cron_job(schedule="0 25 * * *")), exit_code=1)
    assert "CronJob a: spec.schedule: hour: " in rejected.stderr


def test_invalid_or_empty_input_is_reported(horae: Horae) -> None:
    assert "invalid YAML" in horae("k8s", "import", "-", input="a: [", exit_code=2).stderr
    assert "Nothing to import" in horae("k8s", "import", "-", input="kind: Secret\n").stderr


def test_preview_quotes_arguments(horae: Horae) -> None:
    manifests = text(cron_job(container={"args": ["rm", "old files"]}))
    shown = horae("k8s", "import", "-", "--target", "container", "--dry-run", "-o", "table", input=manifests).stdout
    assert "a:1 rm 'old files'" in shown


def test_yaml_is_read_as_kubectl_reads_it(horae: Horae) -> None:
    pod = {"volumes": [{"name": "key", "secret": {"defaultMode": "MODE", "optional": "FLAG"}}]}
    horae("k8s", "import", "-", input=text(cron_job(pod=pod)).replace("MODE", "0440").replace("FLAG", "yes"))
    template = json.loads(horae("job", "show", "a").stdout)["target"]["job_template"]
    assert template["spec"]["template"]["spec"]["volumes"][0]["secret"] == {"defaultMode": 0o440, "optional": True}


@pytest.mark.slow
def test_cronjobs_of_two_clusters_do_not_overwrite_each_other(horae: Horae) -> None:
    for cluster, schedule in (("prod", "@daily"), ("staging", "0 0 31 2 *")):
        horae("k8s", "import", "-", "--source", cluster, input=text(cron_job(schedule=schedule)))
    assert {job["schedule"] for job in json.loads(horae("job", "list").stdout)["items"]} == {"@daily", None}
