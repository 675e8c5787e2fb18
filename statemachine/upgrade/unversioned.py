"""Convert the state of the build before cluster versions, which had no checksums and other tables and keys.

Its records are decoded as today's, and their indexes and counts are rebuilt with the state machine's own functions.
These rows are left behind:

- `results`: the replies to proposals of processes that have ended.
- `targets` and `slow_held`: slowness is now scored per team, and three timeouts mark a target again.
- `rotation`, `aging` and `late`: the positions of scans, which start over.
"""

from collections.abc import Callable, Iterator
from itertools import islice

from msgspec.structs import replace

from statemachine.access.grants import DEFAULT_TARGET_TYPES
from statemachine.dead import changes as dead_changes
from statemachine.dead.causes import dead_run_of
from statemachine.dead.index import DeadListStatus
from statemachine.jobs.calendars import add_calendar_refs
from statemachine.jobs.indexes import index_jobs
from statemachine.model.health import health_of, job_error_of
from statemachine.model.records import (
    FINAL_STATES,
    AttemptOutcome,
    AuditEntry,
    Backfill,
    BucketOwner,
    Calendar,
    Death,
    Job,
    JobError,
    JobStats,
    Notification,
    Proposer,
    RollupEntry,
    Run,
    RunState,
    Secret,
    SkipReason,
    Team,
    Token,
    Withdrawal,
)
from statemachine.protocol.codec import encode, encode_all
from statemachine.runs.lanes import waiting_fields
from statemachine.runs.lifecycle import attempt_policy, count_detached, hold, is_held, rows_of
from statemachine.runs.max_runs import start_budget
from statemachine.runs.ticks.creation import definition_at
from statemachine.store.apply_context import ApplyContext
from statemachine.store.checksums import Transaction
from statemachine.store.job_health import HealthChange, index_health, read_error, read_stats
from statemachine.store.job_rows import unpack_row
from statemachine.store.keys import U64, dead_key, is_tick, pair_key
from statemachine.store.schedule_cursor import next_tick, set_next_due
from statemachine.store.tables import APPLIED_KEY, CLOCK_KEY, COUNTERS_KEY, DEAD_LIST_KEY, OUTBOX_KEY
from statemachine.store.usage import add_to_count
from statemachine.upgrade.old_tables import OldTables
from statemachine.upgrade.unversioned_records import (
    decode_counters,
    decode_idempotency,
    decode_job,
    decode_run,
    decode_session,
    decoder_of,
)
from statemachine.upgrade.version_6_runs import with_waits_for

BATCH_ROWS = 1000
"""The rows that are in memory at once."""
_decode_audit_entry = decoder_of(AuditEntry)
_SAME_ROWS = ("job_runs", "job_backfills", "ended_sessions", "idempotency_times")
_SAME_KEYS: dict[str, Callable[[bytes], object]] = {
    "job_archive": decode_job,
    "job_stats": decoder_of(JobStats),
    "teams": decoder_of(Team),
    "calendars": decoder_of(Calendar),
    "buckets": decoder_of(BucketOwner),
    "proposers": decoder_of(Proposer),
    "idempotency": decode_idempotency,
    # The entries join no series, whose daily allowance would remove some. They expire by age.
    # They do not say which team a token had, and None would show it as a token for all teams.
    "audit": lambda value: replace(_decode_audit_entry(value), caller_team="?"),
}
_FAILURES = (AttemptOutcome.FAILED, AttemptOutcome.TIMED_OUT)


def convert(old: OldTables, state: Transaction) -> None:
    """Fill the empty tables of `state`, for the steps from version 4 on to complete. Raise CorruptState."""
    _convert_meta(old, state)
    _copy_tables(old, state)
    _convert_sessions(old, state)
    _convert_backfills(old, state)
    _convert_access(old, state)
    for ctx, notifications in _in_batches(old, state, "outbox", decoder_of(Notification)):
        state.put_all(zip(notifications, encode_all(notifications.values()), strict=True), db=ctx.tables.outbox)
        for notification in notifications.values():
            add_to_count(state, ctx.tables.outbox_counts, notification.team, 1)
    for ctx, entries in _in_batches(old, state, "ended", decoder_of(RollupEntry)):
        for entry in entries.values():
            ctx.add_rollup_entry(entry)
    for ctx, jobs in _in_batches(old, state, "jobs", decode_job):
        _add_jobs(ctx, jobs)
    for ctx, counts in _in_batches(old, state, "run_counts", int.from_bytes):
        for job_id, used in counts.items():
            job = ctx.job(job_id.decode())
            assert job is not None, "a count is deleted with its job"
            start_budget(ctx, job, used)
    for ctx, runs in _in_batches(old, state, "runs", decode_run):
        for run in runs.values():
            _add_run(ctx, run)


