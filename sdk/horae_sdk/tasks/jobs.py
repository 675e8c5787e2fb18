"""The jobs and the secret that represent an application in the cluster.

A schedule is the job APPLICATION.TASK, and a one-off is APPLICATION.TASK.KEY. The first two parts contain no dot, so
applications, tasks and keys cannot collide. The job's `args` name the task and hold its arguments: they are the signed
body of the request, and Horae never expands references in them.
"""

from __future__ import annotations

import base64
import logging
import uuid
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import Any, ClassVar, cast

from horae_sdk._sync.client import Client
from horae_sdk.errors import BadArgument, Conflict, Invalid, NotFound
from horae_sdk.models import JobRequest, JobResponse, SecretResponse, TaskOptions

HEARTBEAT_S = 30.0
"""The time after which Horae gives up on a silent process. It covers several elections."""
TIMEOUT_S = 3600.0
SCHEDULE_LABEL = "horae/schedule-of"
OPTIONS = frozenset(TaskOptions.__annotations__)

log = logging.getLogger("horae_sdk.tasks")


@contextmanager
def _naming(name: str) -> Iterator[None]:
    """Put a job's name in a validation error, because the traceback of a sync does not show the declaration."""
    try:
        yield
    except Invalid as error:
        raise Invalid({**error.problem, "detail": f"{name}: {error.detail}"}) from None


class Jobs:
    """Builds and stores the jobs of one application."""

    test_client: ClassVar[Client | None] = None
    """Replaces the client of every application while the pytest fixture is in use."""

    def __init__(
        self, application: str, *, url: str, team: str | None, client: Client, keys: Callable[[], Sequence[bytes]]
    ) -> None:
        self.application = application
        self.team = team
        self.schedules: dict[str, str | list[str]] = {}
        """The declared schedules by task."""
        self._url = url
        self._client = client
        self._secret_name = f"{application}.signing-key"
        self._keys = keys
        self._has_key = False

    @property
    def client(self) -> Client:
        return self.test_client or self._client

    def name(self, *parts: str) -> str:
        return ".".join((self.application, *parts))

    def spec(self, task: str, key: str | None, arguments: Mapping[str, Any], fields: Mapping[str, Any]) -> JobRequest:
        """Return the job of a one-off, or of a schedule if `key` is None."""
        labels = {"app": self.application, "task": task, **fields.get("labels", {})}
        spec = {
            "timeout_s": TIMEOUT_S,
            **({} if key is None else {"after_completion": "delete"}),
            **fields,
            **({} if self.team is None else {"team": self.team}),
            "name": self.name(task) if key is None else self.name(task, key),
            "labels": labels | ({SCHEDULE_LABEL: self.application} if key is None else {}),
            "args": {"task": task, "arguments": arguments},
            "target": {
                "type": "http",
                "url": self._url,
                "signing_secret": f"${{secret:{self._secret_name}}}",
                "heartbeat_s": HEARTBEAT_S,
                "success_codes": "202",  # A login page or a catch-all route must not count as completed work.
            },
        }
        return cast(JobRequest, spec)

    def find(self, name: str) -> JobResponse | None:
        try:
            return self.client.get_job(name, self.team)
        except NotFound:
            return None

    def put_one_off(self, spec: JobRequest) -> None:
        """Store a job, and the key if no sync has stored it yet. Without one, the job would fail once it is due."""
        if not self._has_key:
            self._warn_of_missing_schedules()
            try:
                self.client.secret(self._secret_name, team=self.team)
            except NotFound:
                with suppress(Conflict):
                    self._put_key(version=0)
            self._has_key = True
        self._put(spec)

    def _warn_of_missing_schedules(self) -> None:
        """One-offs work without a sync, so nothing else would show that it was forgotten."""
        if self.schedules and self.test_client is None:
            stored = self._stored_schedules(self.team)
            if missing := [task for task in self.schedules if self.name(task) not in stored]:
                log.warning("The cron tasks %s will not run until you call Tasks.sync()", ", ".join(missing))

    def _stored_schedules(self, team: str | None) -> dict[str, JobResponse]:
        labelled = self.client.all_jobs(team=team, label=f"{SCHEDULE_LABEL}={self.application}")
        return {job["name"]: job for job in labelled if self._is_own_schedule(job)}

    def check_options(self, task: str, options: Mapping[str, Any]) -> None:
        """Raise Invalid if the cluster would reject every one-off of the task."""
        with _naming(self.name(task)), suppress(Conflict):  # A team at its job limit can still deploy.
            self.client.validate_job(self.spec(task, uuid.uuid4().hex, {}, {**options, "run_in": 0}))

    def _put(self, spec: JobRequest) -> JobResponse:
        with _naming(spec["name"]):
            return self.client.put_job(spec)

    def _put_key(self, version: int | None = None) -> SecretResponse:
        value = f"whsec_{base64.b64encode(self._keys()[0]).decode()}"
        return self.client.put_secret(self._secret_name, value, team=self.team, version=version)

    def sync(self, schedules: Sequence[JobRequest]) -> None:
        """Store the key and the schedules, then delete the application's other schedules."""
        stored = self._stored_schedules(self._put_key()["team"])
        for spec in schedules:
            name = spec["name"]
            before = stored.pop(name, None) or self.find(name)
            if before is not None and not self._is_own_schedule(before):
                raise BadArgument(f"The job {name} was not created by this application. Rename the job or the task.")
            if (before and before["version"]) != self._put(spec)["version"]:
                log.info("Saved the schedule %s", name)
        for name, job in stored.items():
            with suppress(NotFound, Conflict):  # Another replica was faster.
                dropped = self.client.delete_job_by_id(job["job_id"], version=job["version"]).get("dropped_runs", 0)
                message = "Deleted the schedule %s, which the application no longer declares; due runs dropped: %d"
                log.warning(message, name, dropped)

    def _is_own_schedule(self, job: JobResponse) -> bool:
        """Check the name too, because a copy that someone made of a schedule has its labels."""
        task = job["args"].get("task") if isinstance(job["args"], dict) else None
        return job["labels"].get(SCHEDULE_LABEL) == self.application and job["name"] == self.name(str(task))
