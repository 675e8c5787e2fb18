"""Conversion of Kubernetes CronJobs to jobs. Every field is either converted or reported."""

from __future__ import annotations

import re
from collections.abc import Mapping
from decimal import Decimal, InvalidOperation, Overflow
from math import ceil
from typing import Any

from horae.cli.imports.entry import Imported
from horae.cli.support.manifests import Document
from statemachine.model.job_spec import TIMEOUT_S_MAX

_JOB = "spec.jobTemplate.spec"
_POD = f"{_JOB}.template.spec"
_CONTAINER = f"{_POD}.containers[0]"

UNSUPPORTED = {
    f"{_JOB}.parallelism": "a Horae run has only one container",
    f"{_JOB}.completions": "a Horae run ends as soon as its container succeeds once",
    f"{_JOB}.completionMode": "indexed jobs are not supported",
    f"{_JOB}.backoffLimitPerIndex": "indexed jobs are not supported",
    f"{_JOB}.maxFailedIndexes": "indexed jobs are not supported",
    f"{_JOB}.podFailurePolicy": "every nonzero exit code is a failure",
    f"{_JOB}.successPolicy": "only exit code 0 is a success",
    f"{_JOB}.suspend": "suspend the CronJob instead",
    f"{_POD}.initContainers": "a Horae run has only one container; move the setup into its command",
    f"{_POD}.volumes": "volumes are not supported; download the data or add it to the image",
    f"{_POD}.securityContext": "the container runs with the image's user and Docker's default security settings",
    f"{_POD}.serviceAccountName": "service accounts are not supported; pass credentials in env",
    f"{_POD}.serviceAccount": "service accounts are not supported; pass credentials in env",
    f"{_POD}.hostPID": "the container has its own PID namespace",
    f"{_POD}.hostIPC": "the container has its own IPC namespace",
    f"{_POD}.hostAliases": "Docker's DNS settings apply",
    f"{_POD}.dnsPolicy": "Docker's DNS settings apply",
    f"{_POD}.dnsConfig": "Docker's DNS settings apply",
    f"{_POD}.runtimeClassName": "Docker's default runtime is used",
    f"{_POD}.nodeName": "tag the node with `horae serve --tag` and select it with the job's run_on",
    f"{_POD}.affinity": "tag nodes with `horae serve --tag` and select them with the job's run_on",
    f"{_POD}.imagePullSecrets": "images are pulled without credentials; preload the image and use pull: never",
    f"{_CONTAINER}.envFrom": "list the variables in env",
    f"{_CONTAINER}.volumeMounts": "volumes are not supported; download the data or add it to the image",
    f"{_CONTAINER}.volumeDevices": "volumes are not supported",
    f"{_CONTAINER}.securityContext": "the container runs with the image's user and Docker's default security settings",
    f"{_CONTAINER}.workingDir": "the image's working directory is used; add cd to the command",
    f"{_CONTAINER}.lifecycle": "lifecycle hooks are not supported",
}
"""Unsupported fields that affect what a run does, with the reason. They fail the import unless --lossy is set."""
_INTERNAL = "specific to Kubernetes"
IGNORED = {
    "status": _INTERNAL,
    "metadata.annotations": "Horae jobs have labels but no annotations",
    "metadata.uid": "jobs get their own IDs",
    "metadata.resourceVersion": "jobs get their own versions",
    "metadata.generation": "jobs get their own versions",
    "metadata.creationTimestamp": "jobs get their own creation time",
    "metadata.selfLink": _INTERNAL,
    "metadata.managedFields": _INTERNAL,
    "metadata.ownerReferences": "jobs are owned by teams",
    "metadata.finalizers": _INTERNAL,
    "spec.jobTemplate.metadata": "runs have no labels",
    f"{_JOB}.ttlSecondsAfterFinished": "keep_days and keep_runs control run retention",
    f"{_JOB}.podReplacementPolicy": "a retry starts after the previous attempt has ended",
    f"{_JOB}.selector": _INTERNAL,
    f"{_JOB}.manualSelector": _INTERNAL,
    f"{_JOB}.managedBy": _INTERNAL,
    f"{_JOB}.template.metadata": "runs have no labels",
    f"{_POD}.restartPolicy": "failed attempts are retried, on another node if possible",
    f"{_POD}.automountServiceAccountToken": "service accounts are not supported",
    f"{_POD}.tolerations": "nodes have tags but no taints",
    f"{_POD}.topologySpreadConstraints": "a run goes to the node that scheduled it, or to one with free capacity",
    f"{_POD}.priorityClassName": "set the job's priority (0 to 9) instead",
    f"{_POD}.priority": "set the job's priority (0 to 9) instead",
    f"{_POD}.preemptionPolicy": "Horae never stops one team's run to start another team's",
    f"{_POD}.schedulerName": _INTERNAL,
    f"{_POD}.enableServiceLinks": _INTERNAL,
    f"{_POD}.shareProcessNamespace": "a Horae run has only one container",
    f"{_POD}.os": "the image determines the OS",
    f"{_CONTAINER}.name": "the container is named after its run",
    f"{_CONTAINER}.ports": "ports are not published",
    f"{_CONTAINER}.livenessProbe": "timeout_s stops hung attempts",
    f"{_CONTAINER}.readinessProbe": "no traffic is routed to the container",
    f"{_CONTAINER}.startupProbe": "timeout_s stops hung attempts",
    f"{_CONTAINER}.terminationMessagePath": "output goes to the run log",
    f"{_CONTAINER}.terminationMessagePolicy": "output goes to the run log",
    f"{_CONTAINER}.resources.requests": "resources are not reserved; only limits apply",
    f"{_CONTAINER}.stdin": "standard input is empty",
    f"{_CONTAINER}.stdinOnce": "standard input is empty",
    f"{_CONTAINER}.tty": "no terminal is allocated",
}
"""Fields that only affect how Kubernetes manages the job. They are dropped with a note."""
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
    f"{_CONTAINER}.name": str,
    f"{_CONTAINER}.terminationMessagePath": "/dev/termination-log",
    f"{_CONTAINER}.terminationMessagePolicy": "File",
    "metadata.creationTimestamp": None,
}
"""Values that are dropped silently: Kubernetes defaults, and values that match Horae's behaviour."""


