"""Check the exact effect of each policy on the jobs whose definition never changed (docs/concepts/policies.md).

The oracle accepts any result that some version of a job justifies. With one version, and no fault during a run, a
policy allows only one result.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import pairwise
from math import inf

from chaos.checkers.groups import BACKOFF_LASTS_S, LATE_START_S
from chaos.fuzz.checks.overdue import OverdueRule
from chaos.fuzz.model import AHEAD_MS, PROMPT_MS, Finding, JobModel, Model, Span
from chaos.fuzz.scenario import Json, second
from chaos.fuzz.target import Call
from chaos.history.allowances import Allowance
from node.base.clock import unix_ms

ROLLUP_MS = 3 * PROMPT_MS
"""A run's result affects its job within this time."""
BACKOFF_MS = Allowance(2_500, "how-to/groups.md#pause-a-group", "2.5 s further ahead")


def check_policies(model: Model) -> Iterator[Finding]:
    """Yield a finding for each run or pause that contradicts its job's policies."""
    yield from _check_groups(model)
    for job in model.jobs.values():
        # The end of a scenario removes `run_on`, which no check here depends on.
        first, *rest = (one.definition | {"run_on": None} for one in job.revisions)
        is_plain = not (job.quarantines or first["all_nodes"] or model.may_fail_unsent(job))
        if is_plain and all(one == first for one in rest):
            for check, detail in _Policies(model, job).findings():
                yield Finding(check, f"job {job.name}: {detail}")


def _check_groups(model: Model) -> Iterator[Finding]:
    """Check the calls of the jobs that were in a group at the time, between two changes of its settings."""

    def is_member(call: Call, team: str, name: str) -> bool:
        job, since_ms = model.jobs.get(call.assignment.job_id), call.at_ms - PROMPT_MS
        revisions = job.revisions if job else []
        recent = (one for one in revisions if one.started.first_ms <= call.at_ms and since_ms <= one.ended.last_ms)
        return {(one["team"], one["group"]) for one in recent} == {(team, name)}

    for (team, name), changes in model.groups().items():
        members = [call for call in model.calls if is_member(call, team, name)]
        for (since, settings), (until, _) in pairwise([*changes, (Span(inf, inf), {})]):
            was_paced = any(old.get("max_per_s") for when, old in changes if when.first_ms < since.first_ms)
            may_back_off = was_paced and model.has_fault(since.first_ms - 1000 * BACKOFF_LASTS_S, since.last_ms)
            effective_ms = since.last_ms + PROMPT_MS + (BACKOFF_MS if may_back_off else 0)
            calls = [call for call in members if effective_ms < call.at_ms < until.first_ms]
            limit, rate = (settings.get(key) or inf for key in ("max_concurrent", "max_per_s"))
            for position, call in enumerate(calls):
                detail = f"group {name} with {settings} started {call.assignment.run_id} at {second(call.at_ms)}"
                before = calls[:position][::-1]
                if settings.get("paused"):
                    yield Finding("group-pause", detail)
                if sum(bool(one.outcome) and call.at_ms < one.at_ms + one.duration_ms - 1 for one in before) >= limit:
                    yield Finding("group-concurrency", detail)
                if any(
                    1000 * n / rate > call.at_ms - one.at_ms + 1000 * LATE_START_S for n, one in enumerate(before, 1)
                ):
                    yield Finding("group-rate", detail)


