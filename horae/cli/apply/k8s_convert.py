"""From Kubernetes CronJobs to jobs: what can be said is carried over, and all else is named."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from horae.cli.apply.cli_kubernetes_fields import LOST, PASSED_OVER, is_harmless
from horae.cli.apply.cli_kubernetes_values import expanded, mebibytes, quantity
from horae.cli.apply.importer import Imported
from horae.cli.support.manifests import Document
from node.interface.job_limits import TIMEOUT_S_MAX

VERSIONS = ("batch/v1", "batch/v1beta1")
CONCURRENCY = {"Allow": "allow", "Forbid": "skip", "Replace": "replace"}
PULLS = {"Always": "always", "IfNotPresent": "missing", "Never": "never"}
BACKOFF_LIMIT_DEFAULT = 6
BACKOFF_S_MAX = 360.0
"""Kubernetes doubles from 10 seconds up to six minutes."""
HISTORY_DEFAULTS = (3, 1)

Json = Mapping[str, Any]


class _Reader:
    """One CronJob on its way: what is asked for is taken, and what nobody asked for is judged at the end."""

    def __init__(self, imported: Imported, *, is_lossy: bool) -> None:
        self.imported = imported
        self._is_lossy = is_lossy

    def refuse(self, path: str, message: str) -> None:
        self.imported.refusals.append(f"{path}: {message}")

    def note(self, path: str, message: str) -> None:
        self.imported.notes.append(f"{path}: {message}")

    def lose(self, path: str, message: str) -> None:
        """What cannot be carried over and would be missed."""
        if self._is_lossy:
            self.note(path, f"is lost: {message}")
        else:
            self.refuse(path, f"cannot be carried over ({message}); --lossy imports the job without it")

    def mapping(self, value: Any, path: str) -> dict[str, Any]:
        if value is None or isinstance(value, dict):
            return dict(value or {})
        self.refuse(path, "must be an object")
        return {}

    def take(self, members: dict[str, Any], name: str, path: str, kind: type | tuple[type, ...]) -> Any:
        """The member, removed; None where there is none or it is of another kind, which is refused."""
        value = members.pop(name, None)
        if value is None or (isinstance(value, kind) and not (isinstance(value, bool) and kind is int)):
            return value
        self.refuse(f"{path}.{name}", f"is {value!r}, which Kubernetes would not accept")
        return None

    def finish(self, members: Json, path: str) -> None:
        """Judge what was not taken."""
        for name, value in members.items():
            full = f"{path}.{name}" if path else name
            if value is None or is_harmless(full, value):
                continue
            if full in LOST:
                self.lose(full, LOST[full])
            elif full in PASSED_OVER:
                self.note(full, PASSED_OVER[full])
            else:
                self.refuse(full, "is not known here")


def job_of(document: Document, *, tz: str | None, team: str | None, is_lossy: bool) -> Imported | None:
    """What one document of a manifest becomes; None for what is no CronJob."""
    body = document.body
    if not isinstance(body, dict) or body.get("kind") != "CronJob":
        return None
    members = dict(body)
    name = members.get("metadata", {}).get("name") if isinstance(members.get("metadata"), dict) else None
    imported = Imported(file=document.file, line=document.lines.get("", 1), source=f"CronJob {name or '?'}")
    reader = _Reader(imported, is_lossy=is_lossy)
    del members["kind"]
    if members.pop("apiVersion", None) not in VERSIONS:
        reader.refuse("apiVersion", f"must be {' or '.join(VERSIONS)}")
    job: dict[str, Any] = _metadata(reader, reader.mapping(members.pop("metadata", None), "metadata"), team)
    job |= _spec(reader, reader.mapping(members.pop("spec", None), "spec"), tz)
    reader.finish(members, "")
    imported.body = job
    return imported


def _metadata(reader: _Reader, members: dict[str, Any], team: str | None) -> dict[str, Any]:
    name = reader.take(members, "name", "metadata", str)
    if name is None:
        reader.refuse("metadata.name", "is required")
    namespace = reader.take(members, "namespace", "metadata", str)
    labels = reader.take(members, "labels", "metadata", dict)
    annotations = reader.mapping(members.get("annotations"), "metadata.annotations")
    if set(annotations) <= {"kubectl.kubernetes.io/last-applied-configuration"}:
        members.pop("annotations", None)
    reader.finish(members, "metadata")
    job: dict[str, Any] = {"name": name or "?"}
    owner = team or namespace
    return job | ({"team": owner} if owner else {}) | ({"labels": labels} if labels else {})


def _spec(reader: _Reader, members: dict[str, Any], tz: str | None) -> dict[str, Any]:
    job: dict[str, Any] = {"schedule": reader.take(members, "schedule", "spec", str)}
    if job["schedule"] is None:
        reader.refuse("spec.schedule", "is required")
    job["tz"] = reader.take(members, "timeZone", "spec", str) or tz
    if job["tz"] is None:
        job["tz"] = "UTC"
        reader.note("spec.timeZone", "is not there; UTC is taken, as most clusters have it (--tz says otherwise)")
    concurrency = reader.take(members, "concurrencyPolicy", "spec", str) or "Allow"
    if concurrency in CONCURRENCY:
        job["overlap_policy"] = CONCURRENCY[concurrency]
    else:
        reader.refuse("spec.concurrencyPolicy", f"must be one of {', '.join(CONCURRENCY)}")
    job |= _deadline(reader.take(members, "startingDeadlineSeconds", "spec", int))
    if reader.take(members, "suspend", "spec", bool):
        job |= {"state": "paused", "pause_reason": "suspended in Kubernetes"}
    job |= _history(reader, members)
    template = reader.mapping(members.pop("jobTemplate", None), "spec.jobTemplate")
    job |= _job(reader, reader.mapping(template.pop("spec", None), "spec.jobTemplate.spec"))
    reader.finish(template, "spec.jobTemplate")
    reader.finish(members, "spec")
    return job


def _deadline(seconds: int | None) -> dict[str, Any]:
    """The controller starts the last time that it missed, if that is no longer ago than the deadline."""
    job: dict[str, Any] = {"misfire_policy": "run_once"}
    return job if seconds is None else job | {"misfire_window_s": float(seconds), "start_deadline_s": float(seconds)}


def _history(reader: _Reader, members: dict[str, Any]) -> dict[str, Any]:
    names = ("successfulJobsHistoryLimit", "failedJobsHistoryLimit")
    limits = [reader.take(members, name, "spec", int) for name in names]
    if limits == [None, None]:
        return {}
    kept = sum(default if limit is None else limit for limit, default in zip(limits, HISTORY_DEFAULTS, strict=True))
    reader.note("spec.successfulJobsHistoryLimit, failedJobsHistoryLimit", f"are keep_runs {max(kept, 1)} together")
    return {"keep_runs": max(kept, 1)}


def _job(reader: _Reader, members: dict[str, Any]) -> dict[str, Any]:
    path = "spec.jobTemplate.spec"
    retries = reader.take(members, "backoffLimit", path, int)
    limit_s = reader.take(members, "activeDeadlineSeconds", path, int)
    template = reader.mapping(members.pop("template", None), f"{path}.template")
    pod = reader.mapping(template.pop("spec", None), f"{path}.template.spec")
    attempt_s = reader.take(pod, "activeDeadlineSeconds", f"{path}.template.spec", int)
    job: dict[str, Any] = {
        "max_retries": BACKOFF_LIMIT_DEFAULT if retries is None else retries,
        "backoff_max_s": BACKOFF_S_MAX,
        "timeout_s": float(min(limit or TIMEOUT_S_MAX for limit in (limit_s, attempt_s, TIMEOUT_S_MAX))),
    }
    if limit_s is None and attempt_s is None:
        reader.note(f"{path}.activeDeadlineSeconds", "is not there; an attempt may take a day (timeout_s), the longest")
    if limit_s is not None:
        job["run_timeout_s"] = float(limit_s)
    job |= _pod(reader, pod)
    reader.finish(template, f"{path}.template")
    reader.finish(members, path)
    return job


def _pod(reader: _Reader, members: dict[str, Any]) -> dict[str, Any]:
    path = "spec.jobTemplate.spec.template.spec"
    job: dict[str, Any] = {}
    selector = reader.take(members, "nodeSelector", path, dict) or {}
    tags = {name: value for name, value in selector.items() if name != "kubernetes.io/os"}
    if tags:
        job["run_on"] = tags
        shown = " ".join(f"--tag {name}={value}" for name, value in tags.items())
        reader.note(f"{path}.nodeSelector", f"is run_on; start those nodes with {shown}")
    containers = reader.take(members, "containers", path, list) or []
    if len(containers) != 1:
        reader.refuse(f"{path}.containers", f"has {len(containers)} containers; a run has one")
        containers = containers[:1]
    target: dict[str, Any] = {"type": "container"}
    for container in containers:
        target |= _container(reader, reader.mapping(container, f"{path}.containers[0]"))
    if reader.take(members, "hostNetwork", path, bool):
        target["network"] = "host"
        reader.note(f"{path}.hostNetwork", "is network: host; nodes need --allow-host-network")
    reader.finish(members, path)
    return job | {"target": target}


def _container(reader: _Reader, members: dict[str, Any]) -> dict[str, Any]:
    path = "spec.jobTemplate.spec.template.spec.containers[0]"
    image = reader.take(members, "image", path, str)
    if image is None:
        reader.refuse(f"{path}.image", "is required")
    target: dict[str, Any] = {"image": image or "?", "pull": _pull(reader, members, image or "", path)}
    variables = _variables(reader, reader.take(members, "env", path, list) or [], f"{path}.env")
    for name, ours in (("command", "entrypoint"), ("args", "command")):
        words = reader.take(members, name, path, list)
        if words:
            target[ours] = [expanded(str(word), variables) for word in words]
    if variables:
        target["env"] = variables
    resources = reader.mapping(members.pop("resources", None), f"{path}.resources")
    target |= _limits(reader, reader.mapping(resources.pop("limits", None), f"{path}.resources.limits"), path)
    reader.finish(resources, f"{path}.resources")
    reader.finish(members, path)
    return target


def _pull(reader: _Reader, members: dict[str, Any], image: str, path: str) -> str:
    policy = reader.take(members, "imagePullPolicy", path, str)
    if policy is None:
        tag = image.rpartition("/")[2].partition(":")[2]
        policy = "Always" if tag in ("", "latest") and "@" not in image else "IfNotPresent"
    if policy not in PULLS:
        reader.refuse(f"{path}.imagePullPolicy", f"must be one of {', '.join(PULLS)}")
    return PULLS.get(policy, "missing")


def _variables(reader: _Reader, entries: list[Any], path: str) -> dict[str, str]:
    variables: dict[str, str] = {}
    for number, entry in enumerate(entries):
        members = reader.mapping(entry, f"{path}[{number}]")
        name = reader.take(members, "name", f"{path}[{number}]", str)
        value = reader.take(members, "value", f"{path}[{number}]", str)
        source = reader.mapping(members.pop("valueFrom", None), f"{path}[{number}].valueFrom")
        if name is None:
            reader.refuse(f"{path}[{number}].name", "is required")
        elif source:
            kinds = ", ".join(map(str, source))
            reader.lose(
                f"{path}.{name}",
                f"its value comes from a {kinds}; write it out, or ${{secret:NAME}} (`horae secret set`)",
            )
        else:
            variables[name] = expanded(value or "", variables)
        reader.finish(members, f"{path}[{number}]")
    return variables


def _limits(reader: _Reader, limits: dict[str, Any], path: str) -> dict[str, Any]:
    target: dict[str, Any] = {}
    try:
        if (cpu := limits.pop("cpu", None)) is not None:
            target["cpu"] = float(quantity(cpu))
        if (memory := limits.pop("memory", None)) is not None:
            target["memory_mb"] = mebibytes(memory)
    except ValueError as fault:
        reader.refuse(f"{path}.resources.limits", str(fault))
    for name in limits:
        reader.lose(f"{path}.resources.limits.{name}", "only cpu and memory are limited; choose nodes with run_on")
    return target
