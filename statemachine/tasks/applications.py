"""Register an application's releases, and keep track of its task workers."""

from collections.abc import Iterable
from itertools import islice

from msgspec.structs import replace

from statemachine.jobs.delete import delete_job, delete_rejection
from statemachine.jobs.put import put_job, put_rejection
from statemachine.model.limits import (
    APPLICATION_WORKERS_MAX,
    DECLARED_TASKS_MAX,
    JOB_ID_LENGTH_MAX,
    RELEASES_KEPT,
    TASK_WORKER_SEEN_MS,
    TASK_WORKERS_SWEPT,
    TEAM_APPLICATIONS_MAX,
)
from statemachine.model.tasks import Application, SeenRelease, TaskWorker, task_checksum
from statemachine.protocol.codec import encode
from statemachine.protocol.commands import (
    DeleteApplication,
    DeleteJob,
    JobReply,
    PlainReply,
    PollTasks,
    PutJob,
    RegisterRelease,
    Reply,
)
from statemachine.runs.abort import QUARANTINED
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import team_prefix
from statemachine.store.tasks import application_key, decode_application, decode_task_worker, task_key
from statemachine.tasks.liveness import silent_until_ms

_TOO_MANY = PlainReply(code="applications_limit")


def _application(ctx: ApplyContext, team: str, key: bytes) -> Application | None:
    """Return a stored application or a new one, or None if the team may not have another."""
    stored = ctx.transaction.read(key, ctx.tables.applications, decode_application)
    if stored is not None:
        return stored
    count = sum(1 for _ in ctx.transaction.rows(team_prefix(team), db=ctx.tables.applications))
    ctx.charge_rows(team, count)
    return Application() if count < TEAM_APPLICATIONS_MAX else None


def _store(ctx: ApplyContext, key: bytes, application: Application) -> None:
    ctx.transaction.put(key, encode(application), db=ctx.tables.applications)


# Releases


def register_release(ctx: ApplyContext, command: RegisterRelease) -> Reply:
    """Store what a release declares. Its proposer has decided what that is (node/policy/releases.py)."""
    key = application_key(command.team, command.application)
    if (application := _application(ctx, command.team, key)) is None:
        return _TOO_MANY
    if application.version != command.expected_version:
        return PlainReply(code="version_conflict")
    if rejection := _check_schedules(ctx, command):
        return rejection
    application = replace(application, version=application.version + 1)
    rejection = _change_schedules(ctx, command)
    if rejection is None:
        application = _with_release(ctx, _with_tasks(ctx, key, application, command), command)
    _store(ctx, key, application)
    return rejection or PlainReply()


def _check_schedules(ctx: ApplyContext, command: RegisterRelease) -> JobReply | None:
    """Return the first rejection without changing anything, so that a failed deploy leaves the old schedules."""
    added = 0
    for change in command.changes:
        job_id = _job_id(change)
        ctx.subject = job_id if change.expected_version else None
        if isinstance(change, PutJob):
            reply = JobReply(code=QUARANTINED) if ctx.is_quarantined(job_id) else put_rejection(ctx, change, added)
            added += not change.expected_version
        else:
            reply = delete_rejection(ctx, change)
            added -= 1
        ctx.subject = None
        if reply is not None:
            return replace(reply, job_id=job_id)
    return None


def _change_schedules(ctx: ApplyContext, command: RegisterRelease) -> JobReply | None:
    """Apply the checked changes. One is still rejected if it reuses an id or contradicts an earlier one."""
    for change in command.changes:
        ctx.subject = _job_id(change) if change.expected_version else None
        reply = put_job(ctx, change) if isinstance(change, PutJob) else delete_job(ctx, change)
        ctx.subject = None
        if reply.code != "ok":
            return replace(reply, job_id=_job_id(change))
    return None


def _job_id(change: PutJob | DeleteJob) -> str:
    return change.job.job_id[:JOB_ID_LENGTH_MAX] if isinstance(change, PutJob) else change.job_id


def _with_tasks(ctx: ApplyContext, key: bytes, application: Application, command: RegisterRelease) -> Application:
    """Declare the command's tasks. If there are too many, those that were declared longest ago make room."""
    leaving = {*command.dropped, *command.tasks}
    names = (*(name for name in application.tasks if name not in leaving), *command.tasks)[-DECLARED_TASKS_MAX:]
    _undeclare(ctx, key, set(application.tasks).difference(names))
    for name, limit in command.tasks.items():
        fields = {"max_concurrent": limit, "release": command.release, "declared_ms": ctx.now_ms}
        ctx.tasks.update(task_key(key, name), is_declared=True, **fields)
    for name in command.scheduled:
        ctx.tasks.update(task_key(key, name), scheduled_ms=ctx.now_ms)
    ctx.charge_rows(command.team, len(command.tasks) + len(command.dropped))
    return replace(application, tasks=names, has_leftovers=command.has_leftovers)