def _in_batches[T](
    old: OldTables, state: Transaction, name: str, decode: Callable[[bytes], T]
) -> Iterator[tuple[ApplyContext, dict[bytes, T]]]:
    """Yield the records of a table by key. Each batch has its own context, which is flushed before the next."""
    rows = old.stored_rows(name)
    while batch := {key: decode(value) for key, value in islice(rows, BATCH_ROWS)}:
        ctx = ApplyContext(state, state.tables, "")
        yield ctx, batch
        ctx.flush()


def _convert_meta(old: OldTables, state: Transaction) -> None:
    meta, tables = dict(old.stored_rows("meta")), state.tables
    state.put_all([(key, meta[key]) for key in (APPLIED_KEY, CLOCK_KEY, OUTBOX_KEY) if key in meta], db=tables.meta)
    if COUNTERS_KEY in meta:
        counters = decode_counters(meta[COUNTERS_KEY])
        state.put(COUNTERS_KEY, encode(replace(counters, dead_by_team={})), db=tables.meta)
        for team, count in counters.dead_by_team.items():
            state.put(team.encode(), U64.pack(count), db=tables.dead_counts)


def _copy_tables(old: OldTables, state: Transaction) -> None:
    for name in _SAME_ROWS:
        for _, rows in _in_batches(old, state, name, bytes):
            state.insert_all(list(rows), list(rows.values()), db=getattr(state.tables, name))
    for name, decode in _SAME_KEYS.items():
        for _, records in _in_batches(old, state, name, decode):
            state.insert_all(list(records), encode_all(records.values()), db=getattr(state.tables, name))


def _convert_sessions(old: OldTables, state: Transaction) -> None:
    """Store the sessions without their claims, which `_add_run` counts."""
    for key, value in old.stored_rows("sessions"):
        session = replace(decode_session(value), held_due=0, held_ahead=0, kinds_due={}, kinds_ahead={})
        state.put(key, encode(session), db=state.tables.sessions)


def _convert_backfills(old: OldTables, state: Transaction) -> None:
    decode = decoder_of(Backfill)
    for key, value in old.stored_rows("backfills"):
        backfill = decode(value)
        state.put(key, encode(backfill), db=state.tables.backfills)
        if backfill.state == "running":
            state.put(key, backfill.team.encode(), db=state.tables.active_backfills)


def _convert_access(old: OldTables, state: Transaction) -> None:
    """Store the tokens and the secrets. A secret has no key fingerprint until the leader has encrypted it again."""
    tables, decode_token, decode_secret = state.tables, decoder_of(Token), decoder_of(Secret)
    for key, value in old.stored_rows("tokens"):
        token = decode_token(value)
        state.put(key, encode(token), db=tables.tokens)
        state.put(pair_key(token.name, token.team or ""), key, db=tables.token_names)
        add_to_count(state, tables.token_counts, token.team, 1)
    for key, value in old.stored_rows("secrets"):
        secret = decode_secret(value)
        state.put(key, encode(secret), db=tables.secrets)
        add_to_count(state, tables.secret_keys, secret.key, 1)


def _add_jobs(ctx: ApplyContext, by_key: dict[bytes, Job]) -> None:
    state, tables, jobs = ctx.transaction, ctx.tables, list(by_key.values())
    state.insert_all(list(by_key), encode_all(jobs), db=tables.jobs)
    index_jobs(ctx, jobs)
    healths: list[HealthChange] = []
    for job in jobs:
        ctx.usage[job.team].jobs += 1
        add_calendar_refs(ctx, job)
        _grant_target(ctx, job)
        if (due_ms := next_tick(state, tables, job)) is not None:
            set_next_due(ctx, job, due_ms)
        stats = read_stats(state, tables, job.job_id)
        healths.append((job, "new", health_of(job, stats, is_late=False)))
        if stats.last_failure_run_id is not None:  # `_add_run` adds the details, unless the run was pruned.
            failure = job_error_of(stats.last_failure_run_id, stats.last_failure_ms or 0, None, None)
            _note_failure(ctx, job.job_id, failure)
    index_health(ctx, healths)


