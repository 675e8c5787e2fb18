"""Check the limits of groups, and the exact effect of retries and `pause_on_failure` on jobs that were never edited."""

from collections.abc import Iterator
from itertools import pairwise
from math import inf

from chaos.checkers.groups import BACKOFF_LASTS_S, LATE_START_S
from chaos.fuzz.model import AHEAD_MS, PROMPT_MS, Finding, JobModel, Model, Span
from chaos.fuzz.scenario import Json, second
from chaos.fuzz.target import Call
from chaos.history.allowances import Allowance
from node.base.clock import unix_ms

ROLLUP_MS = 3 * PROMPT_MS
"""A run's result affects its job within this time."""
BACKOFF_MS = Allowance(2_500)


def check_limits(model: Model) -> Iterator[Finding]:
    """Yield a finding for each run or pause that contradicts these settings."""
    yield from _check_groups(model)
    for job in model.jobs.values():
        # The end of a scenario removes `run_on`, which no check here depends on.
        first, *rest = (one.definition | {"run_on": None} for one in job.revisions)
        is_plain = not (job.quarantines or first["all_nodes"] or model.may_fail_unsent(job))
        if is_plain and all(one == first for one in rest):
            for check, detail in _Failures(model, job).findings():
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
                if sum(_is_working(model, one, call.at_ms) for one in before) >= limit:
                    yield Finding("group-concurrency", detail)
                if any(
                    1000 * n / rate > call.at_ms - one.at_ms + 1000 * LATE_START_S for n, one in enumerate(before, 1)
                ):
                    yield Finding("group-rate", detail)


def _is_working(model: Model, call: Call, at_ms: float) -> bool:
    """Return whether a call is in progress. A target that reports its result through the API has finished its work."""
    if not call.outcome or call.at_ms + call.duration_ms - 1 <= at_ms:
        return False
    path = f"/v1/runs/{call.assignment.run_id}:complete"
    reports = (one for one in model.exchanges if one.path == path and one.status == 200)
    return not any(call.at_ms <= one.when.last_ms and one.when.first_ms <= at_ms for one in reports)


class _Failures:
    def __init__(self, model: Model, job: JobModel) -> None:
        self.model = model
        self.job = job
        self.settings = job.revisions[0]
        self.calls = model.calls_by_run(job)

    def findings(self) -> Iterator[Finding]:
        yield from self._check_pauses()
        for run in self.job.runs.values():
            due_ms = unix_ms(run["due_at"])
            if run["finished_at"] and not self.model.has_fault(due_ms - AHEAD_MS, unix_ms(run["finished_at"])):
                for check, detail in self._check_attempts(run):
                    yield Finding(check, f"the {run['kind']} run due at {second(due_ms)} {detail}")

    def _check_attempts(self, run: Json) -> Iterator[Finding]:
        """Check that a dead run had all the retries that its target allowed, and again after each redrive."""
        path, calls = f"/v1/runs/{run['run_id']}", self.calls[run["run_id"]]
        if run["state"] != "dead" or self.settings["run_timeout_s"] or self.model.requested("/v1/runs:redrive"):
            return
        redrives = len(self.model.requested(f"{path}:redrive"))
        has_waited = any(call in calls for call in self.model.refusals(self.job))
        if has_waited and (redrives or self.job.deleted or (run["reason"] or "").startswith("unavailable")):
            return  # runs.py checks the runs that may have ended in a wait for their destination.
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

    def _check_pauses(self) -> Iterator[Finding]:
        """Check that the job paused itself after `pause_on_failure` dead runs since its last resume, and not before."""
        limit, revisions = self.settings["pause_on_failure"], self.job.revisions
        redrives = [path for _, path, _ in self.model.writes if path.endswith(":redrive")]
        is_redriven = any(path == "/v1/runs:redrive" or self.job.job_id in path for path in redrives)
        if limit is None or self.job.unlisted_ms or is_redriven:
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
