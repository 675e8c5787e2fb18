"""Play a scenario against a cluster, and record the acknowledged requests in a Model."""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from aiohttp import web

from chaos.fuzz.cluster import MemoryCluster
from chaos.fuzz.model import FINAL, Finding, JobModel, Model, Span
from chaos.fuzz.scenario import REFERENCE, Json, Step
from httpapi.app import build_app
from node.base.clock import unix_ms
from node.service.scheduler import Scheduler
from statemachine.model.job_spec import DEFINITION_FIELDS

SHUTDOWN_MS = 10_000
RECOVERY_MS = 10_000
"""Time after a restart for the node's old session to expire and its buckets to move."""
HISTORY_EVERY_S = 25.0
"""Interval between history reads. Finished runs are kept for at least a minute, so no final state is missed."""
COMMIT_LATENCIES = 16
"""Maximum time to commit a change, in multiples of the log latency. It includes retries after ticker races."""
WARM_UP_S = 4.0
"""Time to wait after an outage. Until a node hears its peers, it timestamps requests with an old, stored time."""
OBSERVE_S = 9.0
DRAIN_S = 30

_JOB_PATH = re.compile(r"/v1/jobs/(\w+)(?::(\w+))?")


class Response(NamedTuple):
    status: int
    body: Any
    """Decoded JSON, or bytes for other content types."""

    @property
    def ok(self) -> bool:
        return self.status < 300


class Api:
    """The HTTP API of one node."""

    def __init__(self, scheduler: Scheduler, node: str) -> None:
        self._runner = web.AppRunner(build_app(scheduler, node=node, requests_per_s=0), access_log=None)

    async def request(self, method: str, path: str, body: Any, headers: Mapping[str, str]) -> Response:
        """Send one request. `body` is encoded as JSON unless it is None or bytes."""
        if self._runner.server is None:
            await self._runner.setup()
        assert self._runner.server is not None
        content = "" if body is None else body.decode() if isinstance(body, bytes) else json.dumps(body)
        fields = {"Host": "localhost", "Content-Type": "application/json", "Content-Length": len(content), **headers}
        # With HTTP/1.0 the response is not chunked and ends when the connection closes.
        lines = [f"{method} {path} HTTP/1.0", *(f"{name}: {value}" for name, value in fields.items()), "", content]
        handler, connection = self._runner.server(), _Connection()
        handler.connection_made(connection)
        handler.data_received("\r\n".join(lines).encode())
        await connection.closed.wait()
        handler.connection_lost(None)
        head, _, payload = connection.received.partition(b"\r\n\r\n")
        return Response(int(head.split()[1]), json.loads(payload) if re.search(rb"[/+]json", head) else payload)


class _Connection(asyncio.Transport):
    def __init__(self) -> None:
        super().__init__({"peername": ("127.0.0.1", 1)})
        self.received = b""
        self.closed = asyncio.Event()

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self.received += data

    def is_closing(self) -> bool:
        return self.closed.is_set()

    def close(self) -> None:
        self.closed.set()


class Failed(Exception):
    """The scenario cannot continue."""

    def __init__(self, check: str, detail: str) -> None:
        self.finding = Finding(check, detail)


