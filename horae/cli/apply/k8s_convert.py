"""From Kubernetes CronJobs to jobs: what can be said is carried over, and all else is named."""

from __future__ import annotations

import re
from collections.abc import Mapping
from decimal import Decimal, InvalidOperation, Overflow
from math import ceil
from typing import Any

from horae.cli.apply.importer import Imported
from horae.cli.support.manifests import Document
from node.interface.jobs import TIMEOUT_S_MAX

# The fields of a Kubernetes CronJob that are not a field of a job, and what is said of them.  LOST: what runs would
# see or do something else without it; the import is refused, or with --lossy says so. PASSED_OVER: it says how
# Kubernetes goes about it, and nothing of it counts here.

_JOB = "spec.jobTemplate.spec"
_POD = f"{_JOB}.template.spec"
_CONTAINER = f"{_POD}.containers[0]"

LOST = {
    f"{_JOB}.parallelism": "one container runs at a time",
    f"{_JOB}.completions": "one completion ends a run",
    f"{_JOB}.completionMode": "there is no index",
    f"{_JOB}.backoffLimitPerIndex": "there is no index",
    f"{_JOB}.maxFailedIndexes": "there is no index",
    f"{_JOB}.podFailurePolicy": "every exit code but 0 is a failure",
    f"{_JOB}.successPolicy": "exit code 0 is the success",
    f"{_JOB}.suspend": "suspend the CronJob instead",
    f"{_POD}.initContainers": "one container runs; do what they do in its command",
    f"{_POD}.volumes": "there are no volumes; fetch what is needed, or bake it into the image",
    f"{_POD}.securityContext": "the container runs as the image and the engine say",
    f"{_POD}.serviceAccountName": "there is no Kubernetes account; hand credentials over in env",
    f"{_POD}.serviceAccount": "there is no Kubernetes account; hand credentials over in env",
    f"{_POD}.hostPID": "the container has its own processes",
    f"{_POD}.hostIPC": "the container has its own memory",
    f"{_POD}.hostAliases": "names come from the engine's resolver",
    f"{_POD}.dnsPolicy": "names come from the engine's resolver",
    f"{_POD}.dnsConfig": "names come from the engine's resolver",
    f"{_POD}.runtimeClassName": "the engine's own runtime runs it",
    f"{_POD}.nodeName": "use run_on with a tag of that node",
    f"{_POD}.affinity": "use run_on with tags of nodes",
    f"{_POD}.imagePullSecrets": "images are pulled without credentials; have it on the nodes and use pull: never",
    f"{_CONTAINER}.envFrom": "write the variables out in env",
    f"{_CONTAINER}.volumeMounts": "there are no volumes; fetch what is needed, or bake it into the image",
    f"{_CONTAINER}.volumeDevices": "there are no volumes",
    f"{_CONTAINER}.securityContext": "the container runs as the image and the engine say",
    f"{_CONTAINER}.workingDir": "the image says where it starts; write cd into the command",
    f"{_CONTAINER}.lifecycle": "nothing runs besides the container",
}
PASSED_OVER = {
    "status": "it is what Kubernetes says of it",
    "metadata.annotations": "jobs have labels only",
    "metadata.uid": "jobs get ids of their own",
    "metadata.resourceVersion": "jobs get versions of their own",
    "metadata.generation": "jobs get versions of their own",
    "metadata.creationTimestamp": "the job is created now",
    "metadata.selfLink": "it is Kubernetes' own",
    "metadata.managedFields": "it is Kubernetes' own",
    "metadata.ownerReferences": "jobs belong to teams",
    "metadata.finalizers": "it is Kubernetes' own",
    "spec.jobTemplate.metadata": "runs have no labels of their own",
    f"{_JOB}.ttlSecondsAfterFinished": "keep_days and keep_runs say how long runs stay",
    f"{_JOB}.podReplacementPolicy": "a retry begins when the attempt before has ended",
    f"{_JOB}.selector": "it is Kubernetes' own",
    f"{_JOB}.manualSelector": "it is Kubernetes' own",
    f"{_JOB}.managedBy": "it is Kubernetes' own",
    f"{_JOB}.template.metadata": "runs have no labels of their own",
    f"{_POD}.restartPolicy": "a failed attempt is tried again, on another node if it may",
    f"{_POD}.terminationGracePeriodSeconds": "a container that is told to stop has a second",
    f"{_POD}.automountServiceAccountToken": "there is no Kubernetes account",
    f"{_POD}.tolerations": "nodes have tags only",
    f"{_POD}.topologySpreadConstraints": "runs go to the node that fires them, or to one that has room",
    f"{_POD}.priorityClassName": "priority is a number from 0 to 9",
    f"{_POD}.priority": "priority is a number from 0 to 9",
    f"{_POD}.preemptionPolicy": "a run never ends another team's",
    f"{_POD}.schedulerName": "it is Kubernetes' own",
    f"{_POD}.enableServiceLinks": "there are no services",
    f"{_POD}.shareProcessNamespace": "there is one container",
    f"{_POD}.os": "the image says it",
    f"{_CONTAINER}.name": "the container is named after its run",
    f"{_CONTAINER}.ports": "the engine publishes none",
    f"{_CONTAINER}.livenessProbe": "timeout_s ends what hangs",
    f"{_CONTAINER}.readinessProbe": "nothing is sent to it",
    f"{_CONTAINER}.startupProbe": "timeout_s ends what hangs",
    f"{_CONTAINER}.terminationMessagePath": "its output is the run's log",
    f"{_CONTAINER}.terminationMessagePolicy": "its output is the run's log",
    f"{_CONTAINER}.resources.requests": "nothing is set aside; limits count",
    f"{_CONTAINER}.stdin": "standard input is empty",
    f"{_CONTAINER}.stdinOnce": "standard input is empty",
    f"{_CONTAINER}.tty": "there is no terminal",
}
HARMLESS = {
    f"{_JOB}.parallelism": 1,
    f"{_JOB}.completions": 1,
    f"{_JOB}.completionMode": "NonIndexed",
    f"{_JOB}.suspend": False,
    f"{_JOB}.manualSelector": False,
    f"{_POD}.restartPolicy": ("Never", "OnFailure"),
    f"{_POD}.dnsPolicy": ("ClusterFirst", "Default"),
    f"{_POD}.schedulerName": "default-scheduler",
    f"{_POD}.serviceAccountName": "default",
    f"{_POD}.serviceAccount": "default",
    f"{_POD}.terminationGracePeriodSeconds": 30,
    f"{_CONTAINER}.name": str,
    f"{_CONTAINER}.terminationMessagePath": "/dev/termination-log",
    f"{_CONTAINER}.terminationMessagePolicy": "File",
    "metadata.creationTimestamp": None,
}
"""Values that say nothing besides: what Kubernetes itself fills in, or what holds here anyway."""