def _with_release(ctx: ApplyContext, application: Application, command: RegisterRelease) -> Application:
    is_current = command.force or not application.newer_releases(command.release, silent_until_ms(ctx))
    if is_current and application.release != command.release:
        application = replace(application, release=command.release, registered_ms=ctx.now_ms, live_since_ms=ctx.now_ms)
    application = _with_seen_release(ctx, application, command.release)
    others = tuple(one for one in application.releases if one.name != command.release)
    if command.force or others == application.releases:
        application = replace(
            application, releases=(*others, SeenRelease(command.release, ctx.now_ms))[-RELEASES_KEPT:]
        )
    return replace(application, forced_ms=ctx.now_ms) if command.force else application


def _with_seen_release(ctx: ApplyContext, application: Application, release: str | None) -> Application:
    """Record that a release is alive. A time in the future is from before the clock was set back."""
    has_returned = release == application.release and application.seen_ms(release) <= silent_until_ms(ctx)
    releases = (
        SeenRelease(name, ctx.now_ms if name == release else min(seen_ms, ctx.now_ms))
        for name, seen_ms in application.releases
    )
    live_since_ms = ctx.now_ms if has_returned else min(application.live_since_ms, ctx.now_ms)
    return replace(application, releases=tuple(releases), live_since_ms=live_since_ms)


def _undeclare(ctx: ApplyContext, key: bytes, names: Iterable[str]) -> None:
    """Mark tasks as not declared. Each keeps its limit for the work that is left."""
    for name in sorted(names):
        ctx.tasks.update(task_key(key, name), is_declared=False)


def delete_application(ctx: ApplyContext, command: DeleteApplication) -> Reply:
    """Forget an application's releases, workers and pauses. Idempotent."""
    key, transaction, tables = application_key(command.team, command.application), ctx.transaction, ctx.tables
    _undeclare(ctx, key, (transaction.read(key, tables.applications, decode_application) or Application()).tasks)
    for row, _ in islice(transaction.rows(key, db=tables.tasks), DECLARED_TASKS_MAX):
        ctx.tasks.update(row, paused_ms=None, pause_reason=None)
    transaction.delete(key, db=tables.applications)
    transaction.delete_all([row for row, _ in transaction.rows(key, db=tables.task_workers)], db=tables.task_workers)
    return PlainReply()


# Workers


def is_recently_seen(worker: TaskWorker, now_ms: int) -> bool:
    """Return whether a poll of this worker need not be logged to show that it is alive."""
    return abs(now_ms - worker.seen_ms) < TASK_WORKER_SEEN_MS


def note_worker(ctx: ApplyContext, key: bytes, command: PollTasks) -> TaskWorker | Reply:
    """Record that a worker, its release and its tasks are alive. Return the worker, which the caller must store."""
    worker = ctx.transaction.read(key + command.worker.encode(), ctx.tables.task_workers, decode_task_worker)
    if worker is not None and is_recently_seen(worker, ctx.now_ms):
        return worker
    if (application := _application(ctx, command.team, key)) is None:
        return _TOO_MANY
    if worker is None:
        application = _without_silent_workers(ctx, key, application)
        if application.workers >= APPLICATION_WORKERS_MAX:
            _store(ctx, key, application)
            return PlainReply(code="workers_limit")
        worker, application = TaskWorker(name=command.worker), replace(application, workers=application.workers + 1)
    _store(ctx, key, _with_seen_release(ctx, application, command.release))
    ctx.charge_rows(command.team, len(command.tasks) + len(application.tasks))
    for name in command.tasks:
        note_task_seen(ctx, task_key(key, name))
    tasks = tuple(map(task_checksum, command.tasks))
    worker = replace(worker, release=command.release, concurrency=command.concurrency, queues=command.queues)
    return replace(worker, tasks=tasks, seen_ms=ctx.now_ms)


def note_task_seen(ctx: ApplyContext, key: bytes) -> None:
    """Record that a worker knows the task. Of many workers, only a few cause a write."""
    task = ctx.tasks.get(key)
    if task is not None and abs(ctx.now_ms - task.seen_ms) >= TASK_WORKER_SEEN_MS // 2:
        ctx.tasks.update(key, seen_ms=ctx.now_ms)


def _without_silent_workers(ctx: ApplyContext, key: bytes, application: Application) -> Application:
    """Check the next few workers, and delete the silent ones. Each new worker does this, so no timer is needed."""
    table = ctx.tables.task_workers
    rows = list(islice(ctx.transaction.rows(key, application.swept or key, db=table), TASK_WORKERS_SWEPT))
    silent = [row for row, value in rows if decode_task_worker(value).seen_ms <= silent_until_ms(ctx)]
    ctx.transaction.delete_all(silent, db=table)
    swept = rows[-1][0] if len(rows) == TASK_WORKERS_SWEPT else b""
    return replace(application, workers=application.workers - len(silent), swept=swept)
