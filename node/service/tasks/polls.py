"""The service that answers the polls of task workers."""

from itertools import compress

import msgspec
from msgspec.structs import replace

from node.base.clock import rfc3339
from node.interface.access import HAS_CLIENT_LEFT
from node.interface.errors import Conflict, Overloaded
from node.interface.runs import COMPLETION_TEXT_LENGTH_MAX
from node.interface.tasks import PollRequest, PollResponse, TaskAttempt, TaskReport, TaskRunResponse
from node.policy.retry import retry_at_ms
from node.policy.tasks import check_poll
from node.runlogs.store import RunLogs
from node.service.core.base import BaseService, Dependencies
from node.service.core.proposer import expect_ok
from node.service.tasks.applications import too_many_applications
from node.service.tasks.live_output import LiveOutput, encoded
from node.service.tasks.waiting import WaitingPolls
from raftlog.base.interface import Lane
from statemachine.model.limits import APPLICATION_WORKERS_MAX
from statemachine.model.records import Job, Run
from statemachine.model.tasks import Application, TaskWorker
from statemachine.protocol.commands import Heartbeat, PollReply, PollTasks, PulledRun, TaskResult
from statemachine.store.keys import due_ms_of, job_id_of
from statemachine.store.tasks import application_key
from statemachine.tasks.applications import is_recently_seen

TRIES_MAX = 5
"""Proposals of a poll whose team has used up its budget in the log entry."""
REJECTED_WAIT_S_MAX = 10
"""A rejected run waits a second longer each time, up to this. A worker that accepts it may start at any moment."""
SUSPECT_LOSSES = 3
"""Lost attempts after which a run may be what crashes its workers, or only have been beside that one."""
OVERTAKEN_MAX = 100
"""A poll that is further behind was not delayed, but comes from a new process with an old name."""