def is_harmless(path: str, value: object) -> bool:
    """Whether this value of a field that is not carried over makes no difference."""
    if value in ({}, [], ""):
        return True
    if path not in HARMLESS:
        return False
    known = HARMLESS[path]
    if known is str:
        return True
    return value in known if isinstance(known, tuple) else value == known


MIB = 1024 * 1024
QUANTITY_MAX = Decimal(2**63)
"""As Kubernetes has it, too."""
_QUANTITY = re.compile(r"(?P<number>[+-]?(?:\d+(?:\.\d*)?|\.\d+)(?:[eE][+-]?\d+)?)(?P<suffix>[numkKMGTPE]i?|)\Z")
_SCALES = {
    "": Decimal(1),
    "n": Decimal("1e-9"),
    "u": Decimal("1e-6"),
    "m": Decimal("1e-3"),
    "k": Decimal(10**3),
    "M": Decimal(10**6),
    "G": Decimal(10**9),
    "T": Decimal(10**12),
    "P": Decimal(10**15),
    "E": Decimal(10**18),
    **{f"{letter}i": Decimal(1024**power) for power, letter in enumerate("KMGTPE", 1)},
}
_REFERENCE = re.compile(r"\$(\$|\((?P<name>[A-Za-z_.-][A-Za-z0-9_.-]*)\))")


def quantity(value: Any) -> Decimal:
    """'500m' → 0.5, '1Gi' → 1073741824. Raises ValueError."""
    found = None if isinstance(value, bool) else _QUANTITY.fullmatch(str(value))
    if found is None or found["suffix"] not in _SCALES:
        raise ValueError(f"{value!r} is no quantity, such as 500m or 128Mi")
    try:
        amount = Decimal(found["number"]) * _SCALES[found["suffix"]]
    except (InvalidOperation, Overflow):
        amount = QUANTITY_MAX + 1
    if abs(amount) > QUANTITY_MAX:
        raise ValueError(f"{value!r} is more than any machine has")
    return amount


def mebibytes(value: Any) -> int:
    """Never less than what was asked for. Raises ValueError."""
    return ceil(quantity(value) / MIB)


def expanded(text: str, variables: Mapping[str, str]) -> str:
    """`$(NAME)` replaced by what is known of it, `$$` by `$`, and all else as it is."""

    def replacement(found: re.Match[str]) -> str:
        if found[1] == "$":
            return "$"
        return variables.get(found["name"], found[0])

    return _REFERENCE.sub(replacement, text)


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
