"""Create or find the Job of one attempt, and follow it until none of its pods is active.

The Job is polled instead of watched, so that there is no resource version to resume from.
"""

import asyncio
import contextlib
from dataclasses import dataclass, replace

from executor.base.interface import Assignment, Outcome, OutcomeKind, OutputSink, Unavailable
from executor.base.text import one_line
from executor.kubernetes import status
from executor.kubernetes.api import Json, KubernetesApi, NotDelivered, Rejected
from executor.kubernetes.logs import JobLogs
from executor.kubernetes.manifest import ATTEMPT_LABEL, RUN_ANNOTATION, job_manifest

POLL_S_MIN = 0.25
POLL_S_MAX = 2.0
STREAMING_POLL_S_MAX = 15.0
"""The longest interval while a log stream is open, because its end also causes a poll."""
LAST_LOGS_S = 30.0
"""Time for which an attempt that has ended waits for the rest of its logs."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Limits:
    """How long an attempt waits for Kubernetes."""

    start_error_s: float = 300.0
    """A pod that cannot start for this long, other than for lack of capacity or its image, fails the attempt."""
    pull_error_s: float = 86400.0
    """The same for a pod that cannot pull its image. It waits in place: a pod that is deleted may just have started."""
    verdict_s: float = 30.0
    """Time past its timeout for which a Job without a pod is kept, so that Kubernetes can confirm that it had none."""
    unconfirmed_s: float = 3600.0
    """Time past its timeout after which an attempt ends even if Kubernetes cannot confirm that its pods have."""


def job_path(handle: str) -> str:
    """Return the API path of the Job with the handle NAMESPACE/NAME."""
    namespace, _, name = handle.partition("/")
    return f"/apis/batch/v1/namespaces/{namespace}/jobs/{name}"


class JobAttempt:
    """One node's view of an attempt. Everything in it can be rebuilt from the API server by another node."""

    def __init__(self, api: KubernetesApi, assignment: Assignment, output: OutputSink, limits: Limits) -> None:
        assert assignment.remote is not None
        self._api = api
        self._assignment = assignment
        self._remote = assignment.remote
        self._limits = limits
        self._path = job_path(self._remote.handle)
        self._namespace, _, self._name = self._remote.handle.partition("/")
        self._now = asyncio.get_running_loop().time
        self._deadline_s = self._now() + assignment.timeout_s
        self._wakeup = asyncio.Event()
        self._logs = JobLogs(api, output, self._wakeup.set)
        self._may_exist = self._remote.is_takeover
        self._was_seen = False
        self._had_pod = False
        self._verdict: Outcome | None = None
        """The outcome, once this node has decided to delete the Job."""
        self._failure: status.Failure | None = None
        self._obstacle: status.Obstacle | None = None
        self._start_error_since_s: float | None = None
        self._noted: set[str] = set()
        self._version: object = None

    async def run(self) -> Outcome:
        """Return the outcome. Cancelling leaves the Job running."""
        stop = asyncio.create_task(self._remote.stop.wait())
        stop.add_done_callback(lambda _: self._wakeup.set())
        try:
            return await self._follow()
        finally:
            stop.cancel()
            self._logs.close()

    async def delete(self) -> None:
        """Ask Kubernetes to stop the pods, and to remove the Job after them."""
        await self._call_job("DELETE", {"propagationPolicy": "Foreground"})

    async def _follow(self) -> Outcome:
        delay_s = POLL_S_MIN
        while True:
            version, problem = self._version, "its pods have not stopped"
            try:
                if outcome := await self._step():
                    return outcome
            except (Rejected, Unavailable) as error:
                self._obstacle = self._obstacle if self._was_seen else status.Obstacle("Not created", str(error))
                self._note_once("api", problem := str(error))
            if self._now() > self._deadline_s + self._limits.unconfirmed_s:
                detail = f"timed out, and Job {self._name} may still be running: {problem}"
                return Outcome(kind=OutcomeKind.TIMED_OUT, detail=one_line(detail), is_unconfirmed=True)
            longest_s = STREAMING_POLL_S_MAX if self._logs.is_streaming and not self._verdict else POLL_S_MAX
            delay_s = min(delay_s * 1.5, longest_s) if version == self._version else POLL_S_MIN
            await asyncio.sleep(POLL_S_MIN)
            left_s = self._deadline_s - self._now()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout((min(delay_s, left_s) if left_s > -POLL_S_MIN else delay_s) - POLL_S_MIN):
                    await self._wakeup.wait()
                delay_s = POLL_S_MIN
            self._wakeup.clear()

    async def _step(self) -> Outcome | None:
        job = await self._call_job("GET") if self._may_exist else None
        if job is None and not self._was_seen and self._remote.may_create and not self._reason_to_stop():
            return await self._create()
        if job is not None and job["metadata"].get("annotations", {}).get(RUN_ANNOTATION) != self._assignment.run_id:
            return Outcome(kind=OutcomeKind.FAILED, detail=f"Job {self._name} does not belong to this run")
        self._was_seen |= job is not None
        pods = await self._list_pods() if self._may_exist else []
        self._version = [item["metadata"]["resourceVersion"] for item in (job, *pods) if item is not None]
        self._failure = status.last_failure(pods) or self._failure
        self._had_pod |= bool(pods)
        self._logs.update(pods)
        if job is None:
            self._verdict = self._verdict or self._reason_to_stop() or self._missing()
        outcome = self._verdict if job is None else await self._supervise(job, pods)
        # No retry and no later run may start while a pod of this attempt is still running.
        if outcome is None or any(map(status.is_active, pods)):
            return None
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(LAST_LOGS_S):
                while not self._logs.update(pods):  # noqa: ASYNC110  (each call retries failed reads)
                    await asyncio.sleep(POLL_S_MIN)
        return outcome

    async def _create(self) -> Outcome | None:
        could_exist, self._may_exist = self._may_exist, True
        try:
            manifest = job_manifest(self._assignment, self._name)
            await self._api.call("POST", self._path.rpartition("/")[0], manifest, fieldValidation="Strict")
            self._was_seen, self._obstacle = True, None
        except NotDelivered as error:
            if could_exist:
                raise
            return Outcome.failure(f"the Job was not created: {error}", is_unsent=True)
        except Rejected as error:
            # An earlier request, from this node or the previous one, may have created the Job meanwhile.
            if error.reason == "AlreadyExists" or (could_exist and await self._call_job("GET")):
                return None
            if could_exist and not error.is_permanent:
                raise  # That request may still arrive, so only this attempt may try again, under the same name.
            return Outcome.failure(f"Kubernetes rejected the Job: {error}", is_unsent=not error.is_permanent)
        return None

    async def _supervise(self, job: Json, pods: list[Json]) -> Outcome | None:
        """Return the outcome of a finished Job, or delete it if it must stop."""
        if self._verdict is None:
            if outcome := status.job_outcome(job, self._failure, self._obstacle):
                return replace(outcome, is_unsent=self._is_pod_refused() and status.expired_without_pods(job))
            await self._find_obstacle(job, pods)
            self._verdict = self._reason_to_stop() or self._start_failure()
        if self._verdict is not None and "deletionTimestamp" not in job["metadata"]:
            await self.delete()
        return None

    def _reason_to_stop(self) -> Outcome | None:
        if self._remote.stop.is_set():
            return Outcome(kind=OutcomeKind.CANCELLED, detail="stopped on request")
        if self._now() < self._deadline_s + (self._limits.verdict_s if self._is_pod_refused() else 0):
            return None
        detail = status.with_cause("the Job did not finish within the timeout", self._failure, self._obstacle)
        return Outcome(kind=OutcomeKind.TIMED_OUT, detail=detail, is_unsent=not self._may_exist)

    def _is_pod_refused(self) -> bool:
        return not self._had_pod and self._obstacle is not None and self._obstacle.awaits_admission

    def _start_failure(self) -> Outcome | None:
        obstacle, since_s = self._obstacle, self._start_error_since_s
        if obstacle is None or since_s is None:
            return None
        limit_s = self._limits.pull_error_s if obstacle.awaits_image else self._limits.start_error_s
        if not obstacle.is_permanent and self._now() - since_s < limit_s:
            return None
        return Outcome.failure(f"the pod cannot start: {obstacle}")

    def _missing(self) -> Outcome:
        if self._was_seen:
            return Outcome(kind=OutcomeKind.FAILED, detail=f"Job {self._name} was deleted before it finished")
        return Outcome(kind=OutcomeKind.LOST)

    async def _find_obstacle(self, job: Json, pods: list[Json]) -> None:
        active = [pod for pod in pods if status.is_active(pod) and "deletionTimestamp" not in pod["metadata"]]
        obstacle = next(filter(None, map(status.pod_obstacle, active)), None)
        subject = next(filter(status.has_no_sandbox, active), None) if active else job
        if obstacle is None and subject is not None:
            selector = f"involvedObject.uid={subject['metadata']['uid']}"
            obstacle = status.event_obstacle(await self._list("events", status.Event, fieldSelector=selector))
        if obstacle and self._obstacle and obstacle.awaits_image != self._obstacle.awaits_image:
            self._start_error_since_s = None  # The two kinds of error have their own limits.
        if obstacle is not None or active:  # Kubernetes removes the pod at its deadline, and the cause must stay known.
            self._obstacle = obstacle
        if obstacle is not None:
            self._note_once(obstacle.reason, f"waiting for the pod: {obstacle}")
        # Between the pods of a Job, an old warning says nothing about the next one.
        if obstacle is None or obstacle.awaits_capacity or (pods and not active):
            self._start_error_since_s = None
        elif self._start_error_since_s is None:
            self._start_error_since_s = self._now()

    def _note_once(self, topic: str, message: str) -> None:
        if topic not in self._noted:
            self._noted.add(topic)
            self._logs.note(message)

    async def _call_job(self, method: str, body: Json | None = None) -> Json | None:
        """Send a request for the Job. Return the response, or None if the Job does not exist."""
        try:
            return await self._api.call(method, self._path, body)
        except Rejected as error:
            if error.status != 404:
                raise
            return None

    async def _list_pods(self) -> list[Json]:
        pods = await self._list("pods", status.Pod, labelSelector=f"{ATTEMPT_LABEL}={self._name}")
        return sorted(pods, key=lambda pod: pod["metadata"]["creationTimestamp"])

    async def _list(self, resource: str, item_type: type, **selector: str) -> list[Json]:
        """List pods or events. Without permission, the attempt still has a result, but no logs or reasons."""
        try:
            return await self._api.list_all(f"/api/v1/namespaces/{self._namespace}/{resource}", item_type, **selector)
        except Rejected as error:
            self._note_once(resource, str(error))
            return []
