"""Interpret the status of a Job and its pods. Does no I/O."""

from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple, TypedDict

from executor.base.interface import Outcome, OutcomeKind
from executor.base.text import one_line

Json = dict[str, Any]

_STARTING = ("ContainerCreating", "PodInitializing", "CrashLoopBackOff")
"""Reasons for a waiting container that are no error of their own."""
_PERMANENT = ("InvalidImageName", "ErrImageNeverPull")
_PULL_ERRORS = ("ErrImagePull", "ImagePullBackOff", "RegistryUnavailable")
_START_WARNINGS = ("FailedCreate", "FailedMount", "FailedAttachVolume", "FailedCreatePodSandBox")
_PROGRESS = ("Pulling", "Pulled", "Created", "Started")
"""The events of a pod that has its volumes and its network."""
_ADMISSION_DELAYS = (
    "exceeded quota",
    "status unknown for quota",
    "quota evaluation timed out",
    "failed calling webhook",
)


class _Metadata(TypedDict, total=False):
    name: str
    namespace: str
    uid: str
    resourceVersion: str
    creationTimestamp: str
    deletionTimestamp: str


class _Container(TypedDict, total=False):
    name: str
    restartPolicy: str


class _PodSpec(TypedDict, total=False):
    initContainers: list[_Container]


class Pod(TypedDict, total=False):
    """The parts of a pod that Horae reads. The rest repeats the template, which may be large, in every pod."""

    metadata: _Metadata
    spec: _PodSpec
    status: Json


class Event(TypedDict, total=False):
    """The parts of an event that Horae reads."""

    reason: str
    message: str
    lastTimestamp: str | None


class Failure(NamedTuple):
    """The reason why a pod or container failed."""

    detail: str
    exit_code: int | None = None


class Obstacle(NamedTuple):
    """The reason why a pod has not started."""

    reason: str
    message: str

    @property
    def is_permanent(self) -> bool:
        return self.reason in _PERMANENT

    @property
    def awaits_capacity(self) -> bool:
        """Return whether the pod is only waiting for its turn, or for an autoscaler."""
        return self.awaits_admission or self.reason in ("Unschedulable", "SchedulingGated", "FailedScheduling")

    @property
    def awaits_admission(self) -> bool:
        """Return whether a quota or an unavailable webhook keeps the pod from being created."""
        return self.reason == "FailedCreate" and any(text in self.message for text in _ADMISSION_DELAYS)

    @property
    def awaits_image(self) -> bool:
        return self.reason in _PULL_ERRORS

    def __str__(self) -> str:
        return f"{self.reason}: {self.message}"


def container_statuses(pod: Json) -> list[Json]:
    """Return the statuses of a pod's containers, init containers first."""
    status = pod.get("status", {})
    return [*status.get("initContainerStatuses", ()), *status.get("containerStatuses", ())]


def is_active(pod: Json) -> bool:
    """Return whether the pod is running or could still start."""
    return pod.get("status", {}).get("phase") not in ("Succeeded", "Failed")


def job_outcome(job: Json, failure: Failure | None, obstacle: Obstacle | None) -> Outcome | None:
    """Return the outcome of a finished Job, or None. The other arguments are the last that its pods showed."""
    conditions = {
        item["type"]: item for item in job.get("status", {}).get("conditions", ()) if item["status"] == "True"
    }
    if "Complete" in conditions:
        return Outcome(kind=OutcomeKind.SUCCEEDED, status=0)
    if "Failed" not in conditions:
        return None
    reason = conditions["Failed"].get("reason", "Failed")
    if reason == "DeadlineExceeded":
        detail = f"{reason}: the Job was active for more than {job['spec'].get('activeDeadlineSeconds')} s"
        return Outcome(kind=OutcomeKind.TIMED_OUT, detail=with_cause(detail, failure, obstacle))
    if failure is None:
        return Outcome.failure(f"{reason}: {conditions['Failed'].get('message', '')}")
    return Outcome(kind=OutcomeKind.FAILED, status=failure.exit_code, detail=one_line(f"{reason}: {failure.detail}"))