def _grant_target(ctx: ApplyContext, job: Job) -> None:
    """Grant a team the target type of its job. There were no grants, and a cluster with tokens now needs them."""
    if job.target_type in ("noop", *DEFAULT_TARGET_TYPES):
        return
    team = ctx.team_record(job.team) or Team(team=job.team, updated_ms=job.created_ms)
    granted = team.target_types or DEFAULT_TARGET_TYPES
    if job.target_type not in granted:
        team = replace(team, target_types=(*granted, job.target_type))
        ctx.transaction.put(job.team.encode(), encode(team), db=ctx.tables.teams)
        ctx.invalidate_team(job.team)


def _add_run(ctx: ApplyContext, run: Run) -> None:
    if run.state is RunState.DEAD:
        run = _list_dead(ctx, run)
    if run.state not in FINAL_STATES:
        run = _with_withdrawal(ctx, _with_policy(ctx, with_waits_for(run)))
        _index_unfinished(ctx, run)
    if (failure := _last_failure(run)) is not None:
        _note_failure(ctx, run.job_id, failure)
    ctx.put_run(run)


def _with_policy(ctx: ApplyContext, run: Run) -> Run:
    """Return an unfinished run with today's lane and delivery settings."""
    if run.lane:
        run = replace(run, **waiting_fields(ctx, run))
    job = definition_at(ctx, run.job_id, run.job_version)
    if job is None:
        return run
    # The holder of a claim did not commit its start, so the attempt may have begun without a trace.
    commit_start = attempt_policy(job)["commit_start"] and not is_held(run)
    return replace(run, delivery=job.delivery, commit_start=commit_start)


def _with_withdrawal(ctx: ApplyContext, run: Run) -> Run:
    """Mark the run of a changed job. Every change withdrew all the ticks that had not been attempted."""
    job = ctx.job(run.job_id)
    if job is None or job.version == run.job_version or run.retries or not is_tick(run):
        return run
    row = ctx.rows(run.job_id).tick(run.due_ms)
    is_refired = row is not None and unpack_row(row)[0] == job.version
    reason = SkipReason.SUPERSEDED if job.paused_ms is None else SkipReason.PAUSED
    return replace(run, withdrawal=Withdrawal(reason, run.release_ms if is_refired else None))


def _index_unfinished(ctx: ApplyContext, run: Run) -> None:
    for name, key, value in rows_of(run):
        if name == "waiting":
            ctx.waiting.add(key, run.priority)
        else:
            ctx.transaction.put(key, value, db=getattr(ctx.tables, name))
    if is_held(run):
        hold(ctx, run, 1)
    else:
        count_detached(ctx, run, 1)


def _list_dead(ctx: ApplyContext, run: Run) -> Run:
    """Add a run to the dead list under the time of its end, and return it with its `death`."""
    dead_list, dead = dead_changes.dead_list(ctx), dead_run_of(run)
    while dead_list.slice_of(dead) is not None:  # Another run of the job died in the same millisecond.
        dead = replace(dead, stamp=dead.stamp + 1)
    dead_changes.add(ctx, dead)
    status = DeadListStatus(stamp=max(dead_list.status().stamp, dead.stamp))
    ctx.transaction.put(DEAD_LIST_KEY, encode(status), db=ctx.tables.meta)
    ctx.transaction.put(dead_key(run.team, run.run_id), b"", db=ctx.tables.dead_runs)
    return replace(run, death=Death(stamp=dead.stamp, cause=dead.cause))


def _last_failure(run: Run) -> JobError | None:
    if run.state is RunState.DEAD:
        detail = run.attempts[-1].detail if run.attempts else None
        return job_error_of(run.run_id, run.finished_ms or 0, run.reason, detail)
    failed = next((attempt for attempt in reversed(run.attempts) if attempt.outcome in _FAILURES), None)
    return None if failed is None else job_error_of(run.run_id, failed.finished_ms or 0, None, failed.detail)


def _note_failure(ctx: ApplyContext, job_id: str, failure: JobError) -> None:
    """Store a failure as the last one of a live job, unless it has a later one."""
    known = read_error(ctx.transaction, ctx.tables.last_failures, job_id)
    if ctx.job(job_id) is not None and (known is None or known.at_ms <= failure.at_ms):
        ctx.transaction.put(job_id.encode(), encode(failure), db=ctx.tables.last_failures)
