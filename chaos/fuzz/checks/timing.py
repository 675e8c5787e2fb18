"""Check when attempts reached their targets: start delay, deadlines, backoff, timeouts and dispatch order.

Only runs that no fault or request disturbed are checked, and only against fields that did not change meanwhile.
"""

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import pairwise, permutations
from math import inf

from chaos.fuzz.model import AHEAD_MS, PROMPT_MS, Finding, JobModel, Model, Revision, Span
from chaos.fuzz.scenario import EPOCH_MS, Json, second
from chaos.fuzz.target import Call
from chaos.history.allowances import JITTER_S, ROUNDING_S
from chaos.history.events import QuotaSet
from chaos.history.lifetimes import Lifetime, attempts_of
from chaos.history.periods import ALWAYS, NEVER, Periods, at_least, during, union
from chaos.model import backoff
from chaos.model import job as policies
from chaos.model.overdue import place
from chaos.model.waiting import idle
from node.base.clock import unix_ms

ROUNDING_MS = 1000 * ROUNDING_S


@dataclass(frozen=True)
class _Run:
    job: JobModel
    record: Json
    calls: list[Call]
    judged: policies.Job
    life: Lifetime

    @property
    def due_ms(self) -> int:
        return unix_ms(self.record["due_at"])

    @property
    def start_ms(self) -> int:
        return self.calls[0].at_ms

    def under(self, *fields: str) -> Revision | None:
        """Return a revision with the values that these fields had throughout the run, or None if they changed."""
        first_ms, last_ms = min(self.due_ms, self.start_ms) - PROMPT_MS, self.calls[-1].at_ms
        first, *rest = self.job.revisions_during(first_ms, last_ms)
        return first if all(one[name] == first[name] for one in rest for name in fields) else None

    def is_changed(self, first_ms: int, last_ms: int) -> bool:
        return any(one.started.meets(first_ms - PROMPT_MS, last_ms) for one in self.job.revisions[1:])

    @property
    def release_ms(self) -> int | None:
        """The time from which a tick may start, or None unless one revision was in force from then until it started."""
        for one in self.job.revisions:
            if one.started.last_ms + PROMPT_MS < self.due_ms and self.start_ms < one.ended.first_ms:
                return (
                    self.judged.history.wall_ms(self.judged.due(self.life).latest_s)
                    if self.record["kind"] == "scheduled"
                    else None
                )
        return None

    def __str__(self) -> str:
        return f"job {self.job.name}: the run due at {second(self.due_ms)}"


def check_timing(model: Model, judged: policies.Model) -> Iterator[Finding]:
    """Yield a finding for each attempt that started or ended too early or too late."""
    runs = list(_undisturbed_runs(model, judged))
    for run in runs:
        for check, detail in (*_check_deadline(run), *_check_retries(model, run), *_check_timeouts(model, run)):
            yield Finding(check, f"{run} {detail}")
    for run in _redriven_runs(model, judged):
        yield from (Finding(check, f"{run} {detail}") for check, detail in _check_retries(model, run))
    yield from _check_order(runs)
    for job in model.jobs.values():
        yield from _check_starts(model, job, judged.jobs[job.job_id])


def _undisturbed_runs(model: Model, judged: policies.Model) -> Iterator[_Run]:
    calls = defaultdict(list)
    for call in model.calls:
        calls[call.assignment.run_id].append(call)
    lives = {life.run.run_id: life for life in judged.lifetimes}
    touched = " ".join(path for _, path, _ in model.writes if not path.endswith(":heartbeat"))
    for job in model.jobs.values():
        for run_id, record in () if model.may_fail_unsent(job) or job.quarantines else job.runs.items():
            if not calls[run_id]:
                continue
            run = _Run(job, record, calls[run_id], judged.jobs[job.job_id], lives[run_id])
            is_redriven = record["attempt"] > 1 and "/v1/runs:redrive" in touched
            if not is_redriven and record.get("parent_run_id", run_id) not in touched:
                end_ms = unix_ms(record["finished_at"]) if record["finished_at"] else inf
                if not model.has_fault(run.due_ms - AHEAD_MS, end_ms):
                    yield run


def _redriven_runs(model: Model, judged: policies.Model) -> Iterator[_Run]:
    """Yield each run with its calls since a redrive, unless a fault or another request disturbed it."""
    touched = " ".join(path for _, path, _ in model.writes if not path.endswith((":heartbeat", ":redrive")))
    for job in model.jobs.values():
        for life in () if model.may_fail_unsent(job) or job.quarantines else judged.jobs[job.job_id].runs:
            if not life.is_redrive or life.parent_id in touched or life.run.run_id not in job.runs:
                continue
            tokens = {attempt.claim.token for attempt in life.attempts}
            calls = [one for one in model.calls_by_run(job)[life.run.run_id] if one.assignment.fence_token in tokens]
            if calls and not model.has_fault(judged.history.wall_ms(life.created_s), calls[-1].at_ms):
                yield _Run(job, job.runs[life.run.run_id], calls, judged.jobs[job.job_id], life)