def is_harmless(path: str, value: object) -> bool:
    """Return True if dropping this field value changes nothing."""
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
"""The same limit as in Kubernetes."""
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
    """Parse a Kubernetes quantity: '500m' is 0.5, '1Gi' is 1073741824. Raises ValueError."""
    found = None if isinstance(value, bool) else _QUANTITY.fullmatch(str(value))
    if found is None or found["suffix"] not in _SCALES:
        raise ValueError(f"{value!r} is not a valid quantity, such as 500m or 128Mi")
    try:
        amount = Decimal(found["number"]) * _SCALES[found["suffix"]]
    except (InvalidOperation, Overflow):
        amount = QUANTITY_MAX + 1
    if abs(amount) > QUANTITY_MAX:
        raise ValueError(f"{value!r} is too large")
    return amount


def mebibytes(value: Any) -> int:
    """Convert a quantity to MiB, rounding up. Raises ValueError."""
    return ceil(quantity(value) / MIB)


def expand_variables(text: str, variables: Mapping[str, str]) -> str:
    """Expand `$(NAME)` and `$$` as Kubernetes does, leaving unknown variables unchanged."""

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
"""Kubernetes doubles its backoff from 10 seconds up to six minutes."""
HISTORY_DEFAULTS = (3, 1)

Json = Mapping[str, Any]


