"""`horae k8s import` against a node that answers."""

from __future__ import annotations

import json
from typing import Any

import yaml

from tests.horae.cli.apply.test_kubernetes_jobs import cron_job
from tests.support.horae.cli import Horae


def text(*bodies: Any) -> str:
    return yaml.safe_dump_all(bodies)


def test_cron_jobs_become_jobs_and_others_are_passed_over(horae: Horae) -> None:
    manifests = text(cron_job(suspend=True), {"apiVersion": "v1", "kind": "ConfigMap"}, [1])
    result = horae("k8s", "import", "-", input=manifests)
    assert json.loads(result.stdout)["summary"]["created"] == 1
    assert "ConfigMap is no CronJob" in result.stderr
    job = json.loads(horae("job", "show", "a").stdout)
    assert (job["state"], job["target"]["image"]) == ("paused", "a:1")
    assert json.loads(horae("k8s", "import", "-", input=manifests).stdout)["summary"]["unchanged"] == 1


def test_what_kubectl_lists_is_read(horae: Horae) -> None:
    bodies = [cron_job(metadata={"name": name}) for name in ("a", "b")]
    listed = text({"apiVersion": "v1", "kind": "List", "items": bodies, "metadata": {"resourceVersion": ""}})
    shown = horae("k8s", "import", "-", "--dry-run", "-o", "table", input=listed).stdout
    assert [line.split()[1] for line in shown.splitlines()[:3]] == ["NAME", "a", "b"]
    assert json.loads(horae("job", "list").stdout)["items"] == []


def test_what_is_lost_is_refused_and_with_lossy_noted(horae: Horae) -> None:
    manifests = text(cron_job(pod={"volumes": [{"name": "x"}]}), cron_job(metadata={"name": "b"}))
    refused = horae("k8s", "import", "-", input=manifests, exit_code=1)
    assert "spec.jobTemplate.spec.template.spec.volumes: cannot be carried over" in refused.stderr
    assert json.loads(refused.stdout)["summary"]["created"] == 1
    lossy = horae("k8s", "import", "-", "--lossy", "-o", "yaml", input=manifests).stdout
    assert "# note: spec.jobTemplate.spec.template.spec.volumes: is lost" in lossy
    assert [one["name"] for one in yaml.safe_load_all(lossy)] == ["a", "b"]


def test_what_the_cluster_would_refuse_is_refused_before(horae: Horae) -> None:
    refused = horae("k8s", "import", "-", "--dry-run", input=text(cron_job(schedule="0 0 31 2 *")), exit_code=1)
    assert "schedule" in refused.stderr and "never comes" in refused.stderr


def test_a_file_that_cannot_be_read_is_wrong_usage(horae: Horae) -> None:
    assert "this is not YAML" in horae("k8s", "import", "-", input="a: [", exit_code=2).stderr
    assert "nothing to import" in horae("k8s", "import", "-", input="kind: Secret\n").stderr


def test_the_preview_shows_where_each_argument_ends(horae: Horae) -> None:
    manifests = text(cron_job(container={"args": ["rm", "old files"]}))
    assert "a:1 rm 'old files'" in horae("k8s", "import", "-", "--dry-run", "-o", "table", input=manifests).stdout