def _check_deadline(run: _Run) -> Iterator[Finding]:
    release_ms, revision = run.release_ms, run.under("start_deadline_s")
    if release_ms is None or revision is None:
        return
    if run.start_ms > release_ms + 1000 * (revision["start_deadline_s"] or inf) + PROMPT_MS:
        yield Finding("late-start", f"started at {second(run.start_ms)}, after its deadline")


def _check_starts(model: Model, job: JobModel, judged: policies.Job) -> Iterator[Finding]:
    """Check that a run which the model lets start does so, unless it lacks something that jobs share."""
    for life in () if model.may_fail_unsent(job) else judged.runs:
        if (waited := idle(judged, life)).seconds > judged.step_s:
            lacking = union(_lacking(model, job, one, waited) for one in job.revisions)
            limit_s = judged.step_s * (2 if waited & lacking or job.has_overlap_limit else 1)
            if (idle_s := (waited - lacking).seconds) > limit_s:
                yield Finding("late-start", f"job {job.name}: {life} waited for {idle_s} s with nothing in its way")


def _lacking(model: Model, job: JobModel, revision: Revision, waited: Periods) -> Periods:
    """Return when a run may have lacked a node, its destination, or room in its team or group, under one revision."""
    in_force = _during(revision.started.first_ms, revision.ended.last_ms)
    first_ms, last_ms = (EPOCH_MS + 1000 * at_s for at_s in (waited.first_s, waited.last_s))
    if not in_force & waited or not model.may_lack(job, revision, first_ms, last_ms):
        return NEVER
    team = [other for other in model.jobs.values() if other.team == job.team]
    if model.has_fault(0, last_ms) or any(model.may_fail_unsent(other) or other.quarantines for other in team):
        return in_force  # Attempts may have used places without a call.
    if model.is_throttled(job, revision, last_ms):
        return in_force
    lacking = _during(0, model.first_node_ms(revision))
    for settings in model.values(f"/v1/teams/{job.team}", first_ms - PROMPT_MS, last_ms):
        if quota := settings.get("max_concurrent"):  # Claims ahead of time may use half.
            lacking |= at_least(quota - quota // 2, _attempts(model, team))
            lacking |= at_least(quota, [*_attempts(model, team), *_claims_under_earlier_quotas(model, job.team)])
    members = [other for other in team if revision["group"] in other.ever("group")]
    attempts = list(_attempts(model, members))
    changes = model.groups().get((job.team, revision["group"]), [])
    for (since, settings), (until, _) in pairwise([*changes, (Span(inf, inf), {})]):
        closed = ALWAYS if settings.get("paused") else NEVER
        if limit := settings.get("max_concurrent"):
            closed |= at_least(limit, attempts)
        if rate := settings.get("max_per_s"):
            closed |= union(during(one.first_s, one.first_s + 1 / rate) for one in attempts)
            closed |= _without_node(model, members, revision["group"])  # Such a run "may leave its turn unused".
        lacking |= closed & _during(since.first_ms, until.last_ms)
    return lacking & in_force


def _claims_under_earlier_quotas(model: Model, team: str) -> Iterator[Periods]:
    """Yield the time until its start of each claim that preceded a change of the quota. These may fill all of it."""
    assert model.history is not None
    quotas = (one for one in model.history.truth if isinstance(one, QuotaSet) and one.team == team)
    changes_s = [one.at_s for one in quotas]
    job_ids = {job.job_id for job in model.jobs.values() if job.team == team}
    for attempt in attempts_of(model.history).values():
        if attempt.claim.job_id in job_ids:
            changed_s = next((at_s for at_s in changes_s if at_s >= attempt.claim.at_s), inf)
            yield during(changed_s, min(attempt.start_s, attempt.freed_s))


def _without_node(model: Model, jobs: list[JobModel], group: str) -> Periods:
    """Return when one of these jobs was in the group, and no node matched it."""
    revisions = (one for job in jobs for one in job.revisions if one["group"] == group)
    return union(_during(one.started.first_ms, min(one.ended.last_ms, model.first_node_ms(one))) for one in revisions)


def _attempts(model: Model, jobs: list[JobModel]) -> Iterator[Periods]:
    """Yield the period of each call of these jobs. One without a result may keep its place until its run ends."""
    records = {job.job_id: job.runs for job in jobs}
    for call in model.calls:
        if (runs := records.get(call.assignment.job_id)) is not None:
            until_ms = call.at_ms + call.duration_ms
            if call.outcome not in ("succeeded", "failed") or call.is_unconfirmed:
                finished_at = runs.get(call.assignment.run_id, {}).get("finished_at")
                until_ms = unix_ms(finished_at) if finished_at else inf
            yield _during(call.at_ms, until_ms + 1000 * JITTER_S)


def _during(first_ms: float, last_ms: float) -> Periods:
    return during((first_ms - EPOCH_MS) / 1000, (last_ms - EPOCH_MS) / 1000)


def _check_retries(model: Model, run: _Run) -> Iterator[Finding]:
    """Check that a retry waits for its lock, and otherwise for no longer than its backoff."""
    job = run.under(*backoff.Backoff._fields, "run_on")
    refusals = model.refusals(run.job)
    for failures, (before, call) in enumerate(pairwise(run.calls), start=1):
        if job is None or before.outcome not in ("failed", "timed_out"):
            continue
        may_end_wait = before in refusals or run.under("target") is None
        if may_end_wait and run.is_changed(before.at_ms, call.at_ms):
            continue  # An edit, such as a new target, can end the wait.
        delay = backoff.delay(job.backoff, failures, before.retry_after_s)
        first_ms, last_ms = (before.at_ms + before.duration_ms + 1000 * delay_s for delay_s in delay)
        if before.is_unconfirmed and _is_locked(run.job):
            lease_s, timeout_s = (min(run.job.ever(name)) for name in ("lease_s", "timeout_s"))
            free_ms = before.at_ms + max(before.duration_ms + 1000 * lease_s, 1000 * timeout_s)
            first_ms = max(first_ms, free_ms)
            if call.at_ms < free_ms - ROUNDING_MS:
                yield Finding("lock", f"was retried at {second(call.at_ms)}, but locked until {second(free_ms)}")
        if before in refusals:
            last_ms += model.return_ms(first_ms, call.at_ms)
        if call.at_ms > last_ms + PROMPT_MS and not model.may_wait(run.job, job, before.at_ms, call.at_ms):
            yield Finding("late-retry", f"was retried at {second(call.at_ms)}, not by {second(last_ms)}")


def _is_locked(job: JobModel) -> bool:
    """Return True if the job has always had a concurrency limit of one."""
    return "allow" not in job.ever("overlap_policy") and set(job.ever("max_concurrent")) <= {1}


def _check_timeouts(model: Model, run: _Run) -> Iterator[Finding]:
    if (job := run.under("run_timeout_s", "timeout_s", "target")) is None:
        return
    deadline_ms = run.start_ms + 1000 * (job["run_timeout_s"] or inf)
    attempts = {attempt["attempt"]: attempt for attempt in run.record["attempts"]}
    for call in run.calls:
        seen = call.assignment
        if call.at_ms + 1000 * seen.timeout_s > deadline_ms + PROMPT_MS:
            yield Finding("run-timeout", f"had {seen.timeout_s} s left at {second(call.at_ms)}")
        if call.outcome == "accepted" and job["run_timeout_s"] is None and seen.attempt in attempts:
            attempt = attempts[seen.attempt]
            ended_ms = unix_ms(attempt["finished_at"])
            path = f"/v1/runs/{seen.run_id}:heartbeat"
            beats = [at_ms for at_ms, written, _ in model.writes if written == path and at_ms < ended_ms]
            silent_ms = max([call.at_ms + call.duration_ms, *beats]) + 1000 * (job["target"]["heartbeat_s"] or inf)
            expiry_ms = min(call.at_ms + 1000 * job["timeout_s"], silent_ms)
            if attempt["outcome"] == "timed_out" and not -ROUNDING_MS <= ended_ms - expiry_ms <= 2 * PROMPT_MS:
                yield Finding("async-timeout", f"timed out at {second(ended_ms)}, not {second(expiry_ms)}")


def _check_order(runs: list[_Run]) -> Iterator[Finding]:
    """Check that runs that waited for their team's quota started by priority, and then by their place in line."""
    waited = [
        (run, -job["priority"], release_ms, place(run.judged, run.life))
        for run in runs
        if (release_ms := run.release_ms) is not None and run.start_ms > release_ms + PROMPT_MS
        if (job := run.under("priority")) and not run.job.has_overlap_limit and not run.job.ever("max_runs")
        if not run.job.ever("group")
    ]
    for (run, priority, _, own_place), (other, other_priority, other_release_ms, other_place) in permutations(
        waited, 2
    ):
        was_waiting = other_release_ms + PROMPT_MS < run.start_ms < other.start_ms - PROMPT_MS
        is_ahead = (other_priority, other_place.latest_s) < (priority, own_place.earliest_s)
        if run.job.team == other.job.team and is_ahead and was_waiting:
            yield Finding("dispatch-order", f"{run} started before {other}")
