"""The documented reasons for which a due run may wait, and the periods in which each applied.

Limits come from the clients' requests. The log tells which runs used them up, and progress.py holds those runs to the
same rules, so a run that keeps a place for too long is reported itself.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator
from functools import cache
from itertools import zip_longest
from math import ceil, inf

from chaos.checkers.groups import CLAIM_AHEAD_S
from chaos.history.allowances import JITTER_S, Allowance
from chaos.history.application import TASK_LIMITS
from chaos.history.conditions import RECOVERED_S
from chaos.history.events import History, QuotaSet
from chaos.history.lifetimes import Attempt, Lifetime, attempts_of
from chaos.history.periods import NEVER, Periods, at_least, during, union
from chaos.history.queries import latest_state
from chaos.model import job as model
from chaos.model.overlap import limit_of
from chaos.model.waiting import may_be_held
from statemachine.model.records import Job
from statemachine.model.targets import TaskTarget

PROBE_S = Allowance(15.0)
AVOIDED_S = Allowance(300.0)
RETURNS_PER_S = Allowance(10)
OVERLOAD_STATUSES = (429, 503)
CALLS_INITIAL = Allowance(10)
THROTTLED_S = Allowance(16.0)
"""A node measures a destination again after this time."""
SLOW_TIMEOUTS = Allowance(3)
SLOW_SUCCESSES = Allowance(12)
SLOW_SHARE = Allowance(0.25)


class Obstacles:
    """The lifetimes of a history, and what stood in the way of each."""

    def __init__(self, history: History) -> None:
        self.history = history
        self._model = model.Model(history)
        self.conditions = self._model.conditions
        self.lifetimes = self._model.lifetimes
        self.by_job: defaultdict[str, list[Lifetime]] = defaultdict(list)
        for life in self.lifetimes:
            self.by_job[life.job.job_id].append(life)
        self._attempts = list(attempts_of(history).values())
        self._jobs = latest_state(history).jobs
        self._poll_s = JITTER_S + 2 * history.commit_s
        """Time for a task worker to take a place that has become free. A node gets it in the same commit."""
        self._cached: Callable[..., Periods] = cache(lambda method, *arguments: method(*arguments))

    def of_job(self, life: Lifetime) -> Periods:
        """Return when the run could not compete with the runs of other jobs."""
        return may_be_held(self.model_of(life), life) | self.unavailable(life)

    def model_of(self, life: Lifetime) -> model.Job:
        return self._model.jobs[life.job.job_id]

    def limit_of(self, life: Lifetime) -> float:
        """Return the run's concurrency limit, which no workload edits."""
        return limit_of(life, self.model_of(life).timeline.versions[-1].definition)

    def of_limits(self, life: Lifetime) -> Periods:
        """Return when a limit that the run shares with other jobs was used up. A claim has passed all but the slots."""
        job = life.job
        found = self._cached(self._quota, job.team)
        if job.group is not None:
            found |= self._cached(self._group, job.group)
        if isinstance(job.target, TaskTarget):
            found |= self._cached(self._task, job.target.task)
        elif job.target.destination() is not None:
            found |= self._cached(self._slow, job.team, job.target.destination())
        found -= life.claimed
        for one in life.attempts if job.target_type == "http" else ():
            claimed = during(one.start_s, one.call.at_s if one.call else one.freed_s)
            found |= claimed & self._cached(self._throttled, one.claim.node, job.target.destination())
        return found if isinstance(job.target, TaskTarget) else found | self._no_slot(life)

    def unavailable(self, life: Lifetime) -> Periods:
        """Return when the run, or one of its group, may have waited for its destination or for the next probe."""
        if life.job.target_type != "http":
            return NEVER
        jobs = [job for job in self._jobs.values() if job.group == life.job.group] if life.job.group else [life.job]
        return union(self._cached(self._unavailable, job.job_id) for job in jobs)

    def _unavailable(self, job_id: str) -> Periods:
        longer_s = self._jobs[job_id].timeout_s + PROBE_S  # A probe may be connecting when the fault ends.
        cut = {node: self.conditions.without_egress(node, longer_s) for node in self.conditions.first_sessions}
        return self.on_all_nodes(job_id, cut.__getitem__) & union(cut.values())

    def return_s(self, job: Job, backoff: Periods) -> float:
        """Return how long a refused run may wait for its turn after a backoff: one round for every ten waiting runs."""
        waiting = sum(
            bool(backoff & during(one.freed_s, after.claim.at_s if after else life.end_s))
            for life in self.lifetimes
            if (life.job.team, life.job.target.destination()) == (job.team, job.target.destination())
            for one, after in zip_longest(life.attempts, life.attempts[1:])
            if one.is_refused
        )
        return ceil(waiting / RETURNS_PER_S)

    def holds_lock(self, life: Lifetime, attempt: Attempt) -> bool:
        """Return whether a concurrency limit of one, of its job or its group, may have applied to the attempt."""
        held = during(attempt.claim.at_s, attempt.freed_s)
        puts = self.conditions.in_force(self.conditions.requests(life.job.group, "put_group"))
        limits = [op.settings.max_concurrent for op, when in puts if op.settings and when & held]
        return 1 in (*limits, *map(self.limit_of, self.by_job[life.job.job_id]))

    def _no_slot(self, life: Lifetime) -> Periods:
        def unusable(node: str) -> Periods:
            avoided = self._cached(self._avoided, node) if life.job.target_type == "http" else NEVER
            return self._cached(self._full, node) | avoided

        return self.on_all_nodes(life.job.job_id, unusable)

    def _avoided(self, node: str) -> Periods:
        """Return when runs may avoid a node that could not connect. A probe that makes no call doubles that time."""
        attempts = [one for one in self._attempts_of(lambda job: job.target_type == "http") if one.claim.node == node]
        uncalled_s = sorted(one.claim.at_s for one in attempts if not one.call)
        # If another node is the first to see a destination come back, the fault seems to have been this node's own.
        unsent = union(during(one.claim.at_s, one.freed_s) for one in attempts if one.is_unsent)
        outages_s = [span for span in self.conditions.cut_off_s(node, "destination-down") if unsent & during(*span)]
        found = NEVER
        for from_s, until_s in (*self.conditions.cut_off_s(node, "no-egress"), *outages_s):
            probe_s = _next_probe_s(from_s, until_s + RECOVERED_S)
            for claim_s in uncalled_s:
                if claim_s < probe_s and claim_s in self.conditions.disturbed:
                    probe_s = max(probe_s, _next_probe_s(from_s, claim_s))
            found |= during(from_s, probe_s)
        return found

    def on_all_nodes(self, job_id: str, unusable: Callable[[str], Periods]) -> Periods:
        """Return when every node that matches the job was absent or `unusable`."""
        conditions, found = self.conditions, NEVER
        for job, when in conditions.versions(job_id):
            usable = (self._cached(conditions.present, node) - unusable(node) for node in conditions.nodes_for(job))
            found |= when - union(usable)
        return found

    def _full(self, node: str) -> Periods:
        if (slots := self.conditions.first_sessions[node].slots) is None:
            return NEVER
        headroom = min(max(slots // 8, 4), slots // 3)  # "Headroom" in docs/concepts/fairness.md
        used = (one for one in self._attempts if one.claim.node == node and (one.call or one.report))
        return at_least(slots - headroom, (during(one.start_s, one.reported_s) for one in used))

    def _throttled(self, node: str, destination: str) -> Periods:
        """Return when the node had many calls in flight to the destination, or one after slow or refused calls."""
        attempts = self._attempts_of(lambda job: job.target.destination() == destination)
        calls = [
            (one.call.at_s, one.call_end) for one in attempts if one.call and one.call_end and one.call.node == node
        ]
        in_flight = [during(at_s, end.at_s) for at_s, end in calls]
        usual_s = 1.5 * min((one.seconds for one in in_flight), default=0.0) + JITTER_S
        signs = (end for at_s, end in calls if end.status in OVERLOAD_STATUSES or end.at_s - at_s > usual_s)
        is_wary = union(during(end.at_s, end.at_s + THROTTLED_S) for end in signs)
        return at_least(CALLS_INITIAL, in_flight) | (is_wary & union(in_flight))

    def _quota(self, team: str) -> Periods:
        quotas = [entry for entry in self.history.truth if isinstance(entry, QuotaSet) and entry.team == team]
        held = [during(one.claim.at_s, one.freed_s) for one in self._attempts_of(lambda job: job.team == team)]
        return union(
            during(quota.at_s, after.at_s if after else inf) & at_least(quota.max_concurrent, held)
            for quota, after in zip_longest(quotas, quotas[1:])
            if quota.max_concurrent is not None
        )

    def _group(self, name: str) -> Periods:
        attempts, found = list(self._attempts_of(lambda job: job.group == name)), NEVER
        for op, when in self.conditions.in_force(self.conditions.requests(name, "put_group")):
            assert op.settings is not None
            if op.settings.paused:
                found |= when
            if limit := op.settings.max_concurrent:
                found |= when & at_least(limit, (during(one.claim.at_s, one.freed_s) for one in attempts))
            if rate := op.settings.max_per_s:
                paced = during(when.first_s, when.first_s + when.seconds + CLAIM_AHEAD_S)
                found |= paced & union(during(one.start_s, one.start_s + 1 / rate) for one in attempts)
                for end_s in self._ends_in_queue(name):  # Each may leave its start time unused.
                    found |= ((paced & during(end_s, end_s + CLAIM_AHEAD_S + 1 / rate)) - found).earliest(1 / rate)
        return found

    def _ends_in_queue(self, group: str) -> list[float]:
        """Return when due runs of the group ended without a claim. An overlap ends a run before it queues."""
        return sorted(
            life.end.at_s
            for life in self.lifetimes
            if life.job.group == group and life.end and life.unfinished and not life.attempts
            if not (life.end.reason or "").startswith("overlap")
        )

    def _task(self, task: str) -> Periods:
        pulled = [one for one in self._attempts if one.claim.is_pulled]
        working = (
            during(one.start_s, one.call_end.at_s + self._poll_s if one.call_end else one.freed_s) for one in pulled
        )
        found = at_least(self.history.task_slots, working) | during(0.0, self.history.task_workers_ready_s)
        if limit := TASK_LIMITS[task]:
            attempts = self._attempts_of(lambda job: isinstance(job.target, TaskTarget) and job.target.task == task)
            found |= at_least(limit, (during(one.claim.at_s, one.freed_s + self._poll_s) for one in attempts))
        return found

    def _slow(self, team: str, destination: str) -> Periods:
        attempts = list(self._attempts_of(lambda job: (job.team, job.target.destination()) == (team, destination)))
        slow, timeouts, successes = NEVER, 0, 0
        for reported_s, outcome in sorted((one.reported_s, one.call_end.outcome) for one in attempts if one.call_end):
            if outcome in ("timed_out", "killed"):
                timeouts, successes = timeouts + 1, 0
            elif outcome == "succeeded" and (successes := successes + 1) >= SLOW_SUCCESSES:
                timeouts = 0
            slow = slow | during(reported_s) if timeouts >= SLOW_TIMEOUTS else slow - during(reported_s)
        members = (one for one in self.conditions.first_sessions.values() if one.node not in self.history.workers)
        share = sum(session.slots or 0 for session in members) * SLOW_SHARE
        return slow & at_least(share, (during(one.claim.at_s, one.reported_s) for one in attempts))

    def _attempts_of(self, matches: Callable[[Job], bool]) -> Iterator[Attempt]:
        job_ids = {job_id for job_id, job in self._jobs.items() if matches(job)}
        return (attempt for attempt in self._attempts if attempt.claim.job_id in job_ids)


def _next_probe_s(cut_off_s: float, failed_s: float) -> float:
    return failed_s + min(failed_s - cut_off_s, AVOIDED_S)
