"""Apply a task worker's poll: record its results, extend its leases, and hand it due runs as detached attempts."""

from collections.abc import Iterator
from heapq import heapify, heappop, heappush
from operator import attrgetter, itemgetter

from msgspec.structs import replace

from statemachine.dispatch import groups
from statemachine.model.aging import aged_class
from statemachine.model.limits import (
    GROUP_WINDOW_MS,
    LOG_MOVES_MS,
    POLL_ARGS_BYTES_MAX,
    ROWS_PER_RUN,
    RUN_WEIGHT_BYTES,
    TIME_MS_MAX,
)
from statemachine.model.records import Answer, AttemptOutcome, Job, Lease, Pull, Run, RunKind, RunState
from statemachine.model.targets import TaskTarget
from statemachine.model.tasks import TaskWorker, is_at_quota
from statemachine.model.transitions import Transition
from statemachine.protocol.codec import decode_backfill, encode
from statemachine.protocol.commands import (
    Complete,
    Heartbeat,
    PlainReply,
    PollReply,
    PollTasks,
    PulledRun,
    Reply,
    TaskResult,
)
from statemachine.protocol.events import PollLogged
from statemachine.runs.abort import abort_run
from statemachine.runs.attempts.losses import LossCause
from statemachine.runs.attempts.reports import OK, heartbeat, record_completion
from statemachine.runs.deadlines import end_by_ms
from statemachine.runs.finished_queue import record_change
from statemachine.runs.lifecycle import change, next_token
from statemachine.runs.locks import holds_lock
from statemachine.runs.ticks.creation import definition_at
from statemachine.store.apply_context import POLLS, ApplyContext
from statemachine.store.keys import parse_run_id
from statemachine.store.tasks import QueueRow, application_key, is_task_run, queue_heads, task_key, task_key_of
from statemachine.tasks.applications import note_task_seen, note_worker
from statemachine.tasks.waits import current_run

_LOSSES = {
    "interrupted": (LossCause.WORKER_SHUTDOWN, "was shut down before the task finished"),
    "lost": (LossCause.WORKER_LOST, "lost the task"),
    "returned": (LossCause.WORKER_BUSY, "returned the task without starting it"),
}
_ATTEMPT_OUTCOMES = {"interrupted": "lost", "returned": "lost", "rejected": "failed"}


def poll_tasks(ctx: ApplyContext, command: PollTasks) -> Reply:
    """Apply the reports first, so that the runs that they end leave room for new ones."""
    if not ctx.has_bulk_budget(command.team):
        return PlainReply(code="backlog")
    key, run_id = application_key(command.team, command.application), attrgetter("run_id")
    worker = note_worker(ctx, key, command)
    if isinstance(worker, Reply):
        return worker
    logs = tuple(_record_result(ctx, key, command, result) for result in ctx.each(command.results, run_id))
    extended = tuple(_extend(ctx, key, beat) for beat in ctx.each(command.heartbeats, run_id))
    runs: tuple[PulledRun, ...] = ()
    if command.sequence > worker.sequence:
        runs = tuple(_pull(ctx, key, command))
        taken = tuple((one.run_id, one.token) for one in runs)
        worker = replace(worker, sequence=command.sequence, taken=taken, has_left=False)
        ctx.emit(POLLS, PollLogged(application=key, worker=worker.name, sequence=worker.sequence))
    elif command.sequence == worker.sequence:
        runs = tuple(_repeat(ctx, key, worker))
    worker = replace(worker, has_left=worker.has_left or command.is_leaving)
    ctx.transaction.put(key + worker.name.encode(), encode(worker), db=ctx.tables.task_workers)
    return PollReply(runs=runs, logs=logs, extended=extended)


# Reports


def _own_run(ctx: ApplyContext, key: bytes, run_id: str) -> Run | None:
    """Return a run of the application with this key. Another's run is treated like one that does not exist."""
    run = ctx.run(run_id)
    if run is None or not is_task_run(run) or not task_key_of(run).startswith(key):
        return None
    if ctx.is_quarantined(run_id):
        abort_run(ctx, run_id)
        return None
    return run


def _extend(ctx: ApplyContext, key: bytes, beat: Heartbeat) -> bool:
    return _own_run(ctx, key, beat.run_id) is not None and heartbeat(ctx, beat).code == "ok"