def expired_without_pods(job: Json) -> bool:
    """Return whether a finished Job reached its deadline and certainly never had a pod.

    The controller counts every pod as succeeded or failed, except under a failure policy or after a suspension.
    """
    status = job["status"]
    reasons = {item["type"]: item.get("reason") for item in status["conditions"]}
    has_counted_all = "podFailurePolicy" not in job["spec"] and "Suspended" not in reasons
    had_pods = any(status.get(name) for name in ("active", "terminating", "succeeded", "failed"))
    return reasons.get("Failed") == "DeadlineExceeded" and has_counted_all and not had_pods


def with_cause(detail: str, failure: Failure | None, obstacle: Obstacle | None) -> str:
    """Append the probable cause to the detail of a timeout."""
    if obstacle is not None:
        return one_line(f"{detail}; {obstacle}")
    return one_line(detail if failure is None else f"{detail}; earlier, {failure.detail}")


def last_failure(pods: Sequence[Json]) -> Failure | None:
    """Return the failure of the newest pod that has one. `pods` are oldest first."""
    return next((failure for pod in reversed(pods) for failure in _failures(pod)), None)


def _failures(pod: Json) -> Iterator[Failure]:
    status = pod.get("status", {})
    if status.get("phase") == "Failed" and "reason" in status:  # such as Evicted
        yield Failure(f"pod {status['reason']}: {status.get('message', '')}")
    for condition in status.get("conditions", ()):
        if condition["type"] == "DisruptionTarget" and condition["status"] == "True":
            yield Failure(f"pod {condition.get('reason')}: {condition.get('message', '')}")
    sidecars = {item["name"] for item in pod["spec"].get("initContainers", ()) if item.get("restartPolicy") == "Always"}
    # The exit code of a sidecar, or of a container in a deleted pod, only shows that Kubernetes stopped it.
    states = ("lastState",) if "deletionTimestamp" in pod["metadata"] else ("state", "lastState")
    for container in container_statuses(pod):
        ended = next((found for name in states if (found := container.get(name, {}).get("terminated"))), None)
        if ended is not None and ended["exitCode"] and container["name"] not in sidecars:
            detail = f"container {container['name']} exited with code {ended['exitCode']}"
            if ended.get("reason", "Error") != "Error":
                detail += f" ({ended['reason']})"
            yield Failure(f"{detail}: {ended['message']}" if ended.get("message") else detail, ended["exitCode"])


def pod_obstacle(pod: Json) -> Obstacle | None:
    """Return why a pod cannot start, if its status says so."""
    for condition in pod.get("status", {}).get("conditions", ()):
        if condition["type"] == "PodScheduled" and condition["status"] == "False":
            return Obstacle(condition.get("reason", "Unschedulable"), condition.get("message", ""))
    for container in container_statuses(pod):
        waiting = container.get("state", {}).get("waiting")
        if waiting is not None and waiting.get("reason", _STARTING[0]) not in _STARTING:
            image = f" ({container.get('image')})" if waiting["reason"] in _PULL_ERRORS else ""
            return Obstacle(waiting["reason"], f"container {container['name']}{image}: {waiting.get('message', '')}")
    return None


def has_no_sandbox(pod: Json) -> bool:
    """Return whether the pod may be waiting for its volumes or network. Only its events say so.

    Before Kubernetes 1.36, the condition also stays false while the first image is pulled.
    """
    status = pod.get("status", {})
    conditions = {item["type"]: item["status"] for item in status.get("conditions", ())}
    return status.get("phase") == "Pending" and conditions.get("PodReadyToStartContainers") == "False"


def event_obstacle(events: Sequence[Json]) -> Obstacle | None:
    """Return the newest warning about the creation of a pod, its volumes or its network, unless the pod got past it."""
    known = [event for event in events if event.get("reason") in (*_START_WARNINGS, *_PROGRESS)]
    newest = max(
        known, key=lambda event: (event.get("lastTimestamp") or "", event["reason"] in _PROGRESS), default=None
    )
    if newest is None or newest["reason"] in _PROGRESS:
        return None
    return Obstacle(newest["reason"], newest.get("message", ""))
