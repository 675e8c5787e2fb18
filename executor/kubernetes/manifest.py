"""The name and the manifest of an attempt's Job."""

import copy
import math
import re
import secrets
from typing import Any

from executor.base.environment import attempt_variables
from executor.base.interface import Assignment

ATTEMPT_LABEL = "horae/attempt"
"""Holds the name of the Job, on the Job and its pods."""
JOB_LABEL = "horae/job-id"
RUN_ANNOTATION = "horae/run-id"
TTL_ANNOTATION = "horae/ttl-seconds-after-finished"
"""The template's own TTL, which applies once the result is recorded."""
UNRECORDED_TTL_S = 3 * 24 * 3600
"""Time for which a finished Job waits for Horae to record its result."""
NAME_PREFIX_CHARS_MAX = 40
"""Leaves room for the suffixes of the Job and of an indexed pod's host name."""


def new_job_name(job_name: str) -> str:
    """Return a name for an attempt's Job. It is random, so no other attempt or Horae cluster has the same."""
    prefix = re.sub(r"[^a-z0-9]+", "-", job_name.lower())[:NAME_PREFIX_CHARS_MAX].strip("-") or "horae"
    return f"{prefix}-{secrets.token_hex(6)}"


def job_manifest(assignment: Assignment, name: str) -> dict[str, Any]:
    """Return the template plus labels, the HORAE_* variables, and limits with which Kubernetes cleans up by itself."""
    job = {"apiVersion": "batch/v1", "kind": "Job", **copy.deepcopy(assignment.target["job_template"])}
    spec, pod = job["spec"], job["spec"]["template"]
    annotations = {RUN_ANNOTATION: assignment.run_id}
    labels = {ATTEMPT_LABEL: name, JOB_LABEL: assignment.job_id}
    pod["metadata"] = (pod.get("metadata") or {}) | _metadata(pod, labels, annotations)
    if (ttl_s := spec.get("ttlSecondsAfterFinished")) is not None:
        annotations[TTL_ANNOTATION] = str(ttl_s)
    # Like the CronJob controller, use only the labels and annotations of the template's metadata.
    job["metadata"] = {"name": name} | _metadata(job, labels, annotations)
    spec["ttlSecondsAfterFinished"] = max(ttl_s or 0, UNRECORDED_TTL_S)
    deadline_s, timeout_s = spec.get("activeDeadlineSeconds"), math.ceil(assignment.timeout_s)
    spec["activeDeadlineSeconds"] = timeout_s if deadline_s is None else min(deadline_s, timeout_s)
    has_own_limit = any(spec.get(name) is not None for name in ("backoffLimit", "backoffLimitPerIndex"))
    if assignment.remote is not None and not assignment.remote.may_repeat and not has_own_limit:
        spec["backoffLimit"] = 0  # By default, Kubernetes repeats a failed pod six times.
    # `$$` keeps Kubernetes from expanding the args. These variables go first, so that the others can refer to them.
    variables = [{"name": key, "value": text.replace("$", "$$")} for key, text in attempt_variables(assignment).items()]
    for container in (*(pod["spec"].get("initContainers") or ()), *pod["spec"]["containers"]):
        container["env"] = [*variables, *(container.get("env") or ())]
    return job


def _metadata(owner: dict[str, Any], labels: dict[str, str], annotations: dict[str, str]) -> dict[str, Any]:
    given = owner.get("metadata") or {}
    return {
        "labels": (given.get("labels") or {}) | labels,
        "annotations": (given.get("annotations") or {}) | annotations,
    }
