"""The workload's Scheduler interface, implemented over a live node's HTTP API."""

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import aiohttp
import msgspec

from chaos.live.http import NodeHttp
from chaos.workload.workload import Client
from node.base.clock import rfc3339, unix_ms
from node.interface.dead_runs import CauseGroup, DeadFilter, DeadGroups
from node.interface.explanations import Verdict
from node.interface.jobs import JobChanged, JobCreated, JobDeleted, JobPage, JobView, ResumeFrom
from node.interface.paging import Consistency, Page, Read
from node.interface.responses import RedrivenResponse
from node.interface.runs import RunCancelled
from node.policy.resources import CalendarRequest, TeamRequest
from node.service.backfills import BackfillPlan, BackfillView
from statemachine.dead.index import DeadGroup
from statemachine.model.job_spec import JobRequest, OverlapPolicy
from statemachine.model.records import Backfill, Calendar, Job, Run, RunKind, RunState
from statemachine.model.targets import HttpTarget, NoopTarget

LIMIT = 500
APPLIED_INDEX = "Horae-Applied-Index"
STALE = "Horae-Stale-Seconds"
Json = dict[str, Any]


class LiveClient(Client):
    """A workload client whose jobs call the recording target at `sink_url`."""

    sink_url = ""

    def random_job(self) -> JobRequest:
        return self._for_live_run(super().random_job())

    def steady_job(self) -> JobRequest:
        return self._for_live_run(super().steady_job())

    def pinned_job(self) -> JobRequest:
        request = super().pinned_job()
        return msgspec.structs.replace(self._for_live_run(request), run_on=request.run_on)

    def stopped_jobs(self) -> list[JobRequest]:
        return [self._with_sink(request) for request in super().stopped_jobs()]

    def _for_live_run(self, request: JobRequest) -> JobRequest:
        # Live nodes have no zones. Checkers read the final state, so no run may be pruned.
        return self._with_sink(msgspec.structs.replace(request, run_on={}, keep_runs=None, keep_days=None))

    def _with_sink(self, request: JobRequest) -> JobRequest:
        if request.notify is not None:
            url = f"{self.sink_url}/{request.notify.url.rpartition('/')[2]}"
            request = msgspec.structs.replace(request, notify=msgspec.structs.replace(request.notify, url=url))
        if not isinstance(request.target, HttpTarget):
            return request
        script = request.target.url.rpartition("/")[2]
        return msgspec.structs.replace(request, target=HttpTarget(url=f"{self.sink_url}/{script}"))


class HttpScheduler(NodeHttp):
    """The part of node.service.scheduler.Scheduler that the workload uses, over HTTP.

    Records contain only the fields that the workload reads. Every method can raise NodeUnreachable or HoraeError.
    """

    def __init__(self, session: aiohttp.ClientSession, url: str, token: str | None = None) -> None:
        super().__init__(session, url, token)
        self.jobs = _Jobs(self)
        self.cluster = _Cluster(self)
        self.diagnosis = _Diagnosis(self)
        self.teams = _Teams(self)
        self.runs = _Runs(self)
        self.dead_runs = _DeadRuns(self)
        self.calendars = _Calendars(self)
        self.backfills = _Backfills(self)


class _Service:
    def __init__(self, http: NodeHttp) -> None:
        self._http = http