def _record_result(ctx: ApplyContext, key: bytes, command: PollTasks, result: TaskResult) -> int | None:
    """End an attempt, and return its entry in `PollReply.logs`."""
    before = _own_run(ctx, key, result.run_id)
    if before is None or before.pull is None:
        return None
    answer: Answer | None = "rejected" if result.outcome == "rejected" else None
    if record_completion(ctx, _completion(ctx, command, result), answer) is not OK:
        return None
    run = ctx.listed_run(result.run_id)
    if result.result is not None and run.state is RunState.SUCCEEDED and before.state is RunState.RUNNING:
        ctx.put_run(replace(run, pull=replace(before.pull, result=result.result)))
    last = run.attempts[-1]
    if (
        last.token != result.token
        or not result.log_bytes
        or ctx.now_ms - (run.finished_ms or ctx.now_ms) > LOG_MOVES_MS
    ):
        return 0
    if last.log_node != ctx.proposer:  # The node that got the first report may have failed before it stored the log.
        ctx.put_run(replace(run, attempts=(*run.attempts[:-1], replace(last, log_node=ctx.proposer))))
    return last.attempt


def _completion(ctx: ApplyContext, command: PollTasks, result: TaskResult) -> Complete:
    detail = result.detail
    if loss := _LOSSES.get(result.outcome):
        detail = ": ".join(filter(None, (loss[0], f"worker {command.worker} {loss[1]}", detail)))
    return Complete(
        now_ms=command.now_ms,
        run_id=result.run_id,
        token=result.token,
        outcome=AttemptOutcome(_ATTEMPT_OUTCOMES.get(result.outcome, result.outcome)),
        detail=detail,
        retry_at_ms=result.retry_at_ms,
        log_node=ctx.proposer if result.log_bytes else None,
        log_bytes=result.log_bytes,
        retry=result.retry or bool(loss),
    )


# Handing out runs


def _repeat(ctx: ApplyContext, key: bytes, worker: TaskWorker) -> Iterator[PulledRun]:
    """Yield the runs of the worker's last poll that it still holds. They start only now, and so do their timeouts."""
    for run_id, token in ctx.each(worker.taken, itemgetter(0)):
        run = _own_run(ctx, key, run_id)
        if run is None:
            continue
        ctx.charge_bulk(run.team, run)
        job = definition_at(ctx, run.job_id, run.job_version)
        if job is not None and _extend(ctx, key, Heartbeat(now_ms=ctx.now_ms, run_id=run_id, token=token)):
            run = ctx.listed_run(run_id)
            assert run.lease is not None
            lease = max(run.lease, _new_lease(job, ctx.now_ms), key=attrgetter("ends_ms"))
            lease = replace(lease, until_ms=max(lease.until_ms, run.lease.until_ms))
            yield _describe(ctx, job, change(ctx, run, Transition.EXTEND, lease=lease))


def _pull(ctx: ApplyContext, key: bytes, command: PollTasks) -> Iterator[PulledRun]:
    """Start due runs of the worker's tasks, up to its capacity, and then those that it may take ahead."""
    if not (command.capacity or command.ahead) or ctx.scheduling.pause is not None:
        return
    team = command.team
    room = command.capacity + command.ahead
    bytes_left = POLL_ARGS_BYTES_MAX
    for row in _due_rows(ctx, team, [task_key(key, name) for name in command.tasks], command.queues):
        ctx.subject = row.run_id
        ctx.items += 1
        found = current_run(ctx, row)
        if found is not None and room <= command.ahead and not _may_wait_in_worker(ctx, command, *found):
            ctx.subject = None
            return
        pulled = None if found is None else _start(ctx, command.worker, *found)
        ctx.subject = None
        if pulled is not None:
            room, bytes_left = room - 1, bytes_left - len(pulled.args)
            yield pulled
        if not (room and bytes_left > 0 and ctx.has_bulk_budget(team)):
            return