class _Reader:
    """Conversion state for one CronJob. `take` consumes fields, and `finish` reports the remaining ones."""

    def __init__(self, imported: Imported, *, is_lossy: bool) -> None:
        self.imported = imported
        self._is_lossy = is_lossy

    def reject(self, path: str, message: str) -> None:
        self.imported.errors.append(f"{path}: {message}")

    def note(self, path: str, message: str) -> None:
        self.imported.notes.append(f"{path}: {message}")

    def unsupported(self, path: str, message: str) -> None:
        """Report an unsupported field: as a note with --lossy, otherwise as an error."""
        if self._is_lossy:
            self.note(path, f"dropped: {message}")
        else:
            self.reject(path, f"unsupported ({message}); use --lossy to import the job without it")

    def mapping(self, value: Any, path: str) -> dict[str, Any]:
        if value is None or isinstance(value, dict):
            return dict(value or {})
        self.reject(path, "must be an object")
        return {}

    def take(self, members: dict[str, Any], name: str, path: str, kind: type | tuple[type, ...]) -> Any:
        """Remove and return a field, or None if it is absent. A value of the wrong type is rejected."""
        value = members.pop(name, None)
        if value is None or (isinstance(value, kind) and not (isinstance(value, bool) and kind is int)):
            return value
        self.reject(f"{path}.{name}", f"value {value!r} has the wrong type")
        return None

    def finish(self, members: Json, path: str) -> None:
        """Report the fields that were not consumed."""
        for name, value in members.items():
            full = f"{path}.{name}" if path else name
            if value is None or is_harmless(full, value):
                continue
            if full in UNSUPPORTED:
                self.unsupported(full, UNSUPPORTED[full])
            elif full in IGNORED:
                self.note(full, f"ignored: {IGNORED[full]}")
            else:
                self.reject(full, "unknown field")


def convert_cronjob(document: Document, *, tz: str | None, team: str | None, is_lossy: bool) -> Imported | None:
    """Convert a document to a job, or return None if it is not a CronJob."""
    body = document.body
    if not isinstance(body, dict) or body.get("kind") != "CronJob":
        return None
    members = dict(body)
    name = members.get("metadata", {}).get("name") if isinstance(members.get("metadata"), dict) else None
    imported = Imported(
        file=document.file,
        line=document.lines.get("", 1),
        text=f"CronJob {name or '?'}",
        source="kubernetes",
        key=str(name),
    )
    reader = _Reader(imported, is_lossy=is_lossy)
    del members["kind"]
    if members.pop("apiVersion", None) not in VERSIONS:
        reader.reject("apiVersion", f"must be {' or '.join(VERSIONS)}")
    job: dict[str, Any] = _metadata(reader, reader.mapping(members.pop("metadata", None), "metadata"), team)
    job |= _spec(reader, reader.mapping(members.pop("spec", None), "spec"), tz)
    reader.finish(members, "")
    imported.body = job
    return imported


def _metadata(reader: _Reader, members: dict[str, Any], team: str | None) -> dict[str, Any]:
    name = reader.take(members, "name", "metadata", str)
    if name is None:
        reader.reject("metadata.name", "is required")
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
        reader.reject("spec.schedule", "is required")
    job["tz"] = reader.take(members, "timeZone", "spec", str) or tz
    if job["tz"] is None:
        job["tz"] = "UTC"
        reader.note("spec.timeZone", "not set; assuming UTC (override with --tz)")
    concurrency = reader.take(members, "concurrencyPolicy", "spec", str) or "Allow"
    if concurrency in CONCURRENCY:
        job["overlap_policy"] = CONCURRENCY[concurrency]
    else:
        reader.reject("spec.concurrencyPolicy", f"must be one of {', '.join(CONCURRENCY)}")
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
    """Convert startingDeadlineSeconds to job fields. As in Kubernetes, the latest missed tick runs if within it."""
    job: dict[str, Any] = {"misfire_policy": "run_once"}
    return job if seconds is None else job | {"misfire_window_s": float(seconds), "start_deadline_s": float(seconds)}