class _Jobs(_Service):
    async def create(self, request: JobRequest, *, idempotency_key: str | None = None) -> JobCreated:
        body, _ = await self._http.request("POST", "/v1/jobs", key=idempotency_key, body=request)
        return JobCreated(
            job_id=body["job_id"], version=body["version"], next_run_ms=_unix_ms(body["next_run_at"]), created=True
        )

    async def get(self, job_id: str, *, consistency: Consistency = "linearizable") -> tuple[JobView, Read]:
        body, headers = await self._http.request("GET", f"/v1/jobs/{job_id}?consistency={consistency}")
        return _job_view(body), _read(headers)

    async def list(self, *, limit: int = LIMIT, consistency: Consistency = "linearizable") -> JobPage:
        body, headers = await self._http.request("GET", f"/v1/jobs?limit={limit}&consistency={consistency}")
        items = [_job_view(item) for item in body["items"]]
        return JobPage(items=items, next_cursor=body["next_cursor"], read=_read(headers))

    async def delete(self, job_id: str) -> JobDeleted:
        body, _ = await self._http.request("DELETE", f"/v1/jobs/{job_id}")
        return JobDeleted(body["job_id"], body["effective"])

    async def update(self, job_id: str, request: JobRequest) -> JobChanged:
        body, _ = await self._http.request("PUT", f"/v1/jobs/{job_id}", body=request)
        return _job_changed(body)

    async def pause(self, job_id: str, *, reason: str, idempotency_key: str) -> JobChanged:
        body, _ = await self._http.request(
            "POST", f"/v1/jobs/{job_id}:pause", key=idempotency_key, body={"reason": reason}
        )
        return _job_changed(body)

    async def resume(self, job_id: str, *, since: ResumeFrom, idempotency_key: str) -> JobChanged:
        body, _ = await self._http.request(
            "POST", f"/v1/jobs/{job_id}:resume", key=idempotency_key, body={"from": since}
        )
        return _job_changed(body)

    async def run_now(
        self, job_id: str, *, args: Any, overlap_policy: OverlapPolicy | None, idempotency_key: str
    ) -> Run:
        payload = {"args": args, "overlap_policy": overlap_policy}
        body, _ = await self._http.request("POST", f"/v1/jobs/{job_id}:run", key=idempotency_key, body=payload)
        return _run(body)


class _Member(NamedTuple):
    node: str
    slow_commit_s: float | None


class _Status(NamedTuple):
    nodes: list[_Member]
    applied_index: int


class _Cluster(_Service):
    async def status(self, *, consistency: Consistency = "linearizable") -> _Status:
        body, _ = await self._http.request("GET", f"/v1/cluster?consistency={consistency}")
        nodes = [_Member(one["node"], one.get("slow_commit_s")) for one in body["nodes"]]
        return _Status(nodes, body["applied_index"])


class _Diagnosis(_Service):
    async def get(self) -> Verdict:
        body, _ = await self._http.request("GET", "/v1/cluster/findings")
        return msgspec.convert(body, Verdict)


class _Teams(_Service):
    async def put(self, team: str, request: TeamRequest) -> None:
        await self._http.request("PUT", f"/v1/teams/{team}", body=request)


class _Runs(_Service):
    async def get(self, run_id: str, *, consistency: Consistency = "linearizable") -> tuple[Run, Read]:
        body, headers = await self._http.request("GET", f"/v1/runs/{run_id}?consistency={consistency}")
        return _run(body), _read(headers)

    async def list(self, job_id: str, *, states: Sequence[RunState]) -> Page[Run]:
        wanted = "".join(f"&state={state.value}" for state in states)
        body, headers = await self._http.request("GET", f"/v1/jobs/{job_id}/runs?limit={LIMIT}{wanted}")
        items = [_run(item) for item in body["items"]]
        return Page(items=items, next_cursor=body["next_cursor"], read=_read(headers))

    async def cancel(self, run_id: str, *, reason: str | None = None) -> RunCancelled:
        body, _ = await self._http.request("POST", f"/v1/runs/{run_id}:cancel", body={"reason": reason})
        return RunCancelled(run=_run(body), effective=body["effective"])

    async def redrive(self, run_id: str) -> Run:
        body, _ = await self._http.request("POST", f"/v1/runs/{run_id}:redrive", body={})
        return _run(body)

    async def redrive_dead(self, *, job_id: str) -> RedrivenResponse:
        body, _ = await self._http.request("POST", "/v1/runs:redrive", body={"job_id": job_id})
        return RedrivenResponse(**body)