def _may_wait_in_worker(ctx: ApplyContext, command: PollTasks, job: Job, run: Run) -> bool:
    """Return whether a run can be taken before it has a slot: it fills no limit, and losing it costs only time."""
    assert isinstance(job.target, TaskTarget)
    team = ctx.team_record(run.team)
    limits = job.group, ctx.tasks[task_key_of(run)].max_concurrent, team and team.max_concurrent
    is_limited = any(limits)
    has_deadline = job.start_deadline_s is not None or job.run_timeout_s is not None
    is_fragile = run.delivery == "at_most_once" or run.losses > 0 or has_deadline
    return job.target.task in command.quick_tasks and not is_limited and not is_fragile


def _due_rows(ctx: ApplyContext, team: str, tasks: list[bytes], queues: tuple[str, ...]) -> Iterator[QueueRow]:
    """Yield the first due row that the limits allow, in the dispatcher's order, for as long as there is one."""
    now_ms = ctx.now_ms

    def ranked(row: QueueRow) -> tuple[int, int, QueueRow]:
        return aged_class(row.class_, now_ms - row.queue_ms), row.queue_ms, row

    found = list(queue_heads(ctx.transaction, ctx.tables, tasks))
    ctx.charge_rows(team, len(found))
    heapify(heads := [ranked(row) for row in found if not queues or row.queue in queues])
    while heads and not is_at_quota(ctx.team_record(team), ctx.usage[team].held):
        row = heappop(heads)[-1]
        if row.queue_ms <= now_ms and ctx.tasks[row.task].room:
            note_task_seen(ctx, row.task)
            yield row
            if following := next(ctx.transaction.rows(row.lane, db=ctx.tables.task_queue), None):
                heappush(heads, ranked(QueueRow.of(following[0])))


def _start(ctx: ApplyContext, worker: str, job: Job, run: Run) -> PulledRun | None:
    """Give a queued run a lease and the next fencing token, or return it to its group."""
    now_ms = ctx.now_ms
    # A worker starts at once, so under `max_per_s` it can only take the start times that have almost come.
    if ctx.groups.has_any and not groups.admits(ctx, run, by_ms=now_ms + GROUP_WINDOW_MS // 2):
        groups.rejoin(ctx, run)
        return None
    token = next_token(ctx, run)
    turn = None if run.turn is None else groups.take_turn(ctx, run, token)["turn"]
    started = change(
        ctx,
        run,
        Transition.PULL,
        node=ctx.proposer,
        token=token,
        turn=turn,
        lease=_new_lease(job, now_ms),
        pull=Pull(worker=worker),
        claimed_ms=now_ms,
        started_ms=now_ms,
        end_by_ms=end_by_ms(ctx, job, run),
    )
    record_change(ctx, replace(run, state=RunState.CLAIMED), started)  # Statistics count a start when a claim ends.
    return _describe(ctx, job, started)


def _new_lease(job: Job, now_ms: int) -> Lease:
    lease_ms = round(job.lease_s * 1000)
    # The worker enforces the timeout. It has one more lease to report that.
    ends_ms = min(now_ms + round((job.timeout_s + job.kill_grace_s) * 1000) + lease_ms, TIME_MS_MAX)
    backoff_ms = round(min(job.backoff_base_s, job.backoff_max_s) * 1000)
    return Lease(
        until_ms=min(now_ms + lease_ms, ends_ms), ends_ms=ends_ms, heartbeat_ms=lease_ms, backoff_ms=backoff_ms
    )


def _describe(ctx: ApplyContext, job: Job, run: Run) -> PulledRun:
    assert isinstance(job.target, TaskTarget)
    args = run.args
    if run.kind is RunKind.BACKFILL and (key := parse_run_id(run.run_id)):
        backfill = ctx.transaction.read(key.nonce.encode(), ctx.tables.backfills, decode_backfill)
        args = None if backfill is None else backfill.args
    args = args or job.args
    ctx.charge_rows(run.team, len(args) * ROWS_PER_RUN // RUN_WEIGHT_BYTES)
    return PulledRun(
        run_id=run.run_id,
        token=run.token,
        job_name=job.name,
        task=job.target.task,
        args=args,
        attempt=run.attempt,
        retries=run.retries,
        timeout_s=job.timeout_s,
        kill_grace_s=job.kill_grace_s,
        lease_s=job.lease_s,
        holds_lock=holds_lock(ctx, run),
        max_retries=job.max_retries,
        losses=run.losses,
    )