class _Policies:
    def __init__(self, model: Model, job: JobModel) -> None:
        self.model = model
        self.job = job
        self.settings = job.revisions[0]
        self.calls = model.calls_by_run(job)
        self.may_give_way = OverdueRule(model, job).may_give_way

    def findings(self) -> Iterator[Finding]:
        yield from self._check_pauses()
        for run in self.job.runs.values():
            due_ms = unix_ms(run["due_at"])
            if run["finished_at"] and not self.model.has_fault(due_ms - AHEAD_MS, unix_ms(run["finished_at"])):
                for check, detail in (*self._check_attempts(run), *self._check_overlap(run), *self._check_misfire(run)):
                    yield Finding(check, f"the {run['kind']} run due at {second(due_ms)} {detail}")

    def _release_ms(self, tick: Json) -> int:
        return unix_ms(tick["due_at"]) + self.settings.jitter_ms

    def _check_attempts(self, run: Json) -> Iterator[Finding]:
        """Check that a dead run had all the retries that its target allowed, and again after each redrive."""
        path, calls = f"/v1/runs/{run['run_id']}", self.calls[run["run_id"]]
        if run["state"] != "dead" or self.settings["run_timeout_s"] or self.model.requested("/v1/runs:redrive"):
            return
        redrives = len(self.model.requested(f"{path}:redrive"))
        has_waited = any(call in calls for call in self.model.refusals(self.job))
        if has_waited and (redrives or self.job.deleted or run["reason"].startswith("unavailable")):
            return  # The oracle checks the runs that may have ended in a wait for their destination.
        expected = 0
        for _ in range(1 + redrives):
            expected += self._calls_until_death(calls[expected:])
        if len(calls) != expected and not self.model.requested(f"{path}:complete"):
            yield Finding("attempts", f"died after {len(calls)} calls, not {expected}")

    def _calls_until_death(self, calls: list[Call]) -> int:
        """Return the number of the call that leaves a run dead, which is beyond `calls` if none does."""
        failures, settings = 0, self.settings
        for number, call in enumerate(calls, start=1):
            if call.is_rate_limited and settings["delivery"] == "at_least_once":
                continue
            failures += 1
            retries = settings["max_retries"] + (settings.outage_retries if call.is_outage else 0)
            if call.refuses_retry or failures > retries:
                return number
        return len(calls) + 1

    def _check_overlap(self, run: Json) -> Iterator[Finding]:
        """Check the concurrency limit, that `replace` stops a run, and that a backfill's runs wait for their turn."""
        policy = self.settings["overlap_policy"]
        if any("overlap_policy" in body for body in self.job.overrides):
            return
        if run["kind"] == "backfill" and (run["reason"] or "").startswith(("overlap", "replaced")):
            yield Finding("backfill-overlap", "was dropped instead of queued")
        limit = self.settings["max_concurrent"] or (inf if policy == "allow" else 1)
        others = [one for one in self.job.runs.values() if one is not run]
        # A replaced call may answer within `kill_grace_s`, but its run must then end as cancelled.
        has_grace = self.settings["target"]["type"] in ("http", "grpc") and run["state"] == "cancelled"
        grace_ms = 1000 * self.settings["kill_grace_s"] if has_grace else 0
        for call in self.calls[run["run_id"]]:
            active = sum(
                one.outcome is not None and one.at_ms <= call.at_ms < one.at_ms + one.duration_ms - 1
                for other in others
                if other["state"] != "cancelled" or self.settings["target"]["type"] in ("http", "grpc")
                for one in self.calls[other["run_id"]]
            )
            if active >= limit:
                yield Finding("overlap", f"started at {second(call.at_ms)} beside {active} runs")
            # After a pause or a resume, a tick may not be due at its release time.
            replacing = sum(
                call.at_ms < self._release_ms(one) < end_ms
                and not any(later.started.meets(call.at_ms, end_ms) for later in self.job.revisions)
                for end_ms in [call.at_ms + call.duration_ms - grace_ms - PROMPT_MS]
                for one in others
                if one["kind"] == "scheduled"
                and (self.calls[one["run_id"]] or (one["reason"] or "").startswith("overlap"))
            )
            is_in_order = self.settings["misfire_policy"] == "catch_up" or self.job.backfills
            if policy == "replace" and not is_in_order and call.outcome is not None and replacing >= limit:
                yield Finding("not-replaced", f"ran on although {replacing} newer ticks were due")

    def _check_misfire(self, run: Json) -> Iterator[Finding]:
        """Check a tick that was due during a pause, and so was missed until the job was resumed from that pause."""
        release_ms, settings = self._release_ms(run), self.settings
        resumes = [
            after.started
            for before, after in pairwise(self.job.revisions)
            if before.paused and after.resumed_from == "paused_at" and not after.paused
            if before.paused.last_ms + PROMPT_MS < release_ms < after.started.first_ms
            if after.ended.first_ms > after.started.last_ms + ROLLUP_MS
            if not self.model.has_fault(release_ms, after.started.last_ms + ROLLUP_MS)
        ]
        if run["kind"] != "scheduled" or not resumes:
            return
        policy, window_s = settings["misfire_policy"], settings["misfire_window_s"]
        limit_s = 0 if policy == "skip" else inf if window_s is None else window_s
        last_ms = release_ms + 1000 * max(limit_s, settings["misfire_grace_s"])
        if self.calls[run["run_id"]] and resumes[0].first_ms > last_ms + PROMPT_MS:
            yield Finding("misfire", f"ran although it was missed until {second(resumes[0].first_ms)}")
        # A range must run its latest tick, unless `run_once` has a later one.
        latest_ms = unix_ms(run.get("until_at") or run["due_at"])
        is_owed = policy == "catch_up" or not settings.ticks(latest_ms + 1, resumes[0].last_ms + PROMPT_MS)
        is_recent = resumes[0].last_ms + PROMPT_MS < last_ms + latest_ms - unix_ms(run["due_at"])
        may_wait = settings["max_runs"] or (policy == "catch_up" and run.get("count", 1) > 1)
        if policy == "catch_up":  # Its window also applies to the ticks behind an overdue run.
            may_wait = may_wait or (window_s is not None and unix_ms(run["finished_at"]) >= last_ms)
        is_by_next_pause = unix_ms(run["finished_at"]) > resumes[0].last_ms + PROMPT_MS
        reasons = ("misfire",) if is_by_next_pause else ("misfire", "paused")
        if (run["reason"] or "").startswith(reasons) and is_owed and is_recent and not may_wait:
            if self.may_give_way(run):
                return
            yield Finding("misfire", f"was skipped although the job was resumed at {second(resumes[0].last_ms)}")

    def _check_pauses(self) -> Iterator[Finding]:
        """Check that the job paused itself after `pause_on_failure` dead runs since its last resume, and not before."""
        limit, revisions = self.settings["pause_on_failure"], self.job.revisions
        redrives = [path for _, path, _ in self.model.writes if path.endswith(":redrive")]
        is_redriven = any(path == "/v1/runs:redrive" or self.job.job_id in path for path in redrives)
        if limit is None or self.job.pruned or is_redriven:
            return
        results = sorted(
            (unix_ms(run["finished_at"]), run["state"], run["kind"])
            for run in self.job.runs.values()
            if run["state"] in ("succeeded", "dead")
        )
        since_ms = -inf
        for revision, following in pairwise(revisions):
            if revision.paused:
                since_ms = following.started.first_ms
                continue
            ended = revision.ended
            if self.model.has_fault(max(since_ms, revisions[0].started.first_ms) - ROLLUP_MS, ended.last_ms):
                continue
            dead = sum(since_ms - ROLLUP_MS <= at_ms <= ended.last_ms for at_ms, state, _ in results if state == "dead")
            if following.is_automatic and following.paused and dead < limit:
                yield Finding("early-pause", f"paused itself at {second(ended.last_ms)} after {dead} dead runs")
            certain = (one for one in results if since_ms + PROMPT_MS < one[0] < ended.first_ms - ROLLUP_MS)
            streak = "".join("x" if (state, kind) == ("dead", "scheduled") else " " for _, state, kind in certain)
            if limit * "x" in streak and self.settings["after_completion"] == "keep":
                yield Finding("missed-pause", f"was active until {second(ended.first_ms)} despite {limit} dead runs")