class Client:
    """Sends one request at a time, and only while the cluster has a leader, so every outcome is known."""

    def __init__(self, cluster: MemoryCluster, model: Model) -> None:
        self._cluster = cluster
        self._model = model
        self._named: dict[str, JobModel] = {}
        self._apis: dict[tuple[str, int], Api] = {}
        self._history_read_s = 0.0

    def play(self, step: Step) -> None:
        """Wait for the time of the step and perform it. Raises Failed."""
        cluster = self._cluster
        self._wait_until(step.at_s)
        if step.verb == "LATENCY":
            cluster.latency_s = step.body
        elif step.verb in ("KILL", "STOP"):
            down_ms = step.body * 1000 + (SHUTDOWN_MS if step.verb == "STOP" else 0)
            self._model.faults.append(Span(cluster.now_ms, cluster.now_ms + down_ms + RECOVERY_MS))
            for name in step.subject.split(","):
                (cluster.crash if step.verb == "KILL" else cluster.stop)(name, step.body)
        elif (path := self._resolve(step.subject)) is not None:
            self._perform(step.verb, path, step.body)

    def finish(self) -> None:
        """End the scenario: remove quotas and `run_on`, run all jobs briefly, pause them and wait. Raises Failed."""
        cluster, jobs = self._cluster, self._model.jobs.values()
        while self._model.has_fault(cluster.now_ms, cluster.now_ms):
            self._wait_until(cluster.now_s + 1)
        for job in jobs:
            self._perform("DELETE", f"/v1/teams/{job.current['team']}", None)
            self._perform("PATCH", f"/v1/jobs/{job.job_id}", {"run_on": None})
            self._perform("POST", f"/v1/jobs/{job.job_id}:resume", None)
        self._wait_until(cluster.now_s + OBSERVE_S)
        for job in jobs:
            self._perform("POST", f"/v1/jobs/{job.job_id}:pause", None)
        for _ in range(0, DRAIN_S, 10):
            self._wait_until(cluster.now_s + 10)
            self._model.end_ms = cluster.now_ms
            self._read_histories()
            if all(run["state"] in FINAL for job in jobs for run in job.runs.values()):
                break

    def _wait_until(self, at_s: float) -> None:
        cluster = self._cluster
        while cluster.now_s >= self._history_read_s + HISTORY_EVERY_S or at_s > self._history_read_s + HISTORY_EVERY_S:
            cluster.run(max(0, self._history_read_s + HISTORY_EVERY_S - cluster.now_s))
            self._read_histories()
        cluster.run(max(0, at_s - cluster.now_s))

    def _resolve(self, subject: str) -> str | None:
        """Replace a reference such as `{a}` in a path with its ID. Return None if the object does not exist."""
        found = REFERENCE.search(subject)
        if found is None:
            return subject
        job = self._named.get(found[1])
        if job is None:
            return None
        if found[2] is None:
            ids = [job.job_id]
        elif found[2] == "backfill":
            ids = [backfill["backfill_id"] for backfill in job.backfills]
        else:
            kind, _, state = found[2].rpartition("_")
            ids = [run["run_id"] for run in self._history(job, f"&state={state}") if kind in ("", run["kind"])]
        return subject.replace(found[0], ids[-1]) if ids else None

    def _perform(self, verb: str, path: str, body: Json | None) -> None:
        found = _JOB_PATH.fullmatch(path)
        job = self._model.jobs.get(found[1]) if found else None
        headers = {}
        if job is not None:
            self._notice_automatic_changes(job)
            headers["If-Match"] = f'"{job.current.version}"'
        response, when = self._send(verb, path, body, headers)
        if verb == "GET" or not response.ok:
            return
        self._model.writes.append((int(when.first_ms), path, body or {}))
        if found and job is not None:
            self._record(job, found[2] or verb, body or {}, response.body, when)
        elif path.endswith(":cancel") and response.body.get("effective"):
            self._model.cancelled_ms.setdefault(response.body["run_id"], self._cluster.now_ms)
        elif path == "/v1/jobs" and body is not None and response.body["job_id"] not in self._model.jobs:
            job = JobModel(job_id=response.body["job_id"], name=body["name"])
            job.runs_before, job.starts_finished = body.get("runs_used", 0), body.get("finished", False)
            shown, _ = self._send("GET", f"{path}/{job.job_id}")
            if shown.ok:  # A one-off may have run and deleted itself already.
                self._model.jobs[job.job_id] = self._named[job.name] = job
                job.define(_verified(shown.body, body), when)

    def _record(self, job: JobModel, action: str, body: Json, response: Json, when: Span) -> None:
        """Update the model after a successful write to a job."""
        if action in ("PUT", "PATCH"):
            definition = _verified(response, job.current.definition | body if action == "PATCH" else body)
            if definition != job.current.definition:
                job.define(definition, when)
        elif action == "pause" and job.current.paused is None:
            job.pause(when)
        elif action == "resume" and job.current.paused is not None:
            job.resume(when, body.get("from", "now"))
        elif action == "DELETE":
            job.delete(when)
        elif action == "run":
            job.manual_runs.append(response["run_id"])
            job.overrides.append(body)
        elif action == "backfill" and not body.get("dry_run"):
            job.backfills.append(response)
            job.overrides.append(body)
        if response.get("effective"):
            job.fence(self._cluster.now_ms)

    def _notice_automatic_changes(self, job: JobModel) -> None:
        """Record an auto-pause or auto-delete. Raises Failed if the job changed in a way its definition forbids."""
        if job.deleted:
            return
        (status, shown), when = self._send("GET", f"/v1/jobs/{job.job_id}")
        current = job.current
        if status == 404 and current["after_completion"] == "delete":
            job.delete(when)
        elif status == 200 and shown["state"] == "paused" and current.paused is None and current["pause_on_failure"]:
            # `paused_at` is when the pause was proposed. An outage may have delayed its commit.
            paused_ms = unix_ms(shown["paused_at"])
            is_delayed = self._model.has_fault(paused_ms, paused_ms)
            job.pause(Span(paused_ms, when.last_ms if is_delayed else paused_ms + 100))
        elif status != 200 or (shown["version"], shown["state"] == "active") != (current.version, not current.paused):
            raise Failed("unrequested-change", f"job {job.name} should be at version {current.version}: {shown}")

    def _read_histories(self) -> None:
        for job in self._model.jobs.values():
            listed = {run["run_id"]: run for run in self._history(job)}
            job.pruned |= job.runs.keys() - listed.keys()
            job.runs |= listed
        self._history_read_s = self._cluster.now_s

    def _history(self, job: JobModel, query: str = "") -> Iterator[Json]:
        cursor = ""
        while True:
            (status, page), _ = self._send("GET", f"/v1/jobs/{job.job_id}/runs?limit=100{query}{cursor}")
            if status == 404 and (job.deleted or job.current["after_completion"] == "delete"):
                return
            if status != 200:
                raise Failed("history", f"the history of job {job.name} returned {status}: {page}")
            yield from page["items"]
            if page["next_cursor"] is None:
                return
            cursor = f"&cursor={page['next_cursor']}"

    def _send(
        self, verb: str, path: str, body: Json | None = None, headers: Mapping[str, str] | None = None
    ) -> tuple[Response, Span]:
        """Return the response, and the time span within which a write must have been committed."""
        cluster = self._cluster
        while cluster.leader is None or len(cluster.serving) < 2 or cluster.now_s < cluster.quorum_since_s + WARM_UP_S:
            cluster.run(0.05)
        server = min(cluster.serving, key=lambda node: node.started_s)
        assert server.node is not None
        key = server.name, server.incarnation
        if key not in self._apis:
            self._apis[key] = Api(server.node.service, server.name)
        sent_ms = cluster.now_ms
        response = cluster.wait_for(self._apis[key].request(verb, path, body, headers or {}))
        if response is None:
            raise Failed("timeout", f"{verb} {path} got no response")
        is_disturbed = self._model.has_fault(sent_ms, cluster.now_ms)
        if response.status >= 500 and not (response.status == 503 and is_disturbed):
            raise Failed("server-error", f"{verb} {path} returned {response.status}: {response.body}")
        commit_ms = cluster.now_ms if is_disturbed else sent_ms + COMMIT_LATENCIES * cluster.latency_s * 1000
        return response, Span(sent_ms, min(cluster.now_ms, commit_ms))


def _verified(shown: Json, requested: Json) -> Json:
    """Return the definition in a response, with its defaults. Raises Failed if it contradicts the request."""
    definition = {name: shown[name] for name in DEFINITION_FIELDS}
    for name, value in definition.items():
        if not _contains(value, requested.get(name)):
            raise Failed("definition", f"{name} is {value!r}, but the client set it to {requested[name]!r}")
    return definition


def _contains(shown: Any, requested: Any) -> bool:
    if isinstance(requested, dict) and isinstance(shown, dict):
        return all(_contains(shown.get(name), value) for name, value in requested.items())
    return requested is None or bool(shown == requested)
