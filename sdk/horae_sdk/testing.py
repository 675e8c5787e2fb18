"""The pytest fixture `horae`, which records what an application schedules and runs its tasks without a cluster."""

import asyncio
import inspect
import json
import traceback
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any
from urllib.parse import unquote

import httpx
import pytest

from horae_sdk._sync.client import Client
from horae_sdk.tasks.context import CURRENT_RUN, Run
from horae_sdk.tasks.jobs import Jobs
from horae_sdk.tasks.status import NOT_STORED
from horae_sdk.tasks.task import Key, Scheduled, Task
from horae_sdk.tasks.times import seconds_of

DEFAULT_RETRIES = 3


@pytest.fixture
def horae(monkeypatch: pytest.MonkeyPatch) -> FakeCluster:
    """Replace the cluster of every `Tasks` object for one test."""
    cluster = FakeCluster()
    monkeypatch.setattr(Jobs, "test_client", cluster.client)
    return cluster


class FakeCluster:
    """Jobs in memory. Nothing runs until the test asks for it, and cron expressions and options are not validated."""

    def __init__(self) -> None:
        self.jobs: dict[str, dict[str, Any]] = {}
        """The stored jobs by name, with the fields that the application has set."""
        self._runs: dict[str, dict[str, Any]] = {}
        """The job and the run of each one-off that has started, by name."""
        self._times_run: set[tuple[str, str]] = set()
        self.client = Client("http://horae.invalid", token="", transport=httpx.MockTransport(self._respond))

    def scheduled(self, task: Task[..., Any]) -> list[Scheduled]:
        """Return the task's one-offs that have not run, earliest first."""
        prefix = task.jobs.name(task.name, "")
        found = [
            Scheduled(
                key=name.removeprefix(prefix),
                at=datetime.fromisoformat(job["run_at"]),
                arguments=task.parameters.decode(job["args"]),
            )
            for name, job in self.jobs.items()
            if name.startswith(prefix) and name not in self._runs
        ]
        return sorted(found, key=lambda scheduled: scheduled.at)

    def run(self, task: Task[..., Any], key: Key | None = None, *, attempt: int = 1) -> Any:
        """Run the one-off with this key now, or without a key one tick of a schedule. Raises LookupError.

        Return the function's result, or raise its exception. A one-off that fails is `dead`, and can be run again.
        """
        with self._running(task, key, attempt) as (call, succeed):
            return succeed(asyncio.run(result) if inspect.iscoroutine(result := call()) else result)

    async def arun(self, task: Task[..., Any], key: Key | None = None, *, attempt: int = 1) -> Any:
        """Run a task as `run` does, from an async test."""
        with self._running(task, key, attempt) as (call, succeed):
            return succeed(await result if inspect.iscoroutine(result := call()) else result)

    @contextmanager
    def _running(self, task: Task[..., Any], key: Key | None, attempt: int) -> Iterator[tuple[Any, Any]]:
        name = task.jobs.name(task.name, str(key))
        job = None
        due_at = datetime.now(UTC)
        stored = task.jobs.schedules.get(task.name, {}).get("args", {})
        if key is not None:
            if (job := self.jobs.get(name)) is None:
                keys = [scheduled.key for scheduled in self.scheduled(task)]
                raise LookupError(f"{task.name} is not scheduled with the key {key!r}. Its keys are {keys}.")
            due_at, stored = datetime.fromisoformat(job["run_at"]), job["args"]
        run_id = (uuid.uuid4() if job is None else uuid.uuid5(uuid.UUID(job["job_id"]), job["run_at"])).hex
        max_retries = (job or task.options).get("max_retries")
        current = Run(
            run_id=run_id,
            attempt=attempt,
            due_at=due_at,
            fence_token=attempt,
            task=task.name,
            key=None if key is None else str(key),
            retries=attempt - 1,
            max_retries=DEFAULT_RETRIES if max_retries is None else max_retries,
        )
        previous = CURRENT_RUN.set(current)
        run: dict[str, Any] = {"run_id": run_id, "state": "running", "attempt": attempt, "attempts": []}
        run["started_at"] = datetime.now(UTC).isoformat()
        if job is not None:
            self._runs[name] = {"job": job, "run": run}
            self._times_run.add((name, job["run_at"]))

        def succeed(value: object) -> object:
            run.update(state="succeeded", attempts=[{"attempt": attempt}])
            try:
                run["result"] = task.parameters.encode_result(value)
            except TypeError as error:
                run["attempts"][0]["detail"] = f"{NOT_STORED} {error}"
            return value

        try:
            yield partial(task.function, **task.parameters.decode(stored)), succeed
        except Exception as error:
            detail = traceback.format_exception_only(error)[0].strip()
            run.update(state="dead", attempts=[{"attempt": attempt, "detail": detail}])
            raise
        finally:
            run["finished_at"] = datetime.now(UTC).isoformat()
            CURRENT_RUN.reset(previous)
        if job is not None and self.jobs.get(name) is job and job["after_completion"] == "delete":
            del self.jobs[name]  # The function has not scheduled the key again.

    def _respond(self, request: httpx.Request) -> httpx.Response:
        """Answer the requests that `horae_sdk.tasks` sends."""
        resource, _, segment = request.url.raw_path.decode().partition("?")[0].removeprefix("/v1/").partition("/")
        if resource == "jobs:validate":
            return httpx.Response(200, json={})
        if resource == "jobs:batch":
            jobs = list(map(json.loads, request.content.splitlines()))
            return httpx.Response(200, content=b"\n".join(self._put(job["name"], job).content for job in jobs))
        if resource == "jobs" and request.method == "POST":
            job = json.loads(request.content)
            return self._put(job["name"], job)
        if resource == "runs":
            return httpx.Response(200)  # pytest captures the output.
        if resource == "applications":
            application, *rest = unquote(segment).split("/")
            if not rest:
                return self._register(application, json.loads(request.content))
            return self._status(f"{application}.{rest[1].replace('.', ':')}.{request.url.params['key']}")
        name = next((name for name, job in self.jobs.items() if job["job_id"] == segment), unquote(segment))
        if request.method == "PUT":
            return self._put(name, json.loads(request.content))
        if name not in self.jobs:
            return _problem(404, f"There is no job {name}.")
        if request.method == "PATCH":
            return self._put(name, self.jobs[name] | json.loads(request.content))
        if request.method == "DELETE":
            return httpx.Response(200, json=self.jobs.pop(name) | {"dropped_runs": int(not self._runs.pop(name, None))})
        return httpx.Response(200, json=self.jobs[name])

    def _status(self, name: str) -> httpx.Response:
        if name not in self._runs and name not in self.jobs:
            return _problem(404, f"There is no job {name}.")
        return httpx.Response(200, json=self._runs.get(name) or {"job": self.jobs[name], "run": None})

    def _register(self, application: str, release: dict[str, Any]) -> httpx.Response:
        schedules = {job["name"]: job for job in release["schedules"]}
        for name in self.jobs.keys() - schedules.keys() if release["force"] else ():
            if self.jobs[name].get("schedule") and self.jobs[name]["target"].get("application") == application:
                del self.jobs[name]
        for name, job in schedules.items():
            self._put(name, job)
        return httpx.Response(200, json={"is_current": True, "saved": [], "deleted": [], "warnings": []})

    def _put(self, name: str, job: dict[str, Any]) -> httpx.Response:
        if (delay := job.pop("run_in", None)) is not None:
            if (delay_s := seconds_of(delay)) is None:
                return _invalid("run_in", "must be a duration such as 90s, 1h30m or 3d")
            job["run_at"] = (datetime.now(UTC) + timedelta(seconds=delay_s)).isoformat()
        if job.get("run_at") is not None:
            job["run_at"] = datetime.fromisoformat(job["run_at"]).astimezone(UTC).isoformat(timespec="milliseconds")
        if delay is None and (name, job.get("run_at")) in self._times_run:
            if name not in self._runs:
                self.jobs.pop(name, None)
            return httpx.Response(200, json=job)
        before = self.jobs.get(name, {"job_id": uuid.uuid4().hex, "version": 0})
        job = {"run_at": None, "args": None, "labels": {}, **job, "job_id": before["job_id"]}
        if job | {"version": before["version"]} != before:
            self.jobs[name] = job | {"version": before["version"] + 1}
        is_running = name in self._runs and self._runs.pop(name)["run"]["state"] == "running"
        return httpx.Response(200, json=self.jobs[name] | {"already_started": is_running})


def _invalid(path: str, message: str) -> httpx.Response:
    return _problem(422, "The job is not valid.", errors=[{"path": path, "message": message}])


def _problem(status: int, detail: str, **fields: object) -> httpx.Response:
    return httpx.Response(
        status, json={"detail": detail, **fields}, headers={"Content-Type": "application/problem+json"}
    )
