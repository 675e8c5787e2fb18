"""Conversion of a Kubernetes CronJob to a job with the same schedule, concurrency and template."""

from dataclasses import dataclass
from typing import Any

from horae.cli.imports.entry import Imported
from horae.cli.imports.go_cron import convert_schedule, split_zone
from horae.cli.imports.kubernetes.container import convert_to_container
from horae.cli.imports.kubernetes.reader import Reader
from horae.cli.imports.labels import convert_labels
from horae.cli.support.manifests import Document
from statemachine.model.job_spec import TIMEOUT_S_MAX

VERSIONS = ("batch/v1", "batch/v1beta1", "batch/v2alpha1")
CONCURRENCY = {"Allow": "allow", "Forbid": "queue_one", "Replace": "replace"}
"""`Forbid` does not drop a blocked tick: Kubernetes starts one when the Job ends, unless its deadline has passed."""
_HISTORY_LIMITS = {"successfulJobsHistoryLimit": 3, "failedJobsHistoryLimit": 1}
_SET_BY_KUBERNETES = ("uid", "resourceVersion", "generation", "creationTimestamp", "selfLink", "managedFields")
_LAST_APPLIED = "kubectl.kubernetes.io/last-applied-configuration"


@dataclass(frozen=True, kw_only=True, slots=True)
class Settings:
    """The options of `horae k8s import`."""

    tz: str | None = None
    team: str | None = None
    namespace: str | None = None
    cluster: str | None = None
    target: str = "kubernetes"
    is_lossy: bool = False


def convert_cronjob(document: Document, settings: Settings) -> Imported | None:
    """Convert a document to a job, or return None if it is not a CronJob."""
    if not isinstance(document.body, dict) or document.body.get("kind") != "CronJob":
        return None
    imported = Imported(file=document.file, line=document.line, text="", source="", key="")
    reader = Reader(imported)
    members = {name: value for name, value in document.body.items() if name not in ("kind", "status")}
    if members.pop("apiVersion", None) not in VERSIONS:
        reader.reject("apiVersion", f"must be {VERSIONS[0]}")
    job, namespace = _metadata(reader, reader.mapping(members.pop("metadata", None), "metadata"), settings)
    imported.key = "" if job["name"] == "?" else job["name"]
    imported.text = f"CronJob {job['name']}"
    imported.source = ":".join(filter(None, ("kubernetes", settings.cluster, namespace)))

    spec = reader.mapping(members.pop("spec", None), "spec")
    job |= _schedule(reader, spec, settings.tz) | _policies(reader, spec)
    template = reader.mapping(spec.pop("jobTemplate", None), "spec.jobTemplate")
    if settings.target == "container":
        job |= convert_to_container(imported, template, is_lossy=settings.is_lossy)
    else:
        # The template's own backoffLimit and activeDeadlineSeconds apply.
        target = {"type": "kubernetes", "namespace": namespace, "job_template": template}
        job |= {"max_retries": 0, "timeout_s": TIMEOUT_S_MAX, "target": target}
    reader.finish(spec, "spec")
    reader.finish(members, "")
    imported.body = job
    return imported


def _metadata(reader: Reader, members: dict[str, Any], settings: Settings) -> tuple[dict[str, Any], str]:
    """Return the job's name, team and labels, and the CronJob's namespace."""
    name = reader.take(members, "name", "metadata", str)
    if not name:
        reader.reject("metadata.name", "is required")
    namespace = reader.take(members, "namespace", "metadata", str) or settings.namespace
    if namespace is None:
        reader.note("metadata.namespace", "not set; assuming default (override with --namespace)")
    labels = convert_labels(reader.take(members, "labels", "metadata", dict) or {}, reader.imported.notes)
    if set(reader.take(members, "annotations", "metadata", dict) or ()) - {_LAST_APPLIED}:
        reader.note("metadata.annotations", "ignored; jobs have no annotations")
    if reader.take(members, "ownerReferences", "metadata", list):
        reader.note("metadata.ownerReferences", "a controller manages this CronJob, and may resume or recreate it")
    for field in (*_SET_BY_KUBERNETES, "finalizers", "generateName"):
        members.pop(field, None)
    reader.finish(members, "metadata")
    job = {"name": name or "?", "team": settings.team or namespace or "default"}
    return job | ({"labels": labels} if labels else {}), namespace or "default"


def _schedule(reader: Reader, spec: dict[str, Any], default_tz: str | None) -> dict[str, Any]:
    prefix_tz, schedule = split_zone(reader.take(spec, "schedule", "spec", str) or "")
    field_tz = reader.take(spec, "timeZone", "spec", str)
    tz = prefix_tz or field_tz or default_tz
    if tz is None:
        reader.note("spec.timeZone", "not set; assuming that kube-controller-manager uses UTC (override with --tz)")
    try:
        return convert_schedule(schedule, tz or "UTC", reader.imported.notes)
    except ValueError as error:
        reader.reject("spec.schedule", str(error) if schedule else "is required")
        return {}


def _policies(reader: Reader, spec: dict[str, Any]) -> dict[str, Any]:
    concurrency = reader.take(spec, "concurrencyPolicy", "spec", str) or "Allow"
    if concurrency not in CONCURRENCY:
        reader.reject("spec.concurrencyPolicy", f"must be one of {', '.join(CONCURRENCY)}")
    # After an outage, Kubernetes starts the latest missed tick if it is within the deadline.
    job: dict[str, Any] = {"overlap_policy": CONCURRENCY.get(concurrency), "misfire_policy": "run_once"}
    if (deadline_s := reader.take(spec, "startingDeadlineSeconds", "spec", int)) is not None:
        if deadline_s == 0:
            reader.note("spec.startingDeadlineSeconds", "0 would skip every tick; using 1")
        job |= dict.fromkeys(("misfire_window_s", "start_deadline_s"), deadline_s or 1)
    if reader.take(spec, "suspend", "spec", bool):
        job |= {"state": "paused", "pause_reason": "suspended in Kubernetes"}
    for name, default in _HISTORY_LIMITS.items():
        if reader.take(spec, name, "spec", int) not in (None, default):
            reader.note(f"spec.{name}", "ignored; Horae keeps results and logs itself (keep_runs, keep_days)")
    return job