class Polls(BaseService):
    """The polls of task workers. A poll is logged only if it reports, may take a run, or shows that a worker lives."""

    def __init__(self, deps: Dependencies, *, logs: RunLogs) -> None:
        super().__init__(deps)
        self._logs = logs
        self._output = LiveOutput(deps, logs=logs)
        self._waiting = WaitingPolls(deps)

    async def poll(self, team: str, application: str, request: PollRequest) -> PollResponse:
        """Apply a worker's reports and return its new runs. Raise Invalid, or Conflict at a limit."""
        check_poll(team, application, request)
        started_s, key = self._clock.monotonic(), application_key(team, application)
        if request.results or request.heartbeats or request.leaving or not request.capacity:
            return await self._commit(team, application, request, started_s)
        worker = self._worker(key, request, 0 if request.wait_s else await self._reads.read_index())
        if not is_recently_seen(worker, self._clock.wall_ms()):
            await self._commit(team, application, replace(request, capacity=0, sequence=0), started_s)
            worker = self._worker(key, request, await self._reads.read_index())
        if worker.sequence < request.sequence:
            wait_s = started_s + request.wait_s - self._clock.monotonic()
            async with self._waiting.reserve(team, key, request, wait_s) as has_runs:
                if has_runs:
                    return await self._commit(team, application, request, started_s)
            worker = self._worker(key, request, await self._reads.read_index())
        if worker.sequence == request.sequence:  # An earlier try was logged, and may have taken runs.
            return await self._commit(team, application, request, started_s)
        if worker.sequence > request.sequence + OVERTAKEN_MAX:
            raise Conflict.of_field("worker", "has sent a much higher sequence; give each process a name of its own")
        return self._response(key, request, PollReply(), self._clock.monotonic() - started_s)

    def end_waits(self) -> None:
        """Answer the waiting polls now, because the node shuts down."""
        self._waiting.end_all()

    def _worker(self, key: bytes, request: PollRequest, index: int) -> TaskWorker:
        with self._reads.open_at(index) as (view, _):
            return view.task_index.worker(key, request.worker) or TaskWorker(name=request.worker)

    async def _commit(self, team: str, application: str, request: PollRequest, started_s: float) -> PollResponse:
        outputs = [encoded(report.output) for report in request.results]
        results = await self._results(request, outputs)
        if HAS_CLIENT_LEFT.get()():  # A dead worker would hold its runs for a whole lease.
            request = replace(request, capacity=0, sequence=0)
        waited_s, now_ms = self._clock.monotonic() - started_s, self._clock.wall_ms()
        command = PollTasks(
            now_ms=now_ms,
            team=team,
            application=application,
            worker=request.worker,
            release=request.release,
            concurrency=request.concurrency,
            tasks=request.tasks,
            sequence=request.sequence,
            capacity=request.capacity,
            is_leaving=request.leaving,
            queues=request.queues,
            ahead=request.ahead if request.results else 0,
            quick_tasks=tuple(sorted(set(request.quick_tasks) & set(request.tasks))),
            results=results,
            heartbeats=tuple(
                Heartbeat(now_ms=now_ms, run_id=beat.run_id, token=beat.fence_token, progress=_line(beat.progress))
                for beat in request.heartbeats
            ),
        )
        with self._logs.receiving({result.run_id for result in results if result.log_bytes}):
            reply = await self._propose(command)
            for result, output, attempt in zip(results, outputs, reply.logs, strict=True):
                if attempt:
                    self._output.finish(result.run_id, attempt, team, output)
        self._output.add(team, list(compress(request.heartbeats, reply.extended)))
        return self._response(application_key(team, application), request, reply, waited_s)

    async def _results(self, request: PollRequest, outputs: list[bytes]) -> tuple[TaskResult, ...]:
        failed = [report for report in request.results if report.outcome in ("failed", "timed_out", "rejected")]
        retry_times = await self._retry_times(failed) if failed else {}
        return tuple(
            TaskResult(
                run_id=report.run_id,
                token=report.fence_token,
                outcome=report.outcome,
                detail=_line(report.detail),
                result=None if report.result is None else msgspec.json.encode(report.result),
                retry_at_ms=retry_times.get(report.run_id),
                log_bytes=len(output),
                retry=report.retry,
            )
            for report, output in zip(request.results, outputs, strict=True)
        )

    async def _retry_times(self, reports: list[TaskReport]) -> dict[str, int]:
        with await self._reads.open() as (view, _):
            return {
                report.run_id: self._retry_at_ms(job, run, report)
                for report in reports
                if (run := view.run(report.run_id)) is not None and (job := view.job(run.job_id)) is not None
            }

    def _retry_at_ms(self, job: Job, run: Run, report: TaskReport) -> int:
        now_ms = self._clock.wall_ms()
        if report.retry_after_s is not None:
            return now_ms + round(report.retry_after_s * 1000)
        if report.outcome == "rejected":
            return now_ms + 1000 * min(run.backoffs + 1, REJECTED_WAIT_S_MAX)
        return retry_at_ms(job, run.backoffs + 1, now_ms=now_ms, retry_after_s=None, random=self._deps.random)

    async def _propose(self, command: PollTasks) -> PollReply:
        for _ in range(TRIES_MAX):
            reply = await self._proposer.propose(command, lane=Lane.WORK)
            if reply.code == "applications_limit":
                raise too_many_applications(command.team)
            if reply.code == "workers_limit":
                message = f"an application can have {APPLICATION_WORKERS_MAX} workers; run fewer, with more concurrency"
                raise Conflict.of_field("worker", message)
            if reply.code != "backlog":
                expect_ok(reply)
                assert isinstance(reply, PollReply)
                return reply
        raise Overloaded("Too many workers of this team are taking runs at once. Retry shortly.")

    def _response(self, key: bytes, request: PollRequest, reply: PollReply, waited_s: float) -> PollResponse:
        is_accepted = (*(attempt is not None for attempt in reply.logs), *reply.extended)
        reports = zip((*request.results, *request.heartbeats), is_accepted, strict=True)
        return PollResponse(
            runs=list(map(_run_response, reply.runs)),
            fenced=[TaskAttempt(run_id=one.run_id, fence_token=one.fence_token) for one, is_ok in reports if not is_ok],
            waited_s=int(waited_s * 1000) / 1000,
            is_current=request.release is None or self._is_settled(key, request.release),
        )

    def _is_settled(self, key: bytes, release: str) -> bool:
        """Return whether the workers of a release need not register it again."""
        with self._reads.open_at(0) as (view, _):
            application = view.task_index.application(key) or Application()
        return application.release == release and not application.has_leftovers


def _line(text: str | None) -> str | None:
    """Shorten a text and replace its control characters. Rejecting a report for them would lose the run's result."""
    line = text and text[:COMPLETION_TEXT_LENGTH_MAX]
    return line if not line or line.isprintable() else "".join(char if char.isprintable() else " " for char in line)


def _run_response(run: PulledRun) -> TaskRunResponse:
    return TaskRunResponse(
        run_id=run.run_id,
        fence_token=run.token,
        job_id=job_id_of(run.run_id),
        job_name=run.job_name,
        task=run.task,
        args=msgspec.Raw(run.args),
        attempt=run.attempt,
        retries=run.retries,
        due_at=rfc3339(due_ms_of(run.run_id)),
        timeout_s=run.timeout_s,
        kill_grace_s=run.kill_grace_s,
        lease_s=run.lease_s,
        holds_lock=run.holds_lock,
        is_suspect=run.losses >= SUSPECT_LOSSES,
        max_retries=run.max_retries,
    )
