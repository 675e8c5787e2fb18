"""Generate random command histories from small numbers and the machine's current state.

Most commands are valid, so that histories reach deep states. Some are wrong on purpose (an old token, a stale epoch, a
repeated tick) to exercise rejections.
"""

from collections.abc import Callable, Iterator
from random import Random
from typing import Any

from hypothesis import HealthCheck, settings
from hypothesis import strategies as st
from msgspec.structs import asdict

from statemachine.model.job_spec import Notify
from statemachine.model.records import AttemptLease, AttemptOutcome, Calendar, Job, Run, RunState, Team
from statemachine.model.targets import CommandTarget, HttpTarget, NoopTarget
from statemachine.protocol import commands as c
from statemachine.protocol.codec import decode_backfill, decode_run
from statemachine.store.keys import bucket_of
from tests.support.statemachine.driver import Driver

JOBS = tuple("ABCDEFGH")
TEAMS = ("t", "u")
NODES = ("n1", "n2", "n3")
HELD = (RunState.CLAIMED, RunState.RUNNING)
END_OF_TIME_MS = 2**47 - 1
START_MS = 10_000_000
SECOND = 1000
HOUR = 3600 * SECOND
SLOW = settings(deadline=None, suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large])
ABANDON_CAUSES = ("lease_expired", "session_replaced", "node_shutdown", "node_drained", "stale_connection")


class State:
    """A copy of what the generators need to know of the machine's state."""

    def __init__(self, driver: Driver) -> None:
        self.runs = {key.decode(): decode_run(value) for key, value in driver.table("runs").items()}
        self.backfills = {key.decode(): decode_backfill(value) for key, value in driver.table("backfills").items()}
        with driver.read_view() as view:
            known = [job for job_id in JOBS if (job := view.job(job_id))]
            self.jobs = {job.job_id: job for job in known if job.deleted_ms is None}
            self.deleted = {job.job_id: job for job in known if job.deleted_ms is not None}
            self.due = {tick.job_id: tick.due_ms for tick in view.due_until(END_OF_TIME_MS)}
            self.teams = {name: team for name in TEAMS if (team := view.team(name))}
            self.sessions = {session.node: session for session in view.sessions()}
            self.walked = tuple(view.walked_jobs())
            self.ended = view.ended_sessions()
            self.outbox = [(notice.next_ms, notice.number) for notice in view.notifications_until(END_OF_TIME_MS)]
            self.clock_ms = view.clock_ms() or 0
            self._buckets = view.buckets()

    def owner_of(self, job_id: str) -> tuple[str | None, int]:
        """Return the node that owns the job's bucket, and the bucket's epoch."""
        owner = self._buckets[bucket_of(job_id)]
        return owner.node, owner.epoch

    def has_carried_claims(self, node: str) -> bool:
        """Return whether the node holds claims between two of its sessions."""
        return any(run.state in HELD and (run.node, run.session) == (node, 0) for run in self.runs.values())


class Numbers:
    """A sequence of small numbers from which random choices are made."""

    def __init__(self, values: list[int]) -> None:
        self._values = iter(values)

    def below(self, limit: int) -> int:
        return next(self._values, 0) % limit

    def pick(self, choices: Any) -> Any:
        choices = list(choices)
        return choices[self.below(len(choices))]

    def rarely(self) -> bool:
        return self.below(8) == 7


TARGETS = (NoopTarget(), HttpTarget(url="http://a/"), HttpTarget(url="http://a/x"), CommandTarget(argv=("true",)))
NOTIFIES = (
    None,
    Notify(on=("dead", "failed", "recovered", "late", "skipped"), url="http://a", late_s=2),
    Notify(on=("dead", "recovered", "late"), url="http://a", threshold=2, silence_s=3),
    Notify(on=("failed", "skipped"), url="http://a", threshold=3, silence_s=1),
)