class _DeadRuns(_Service):
    async def groups(self, where: DeadFilter) -> DeadGroups:
        body, headers = await self._http.request("GET", "/v1/dead-run-groups")
        stored = [DeadGroup("", item["job_id"], "", 0, 0, 0, item["sample_run_id"], "") for item in body["items"]]
        items = [CauseGroup("", "", 0, 1, 0, group) for group in stored]
        page = Page(items=items, next_cursor=None, read=_read(headers))
        return DeadGroups(page=page, job_names={}, deleted_job_ids=frozenset(), total=0, as_of=body["as_of"])

    async def dismiss(self, run_id: str) -> None:
        await self._http.request("POST", f"/v1/runs/{run_id}:dismiss", body={})

    async def dismiss_many(self, where: DeadFilter, *, as_of: int) -> None:
        await self._http.request("POST", "/v1/runs:dismiss", body={"job_id": where.job_id, "as_of": as_of})


class _Calendars(_Service):
    async def put(self, name: str, request: CalendarRequest) -> Calendar:
        body, _ = await self._http.request("PUT", f"/v1/calendars/{name}", body=request)
        return Calendar(name=body["name"], version=body["version"])


class _Backfills(_Service):
    async def plan(self, job_id: str, *, from_ms: int, to_ms: int) -> BackfillPlan:
        payload = {"from": rfc3339(from_ms), "to": rfc3339(to_ms), "dry_run": True}
        body, _ = await self._http.request("POST", f"/v1/jobs/{job_id}:backfill", body=payload)
        first_ms, last_ms = _unix_ms(body["first_at"]), _unix_ms(body["last_at"])
        return BackfillPlan(count=body["count"], first_ms=first_ms, last_ms=last_ms)

    async def start(
        self,
        job_id: str,
        *,
        from_ms: int,
        to_ms: int,
        args: Any,
        overlap_policy: OverlapPolicy | None,
        idempotency_key: str,
    ) -> BackfillView:
        times = {"from": rfc3339(from_ms), "to": rfc3339(to_ms)}
        payload = {**times, "args": args, "overlap_policy": overlap_policy}
        body, _ = await self._http.request("POST", f"/v1/jobs/{job_id}:backfill", key=idempotency_key, body=payload)
        return _backfill(body)

    async def cancel(self, backfill_id: str, *, reason: str) -> BackfillView:
        body, _ = await self._http.request("POST", f"/v1/backfills/{backfill_id}:cancel", body={"reason": reason})
        return _backfill(body)


def _unix_ms(text: str | None) -> int | None:
    return None if text is None else unix_ms(text)


def _read(headers: Mapping[str, str]) -> Read:
    stale = headers[STALE]
    return Read(applied_index=int(headers[APPLIED_INDEX]), stale_s=float("inf") if stale == "unknown" else float(stale))


def _job_view(body: Json) -> JobView:
    job = Job(
        job_id=body["job_id"],
        name=body["name"],
        team=body["team"],
        target=NoopTarget(),
        version=body["version"],
        created_ms=_unix_ms(body["created_at"]) or 0,
        updated_ms=_unix_ms(body["updated_at"]) or 0,
    )
    return JobView(job=job, next_run_ms=_unix_ms(body["next_run_at"]), health=body["health"])


def _job_changed(body: Json) -> JobChanged:
    return JobChanged(view=_job_view(body), effective=body["effective"])


def _run(body: Json) -> Run:
    return Run(
        run_id=body["run_id"],
        job_id=body["job_id"],
        job_version=body["job_version"],
        team=body["team"],
        kind=RunKind(body["kind"]),
        due_ms=_unix_ms(body["due_at"]) or 0,
        release_ms=_unix_ms(body["release_at"]) or 0,
        priority=0,
        state=RunState(body["state"]),
        token=body["fence_token"],
        created_ms=0,
    )


def _backfill(body: Json) -> BackfillView:
    record = Backfill(
        backfill_id=body["backfill_id"],
        job_id=body["job_id"],
        team=body["team"],
        from_ms=_unix_ms(body["from"]) or 0,
        to_ms=_unix_ms(body["to"]) or 0,
        next_ms=_unix_ms(body["next_at"]),
        created_ms=_unix_ms(body["created_at"]) or 0,
    )
    return BackfillView(backfill=record, outstanding=body["outstanding"])