def _history(reader: _Reader, members: dict[str, Any]) -> dict[str, Any]:
    names = ("successfulJobsHistoryLimit", "failedJobsHistoryLimit")
    limits = [reader.take(members, name, "spec", int) for name in names]
    if limits == [None, None]:
        return {}
    kept = sum(default if limit is None else limit for limit, default in zip(limits, HISTORY_DEFAULTS, strict=True))
    reader.note("spec.successfulJobsHistoryLimit, failedJobsHistoryLimit", f"combined into keep_runs {max(kept, 1)}")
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
        reader.note(f"{path}.activeDeadlineSeconds", "not set; using the maximum timeout_s of 366 days")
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
        reader.note(f"{path}.nodeSelector", f"converted to run_on; start the matching nodes with {shown}")
    containers = reader.take(members, "containers", path, list) or []
    if len(containers) != 1:
        reader.reject(f"{path}.containers", f"has {len(containers)} containers; exactly one is supported")
        containers = containers[:1]
    target: dict[str, Any] = {"type": "container"}
    for container in containers:
        target |= _container(reader, reader.mapping(container, f"{path}.containers[0]"))
    if (grace_s := reader.take(members, "terminationGracePeriodSeconds", path, int)) is not None:
        job["kill_grace_s"] = float(grace_s)
    if reader.take(members, "hostNetwork", path, bool):
        target["network"] = "host"
        reader.note(f"{path}.hostNetwork", "converted to network: host; nodes need --allow-host-network")
    reader.finish(members, path)
    return job | {"target": target}


def _container(reader: _Reader, members: dict[str, Any]) -> dict[str, Any]:
    path = "spec.jobTemplate.spec.template.spec.containers[0]"
    image = reader.take(members, "image", path, str)
    if image is None:
        reader.reject(f"{path}.image", "is required")
    target: dict[str, Any] = {"image": image or "?", "pull": _pull(reader, members, image or "", path)}
    variables = _variables(reader, reader.take(members, "env", path, list) or [], f"{path}.env")
    for name, ours in (("command", "entrypoint"), ("args", "command")):
        words = reader.take(members, name, path, list)
        if words:
            target[ours] = [expand_variables(str(word), variables) for word in words]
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
        reader.reject(f"{path}.imagePullPolicy", f"must be one of {', '.join(PULLS)}")
    return PULLS.get(policy, "missing")


def _variables(reader: _Reader, entries: list[Any], path: str) -> dict[str, str]:
    variables: dict[str, str] = {}
    for number, entry in enumerate(entries):
        members = reader.mapping(entry, f"{path}[{number}]")
        name = reader.take(members, "name", f"{path}[{number}]", str)
        value = reader.take(members, "value", f"{path}[{number}]", str)
        source = reader.mapping(members.pop("valueFrom", None), f"{path}[{number}].valueFrom")
        if name is None:
            reader.reject(f"{path}[{number}].name", "is required")
        elif source:
            kinds = ", ".join(map(str, source))
            reader.unsupported(
                f"{path}.{name}",
                f"the value comes from a {kinds}; use a literal or ${{secret:NAME}}, see `horae secret set`",
            )
        else:
            variables[name] = expand_variables(value or "", variables)
        reader.finish(members, f"{path}[{number}]")
    return variables


def _limits(reader: _Reader, limits: dict[str, Any], path: str) -> dict[str, Any]:
    target: dict[str, Any] = {}
    try:
        if (cpu := limits.pop("cpu", None)) is not None:
            target["cpu"] = float(quantity(cpu))
        if (memory := limits.pop("memory", None)) is not None:
            target["memory_mb"] = mebibytes(memory)
    except ValueError as error:
        reader.reject(f"{path}.resources.limits", str(error))
    for name in limits:
        reader.unsupported(
            f"{path}.resources.limits.{name}",
            "only cpu and memory can be limited; use run_on to select nodes that have this resource",
        )
    return target