def put_job(state: State, numbers: Numbers, now_ms: int) -> c.Command:
    job_id = numbers.pick(JOBS)
    version = state.jobs[job_id].version if job_id in state.jobs else 0
    expected = version if numbers.below(4) else numbers.below(3)
    first_due_ms = (now_ms // SECOND + 1 + numbers.below(3)) * SECOND
    if job_id in state.jobs and not numbers.rarely():  # An edit keeps the job's unfired ticks.
        first_due_ms = min(first_due_ms, _cursor_ms(state, job_id) or first_due_ms)
    job = Job(
        job_id=job_id,
        name=numbers.pick((job_id, job_id, "a", "b")),
        team=TEAMS[JOBS.index(job_id) % 2],
        target=numbers.pick(TARGETS),
        run_on=numbers.pick(({}, {}, {}, {"zone": "eu"}, {"zone": "eu", "disk": "ssd"})),
        priority=numbers.pick((5, 9)),
        max_retries=numbers.below(3),
        delivery=numbers.pick(("at_least_once", "at_least_once", "at_most_once")),
        overlap_policy=numbers.pick(("allow", "allow", "skip", "queue_one", "queue_all", "replace")),
        start_deadline_s=numbers.pick((None, None, None, 1.5, 20)),
        run_timeout_s=numbers.pick((None, None, None, 2.5, 40)),
        max_concurrent=numbers.pick((None, None, None, 1, 2)),
        misfire_policy=numbers.pick(("skip", "skip", "skip", "catch_up")),
        misfire_grace_s=(60.0, 2.0)[JOBS.index(job_id) // 2 % 2],
        timeout_s=(60.0, 150.0)[JOBS.index(job_id) % 2],
        notify=numbers.pick(NOTIFIES),
        pause_on_failure=numbers.pick((None, 1, 2)),
        after_completion=numbers.pick(("keep", "delete")),
        max_runs=numbers.pick((None, None, 1, 3)),
        exclude_calendars=numbers.pick(((), (), ("x",), ("y", "x"))) if numbers.rarely() else (),
        version=expected + 1,
        created_ms=now_ms,
        updated_ms=now_ms,
        first_due_ms=None if numbers.rarely() else first_due_ms,
    )
    return c.PutJob(
        now_ms=now_ms,
        job=job,
        expected_version=expected,
        runs_used=2 if job.priority == 9 and job.max_runs == 3 else 0,
        **_key(numbers),
    )


def _cursor_ms(state: State, job_id: str) -> int | None:
    job = state.jobs[job_id]
    return state.due.get(job_id) if job.paused_ms is None else job.first_due_ms


def _key(numbers: Numbers) -> dict[str, Any]:
    return {
        "idempotency_key": numbers.pick((None, None, "k", "l")),
        "body_digest": numbers.pick((b"one", b"two")),
    }


def delete_job(state: State, numbers: Numbers, now_ms: int) -> c.Command:
    return c.DeleteJob(now_ms=now_ms, job_id=numbers.pick(JOBS), expected_version=numbers.pick((None, None, 1)))


def pause_job(state: State, numbers: Numbers, now_ms: int) -> c.Command:
    return c.PauseJob(
        now_ms=now_ms,
        job_id=numbers.pick(JOBS),
        reason=numbers.pick((None, "why")),
        expected_version=numbers.pick((None, None, 1)),
        **_key(numbers),
    )


def resume_job(state: State, numbers: Numbers, now_ms: int) -> c.Command:
    """Resume from now or from the pause, occasionally leaving a gap."""
    paused = sorted(job_id for job_id, job in state.jobs.items() if job.paused_ms is not None)
    job_id = numbers.pick(paused or JOBS)
    job = state.jobs.get(job_id)
    first_ms = None if job is None or numbers.rarely() else job.first_due_ms
    first_due_ms: int | None = (now_ms // SECOND + 1) * SECOND
    skip = None
    if first_ms is not None and first_ms < now_ms:
        count = 1 + (now_ms - first_ms) // SECOND
        skip = c.FireSkip(from_ms=first_ms, until_ms=first_ms + (count - 1) * SECOND, count=count, reason="paused")
        if numbers.below(2):
            skip, first_due_ms = None, first_ms - SECOND * numbers.below(2)
    return c.ResumeJob(
        now_ms=now_ms,
        job_id=job_id,
        expected_version=(1 if job is None else job.version) + (1 if numbers.rarely() else 0),
        first_due_ms=None if numbers.rarely() else first_due_ms,
        skip=skip,
        **_key(numbers),
    )


def put_calendar(state: State, numbers: Numbers, now_ms: int) -> c.Command:
    calendar = Calendar(name=numbers.pick("xy"), spans=numbers.pick(((), ((1, 2), (4, 4)))))
    return c.PutCalendar(now_ms=now_ms, calendar=calendar, expected_version=numbers.pick((None, 0, 1)))


def delete_calendar(state: State, numbers: Numbers, now_ms: int) -> c.Command:
    return c.DeleteCalendar(now_ms=now_ms, name=numbers.pick("xy"), expected_version=numbers.pick((None, None, 1)))


def start_backfill(state: State, numbers: Numbers, now_ms: int) -> c.Command:
    to_ms = now_ms + numbers.pick((0, 0, 0, SECOND))
    return c.StartBackfill(
        now_ms=now_ms,
        backfill_id=numbers.pick("pqr"),
        job_id=numbers.pick(JOBS),
        from_ms=to_ms - SECOND * (1 + numbers.below(5)),
        to_ms=to_ms,
        args=numbers.pick((None, b"1")),
        overlap_policy=numbers.pick((None, None, "allow", "skip", "queue_one", "replace")),
    )


def step_backfill(state: State, numbers: Numbers, now_ms: int) -> c.Command:
    backfill_id = numbers.pick(sorted(state.backfills) or "p")
    backfill = state.backfills.get(backfill_id)
    expected_ms = now_ms if backfill is None else backfill.next_ms
    job_id = "A" if backfill is None else backfill.job_id
    due_ms: list[int] = []
    next_ms = None
    if backfill is not None and expected_ms is not None:
        due_ms = [expected_ms + SECOND * number for number in range(numbers.below(4))]
        due_ms = [tick_ms for tick_ms in due_ms if tick_ms < backfill.to_ms]
        after_ms = (due_ms[-1] if due_ms else expected_ms) + SECOND
        next_ms = after_ms if after_ms < backfill.to_ms else None
    owner, epoch = state.owner_of(job_id)
    job = state.jobs.get(job_id)
    return c.StepBackfill(
        now_ms=now_ms,
        node=owner or "n1",
        epoch=epoch + (1 if numbers.rarely() else 0),
        backfill_id=backfill_id,
        job_version=(1 if job is None else job.version) + (1 if numbers.rarely() else 0),
        expected_ms=None if numbers.rarely() else expected_ms,
        due_ms=() if numbers.rarely() else tuple(due_ms),
        next_ms=next_ms,
    )


def cancel_backfill(state: State, numbers: Numbers, now_ms: int) -> c.Command:
    return c.CancelBackfill(now_ms=now_ms, backfill_id=numbers.pick("pqr"), reason=numbers.pick((None, "why")))


def command(state: State, numbers: Numbers, now_ms: int) -> c.Command:
    return numbers.pick(GENERATORS)(state, numbers, now_ms)


def put_team(state: State, numbers: Numbers, now_ms: int) -> c.Command:
    name = numbers.pick(TEAMS)
    team = Team(
        team=name,
        max_jobs=numbers.pick((None, None, 2, 3)),
        max_concurrent=numbers.pick((None, None, 0, 1, 2, 3)),
        weight=numbers.pick((1, 1, 2, 3)),
    )
    return c.PutTeam(now_ms=now_ms, team=team, expected_version=_version(state, numbers, name))


def delete_team(state: State, numbers: Numbers, now_ms: int) -> c.Command:
    name = numbers.pick(TEAMS)
    return c.DeleteTeam(now_ms=now_ms, team=name, expected_version=_version(state, numbers, name))


def _version(state: State, numbers: Numbers, team: str) -> int | None:
    version = state.teams[team].version if team in state.teams else 0
    return numbers.pick((None, version, version, version + 1))


def fire(state: State, numbers: Numbers, now_ms: int) -> c.Command:
    items = [_item(state, numbers) for _ in range(1 + numbers.below(3))]
    owners = [state.owner_of(item.job_id)[0] for item in items]
    node = owners[0] if owners[0] is not None and not numbers.rarely() else numbers.pick(NODES)
    return c.Fire(now_ms=now_ms, node=node, items=tuple(items))


def _item(state: State, numbers: Numbers) -> c.FireItem:
    job_id = numbers.pick(sorted(state.due) or JOBS)
    expected_ms = state.due.get(job_id, 5 * SECOND) - (SECOND if numbers.rarely() else 0)
    version = state.jobs[job_id].version if job_id in state.jobs else 1
    runs, skips, next_ms = [], [], expected_ms
    for _ in range(1 + numbers.below(3)):
        count = numbers.below(4)
        if count == 3:
            reason = numbers.pick(("misfire", "superseded", "deadline: late"))
            first, second = (f"{at_ms:012x}-{job_id}" in state.runs for at_ms in (next_ms, next_ms + SECOND))
            known = {"recorded": first + second, "offset_ms": first * SECOND}
            skips.append(c.FireSkip(from_ms=next_ms, until_ms=next_ms + SECOND, count=2, reason=reason, **known))
            next_ms += 2 * SECOND
        else:
            release_ms = next_ms + 100 * count
            runs.append(c.FireRun(due_ms=next_ms, release_ms=release_ms, catch_up=numbers.rarely()))
            next_ms += SECOND
    return c.FireItem(
        job_id=job_id,
        expected_ms=expected_ms,
        version=version + (1 if numbers.rarely() else 0),
        epoch=state.owner_of(job_id)[1] + (1 if numbers.rarely() else 0),
        runs=tuple(runs),
        skips=tuple(skips),
        next_ms=None if numbers.rarely() else next_ms,
    )


def run_now(state: State, numbers: Numbers, now_ms: int) -> c.Command:
    policy = numbers.pick((None, None, None, "allow", "skip", "queue_one", "queue_all", "replace"))
    args = numbers.pick((None, b"1"))
    job_id, nonce = numbers.pick(JOBS), numbers.pick("xy")
    return c.RunNow(now_ms=now_ms, job_id=job_id, nonce=nonce, args=args, overlap_policy=policy)


def release(state: State, numbers: Numbers, now_ms: int) -> c.Command:
    states = (RunState.SCHEDULED, RunState.RETRYING) if numbers.below(3) else (RunState.RUNNING,)
    run_id, token = _target(state, numbers, *states)
    return c.Release(now_ms=now_ms, run_id=run_id, token=token)


def start(state: State, numbers: Numbers, now_ms: int) -> c.Command:
    run_id, token = _target(state, numbers, *HELD)
    intent, lease = not numbers.below(2), None if numbers.rarely() else AttemptLease(length_ms=60 * SECOND)
    return c.Start(now_ms=now_ms, run_id=run_id, token=token, started_ms=now_ms, intent=intent, lease=lease)


def abandon(state: State, numbers: Numbers, now_ms: int) -> c.Command:
    run_id, token = _target(state, numbers, *HELD)
    return c.Abandon(now_ms=now_ms, run_id=run_id, token=token, cause=numbers.pick(ABANDON_CAUSES))


def finish(state: State, numbers: Numbers, now_ms: int) -> c.Command:
    run_id, token = _target(state, numbers, *HELD)
    outcomes = (AttemptOutcome.SUCCEEDED, AttemptOutcome.FAILED, AttemptOutcome.TIMED_OUT, AttemptOutcome.CANCELLED)
    report = c.Finish(
        now_ms=now_ms,
        run_id=run_id,
        token=token,
        outcome=numbers.pick((*outcomes, AttemptOutcome.TIMED_OUT)),
        status=numbers.pick((None, 200)),
        started_ms=now_ms - numbers.pick((0, 0, 0, 55 * SECOND)),
        finished_ms=now_ms,
        retry_at_ms=now_ms + SECOND * numbers.below(3),
        log_bytes=numbers.pick((None, 7)),
    )
    is_answered = report.status is not None or report.outcome is AttemptOutcome.SUCCEEDED
    return report if is_answered else c.FinishFailed(**asdict(report), is_unconfirmed=True)


def withdraw(state: State, numbers: Numbers, now_ms: int) -> c.Command:
    run_id, token = _target(state, numbers, RunState.CLAIMED)
    return c.Withdraw(now_ms=now_ms, run_id=run_id, token=token, reason=numbers.pick((None, "superseded", "deadline")))


def detach(state: State, numbers: Numbers, now_ms: int) -> c.Command:
    run_id, token = _target(state, numbers, *HELD)
    return c.Detach(
        now_ms=now_ms,
        run_id=run_id,
        token=token,
        started_ms=now_ms,
        left_ms=SECOND * (1 + numbers.below(60)),
        heartbeat_ms=SECOND * (1 + numbers.below(10)),
        backoff_ms=SECOND * numbers.below(3),
        log_bytes=numbers.pick((None, 7)),
    )


def heartbeat(state: State, numbers: Numbers, now_ms: int) -> c.Command:
    run_id, token = _target(state, numbers, RunState.RUNNING)
    return c.Heartbeat(now_ms=now_ms, run_id=run_id, token=token, progress=numbers.pick((None, "half")))


def complete(state: State, numbers: Numbers, now_ms: int) -> c.Command:
    finished = (RunState.SUCCEEDED, RunState.RETRYING, RunState.DEAD)
    run_id, token = _target(state, numbers, *(HELD if numbers.below(4) else finished))
    outcome = numbers.pick((AttemptOutcome.SUCCEEDED, AttemptOutcome.FAILED))
    retry_at_ms = now_ms + SECOND * numbers.below(3)
    log: dict[str, Any] = numbers.pick(({}, {"log_node": "n2", "log_bytes": 3}))
    return c.Complete(
        now_ms=now_ms, run_id=run_id, token=token, outcome=outcome, detail="x", retry_at_ms=retry_at_ms, **log
    )


def cancel_run(state: State, numbers: Numbers, now_ms: int) -> c.Command:
    run_id, _ = _target(state, numbers, *HELD, RunState.SCHEDULED, RunState.QUEUED, RunState.RETRYING)
    return c.CancelRun(now_ms=now_ms, run_id=run_id, reason=numbers.pick((None, "why")))


def redrive(state: State, numbers: Numbers, now_ms: int) -> c.Command:
    return c.Redrive(now_ms=now_ms, run_id=_target(state, numbers, RunState.DEAD)[0])


def deadline(state: State, numbers: Numbers, now_ms: int) -> c.Command:
    """Return a Deadline, usually for a run that has one and sometimes with the wrong time."""
    bounded = sorted(run_id for run_id, run in state.runs.items() if (run.start_by_ms or run.end_by_ms) is not None)
    run_id = numbers.pick(bounded or sorted(state.runs) or [f"{5000:012x}-A"])
    run = state.runs.get(run_id)
    times = [5000] if run is None else [run.start_by_ms, run.end_by_ms, run.release_ms]
    return c.Deadline(now_ms=now_ms, run_id=run_id, at_ms=numbers.pick([at_ms for at_ms in times if at_ms is not None]))


def _target(state: State, numbers: Numbers, *states: RunState) -> tuple[str, int]:
    """Pick a run in one of the states, and its token. Occasionally pick another run or an old token."""
    fitting = sorted(run_id for run_id, run in state.runs.items() if run.state in states)
    if not fitting or numbers.rarely():
        fitting = sorted(state.runs) or [f"{5000:012x}-A"]
    run_id = numbers.pick(fitting)
    run: Run | None = state.runs.get(run_id)
    token = 0 if run is None else run.token
    return run_id, max(0, token - 1) if numbers.rarely() else token


def open_session(state: State, numbers: Numbers, now_ms: int) -> c.Command:
    node = numbers.pick(NODES)
    last = state.sessions[node].incarnation if node in state.sessions else 0
    return c.OpenSession(
        now_ms=now_ms,
        node=node,
        incarnation=last + (0 if numbers.rarely() else 1),
        http="h",
        raft="r",
        slots=numbers.below(4),
        ahead=numbers.below(4),
        version="v",
        tzdata="z",
        kind_slots=numbers.pick(({}, {}, {"http": 1}, {"http": 0, "container": 3}, {"noop": 1})),
        tags=numbers.pick(({}, {"zone": "eu"}, {"zone": "us", "disk": "ssd"}, {"zone": "eu", "disk": "ssd"})),
        takes_buckets=not numbers.rarely(),
    )


def renew_session(state: State, numbers: Numbers, now_ms: int) -> c.Command:
    node = numbers.pick(NODES)
    incarnation, renewal = _session_numbers(state, node)
    return c.RenewSession(
        now_ms=now_ms,
        node=node,
        incarnation=max(0, incarnation + numbers.pick((0, 0, 0, 0, -1, 1))),
        renewal=max(0, renewal + numbers.pick((1, 1, 1, 0, -1))),
        draining=numbers.rarely(),
        down=numbers.pick(((), (), (), ("http",), ("noop", "container"))),
    )


def report_notification(state: State, numbers: Numbers, now_ms: int) -> c.Command:
    pending = sorted(state.outbox)
    at_ms, number = numbers.pick(pending) if pending and not numbers.rarely() else (now_ms, 0)
    return c.ReportNotification(now_ms=now_ms, at_ms=at_ms, number=number, error=numbers.pick((None, "no")))


def prune_runs(state: State, numbers: Numbers, now_ms: int) -> c.Command:
    job_id = numbers.pick(JOBS)
    job = state.jobs.get(job_id) or state.deleted.get(job_id)
    runs = sorted(run.run_id for run in state.runs.values() if run.job_id == job_id or numbers.rarely())
    item = c.PruneItem(
        job_id=job_id,
        version=(0 if job is None else job.version) + numbers.rarely(),
        run_ids=tuple(run_id for run_id in runs if numbers.below(4)),
        versions=numbers.pick((True, False)),
        job=numbers.pick((True, False)),
        backfills=tuple(sorted(state.backfills)) if numbers.below(2) else (),
    )
    return c.PruneRuns(now_ms=now_ms, items=(item,))


def suspect_session(state: State, numbers: Numbers, now_ms: int) -> c.Command:
    node = numbers.pick(NODES)
    incarnation, renewal = _session_numbers(state, node)
    return c.SuspectSession(
        now_ms=now_ms,
        node=node,
        incarnation=incarnation + (1 if numbers.rarely() else 0),
        renewal=max(0, renewal - (1 if numbers.rarely() else 0)),
    )


def expire_session(state: State, numbers: Numbers, now_ms: int) -> c.Command:
    node = numbers.pick(NODES)
    incarnation, renewal = _session_numbers(state, node)
    if state.ended and numbers.below(2):
        node, incarnation = numbers.pick(sorted(state.ended))
    return c.ExpireSession(
        now_ms=now_ms,
        node=node,
        incarnation=incarnation + (1 if numbers.rarely() else 0),
        renewal=max(0, renewal - (1 if numbers.rarely() else 0)),
    )


def expire_leases(state: State, numbers: Numbers, now_ms: int) -> c.Command:
    node = numbers.pick([name for name in NODES if state.has_carried_claims(name)] or NODES)
    incarnation, renewal = _session_numbers(state, node)
    held = sorted(run_id for run_id, run in state.runs.items() if run.state in HELD)
    return c.ExpireLeases(
        now_ms=now_ms,
        node=node,
        incarnation=incarnation + numbers.rarely(),
        renewal=max(0, renewal - numbers.rarely()),
        run_ids=tuple(run_id for run_id in held if numbers.below(4)),
    )


def _session_numbers(state: State, node: str) -> tuple[int, int]:
    session = state.sessions.get(node)
    return (0, 0) if session is None else (session.incarnation, session.renewal)


def assign_buckets(state: State, numbers: Numbers, now_ms: int) -> c.Command:
    node = numbers.pick((*NODES, *NODES, None))
    moves = []
    for job_id in JOBS:
        if numbers.below(2):
            epoch = state.owner_of(job_id)[1] + (1 if numbers.rarely() else 0)
            moves.append(c.BucketMove(bucket=bucket_of(job_id), expected_epoch=epoch, node=node))
    return c.AssignBuckets(now_ms=now_ms, moves=tuple(moves))


GENERATORS: tuple[Callable[[State, Numbers, int], c.Command], ...] = (
    put_job,
    put_job,
    put_job,
    delete_job,
    put_team,
    delete_team,
    put_calendar,
    delete_calendar,
    start_backfill,
    step_backfill,
    step_backfill,
    step_backfill,
    cancel_backfill,
    pause_job,
    pause_job,
    resume_job,
    resume_job,
    fire,
    fire,
    fire,
    fire,
    fire,
    fire,
    run_now,
    release,
    release,
    start,
    start,
    abandon,
    finish,
    finish,
    finish,
    withdraw,
    detach,
    detach,
    heartbeat,
    complete,
    complete,
    cancel_run,
    deadline,
    deadline,
    redrive,
    redrive,
    open_session,
    renew_session,
    renew_session,
    report_notification,
    prune_runs,
    suspect_session,
    expire_session,
    expire_leases,
    assign_buckets,
)


def initial_commands(now_ms: int) -> list[c.Command]:
    """Return commands that open two small sessions and give n1 the buckets of all jobs."""
    capacity = {"http": "h", "raft": "r", "slots": 2, "ahead": 2, "version": "v", "tzdata": "z"}
    moves = tuple(c.BucketMove(bucket=bucket_of(job_id), expected_epoch=0, node="n1") for job_id in JOBS)
    return [
        *(c.OpenSession(now_ms=now_ms, node=node, incarnation=1, **capacity) for node in NODES[:2]),
        c.SetClock(now_ms=now_ms),
        c.AssignBuckets(now_ms=now_ms, moves=moves),
    ]


PROPOSALS = st.lists(st.lists(st.integers(0, 255), min_size=4, max_size=60), min_size=1, max_size=60)
"""A history: for each proposal, the numbers that determine its commands."""


def commands(state: State, values: list[int], now_ms: int) -> tuple[list[c.Command], str, int]:
    """Return one to three commands, their proposer and the true time. The proposer's clock may be skewed."""
    numbers = Numbers(values)
    now_ms += (0, 10, 100, 500, SECOND, 3 * SECOND, SECOND, 30 * SECOND)[numbers.below(8)]
    node = numbers.pick(NODES)
    wrong_ms = numbers.pick((-HOUR, -20 * SECOND, -2 * SECOND, 2 * SECOND, 20 * SECOND, HOUR)) * numbers.rarely()
    sent = [command(state, numbers, now_ms + wrong_ms) for _ in range(1 + numbers.below(3))]
    # The leader advances the clock of an idle cluster, unless it is late.
    times_ms = () if numbers.rarely() else range(state.clock_ms + 8 * SECOND, now_ms, 8 * SECOND)
    return [*(c.SetClock(now_ms=at_ms, synced=NODES[:2]) for at_ms in times_ms), *sent], node, now_ms


def ticking_commands(state: State, values: list[int], now_ms: int) -> tuple[list[c.Command], str, int]:
    """Like `commands`, but also fire and release the due ticks. They outnumber the slots, so runs become overdue."""
    sent, node, now_ms = commands(state, values, now_ms)
    if len(state.due) < 3:
        sent.append(put_job(state, Numbers(values[::-1]), now_ms))
    for job_id, due_ms in sorted(state.due.items()):
        if due_ms > now_ms + SECOND:
            continue
        owner, epoch = state.owner_of(job_id)
        item = c.FireItem(
            job_id=job_id,
            expected_ms=due_ms,
            version=state.jobs[job_id].version,
            epoch=epoch,
            runs=(c.FireRun(due_ms=due_ms, release_ms=due_ms),),
            next_ms=(max(due_ms, now_ms) // SECOND + 1) * SECOND,
        )
        sent.append(c.Fire(now_ms=now_ms, node=owner or node, items=(item,)))
    for run_id, run in sorted(state.runs.items()):
        if run.state is RunState.SCHEDULED and run.release_ms <= now_ms:
            sent.append(c.Release(now_ms=now_ms, run_id=run_id, token=run.token))
    return sent, node, now_ms


def random_history(seed: int) -> list[list[int]]:
    """Return a history that is longer than those Hypothesis generates."""
    numbers = Random(seed)
    return [[numbers.randrange(256) for _ in range(60)] for _ in range(150)]


def proposals(
    driver: Driver, history: list[list[int]], generate: Callable[..., tuple[list[c.Command], str, int]] = commands
) -> Iterator[tuple[list[c.Command], str, int]]:
    """Yield the commands, proposer and true time of each proposal. Apply each one before taking the next."""
    now_ms = START_MS
    yield initial_commands(now_ms), "n1", now_ms
    for values in history:
        sent, node, now_ms = generate(State(driver), values, now_ms)
        yield sent, node, now_ms
