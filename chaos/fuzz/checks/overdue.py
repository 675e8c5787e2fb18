"""The rule "Overdue runs" of docs/concepts/policies.md: which ticks may give way to a newer one, and which must."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache

from chaos.fuzz.model import AHEAD_MS, PROMPT_MS, Finding, JobModel, Model, Revision
from chaos.fuzz.scenario import Json, second
from chaos.fuzz.target import Call
from node.base.clock import unix_ms


def check_overdue(model: Model) -> Iterator[Finding]:
    """Yield a finding for each run that went on waiting, or was called, after a newer tick had displaced it."""
    for job in model.jobs.values():
        rule = OverdueRule(model, job)
        for run in filter(rule.is_tick, job.runs.values()):
            if (newer := rule.ignored_successor(run)) is not None:
                due, newer_due = second(_due_ms(run)), second(_due_ms(newer))
                yield Finding("not-displaced", f"job {job.name}: the run due at {due} outlasted the tick {newer_due}")


def _due_ms(run: Json) -> int:
    return unix_ms(run["due_at"])


def _answered_ms(call: Call) -> float:
    """Return a time until which the call certainly lasted."""
    return call.at_ms + (call.duration_ms - 1 if call.outcome else 0)


def _keeps_overdue_runs(revision: Revision) -> bool:
    return bool(revision["misfire_policy"] == "catch_up" or revision["overlap_policy"] == "queue_all")


class OverdueRule:
    """The rule for one job. The client knows only bounds on when a run was let through."""

    def __init__(self, model: Model, job: JobModel) -> None:
        self.model = model
        self.job = job
        self.calls = model.calls_by_run(job)
        self.refused = {call.assignment.run_id for call in model.refusals(job)}
        self._gives_way = cache(lambda run_id: self._may_give_way(job.runs[run_id]))

    def is_tick(self, run: Json) -> bool:
        """Return True for the run of a single tick, on one node if the job has `all_nodes`."""
        is_parent = run.get("nodes", {}).get("total")
        return self.job.parent_of(run)["kind"] == "scheduled" and "until_at" not in run and not is_parent

    def _newer_ticks(self, run: Json) -> list[Json]:
        """Return the later ticks on the run's node. Those of another run may be parents, if `all_nodes` is new."""
        others = self.job.rivals(run) if run["kind"] == "node" else self.job.runs.values()
        ticks = (one for one in others if self.job.parent_of(one)["kind"] == "scheduled" and "until_at" not in one)
        return [one for one in ticks if one["kind"] == run["kind"] and _due_ms(one) > _due_ms(run)]

    # A run gives way only if it is overdue, and only to a tick that survives it.

    def may_give_way(self, run: Json) -> bool:
        """Return True if a finished run may have been overdue when a newer tick fell due. Its calls are not judged."""
        return self._gives_way(run["run_id"])

    def _may_give_way(self, run: Json) -> bool:
        revision, end_ms = self.job.revision_of(run), self.model.end_of(run)
        if not self.is_tick(run) or _keeps_overdue_runs(revision):
            return False
        since_ms = self._earliest_passage_ms(run)
        overdue_ms = since_ms + 1000 * revision["misfire_grace_s"]
        has_successor = any(self._may_displace(one, overdue_ms, end_ms) for one in self._newer_ticks(run))
        return has_successor and self._may_have_waited(run, since_ms, end_ms)

    def _earliest_passage_ms(self, run: Json) -> float:
        """Return the earliest time at which the overlap policy can have let the run through."""
        end_ms = self.model.end_of(run)
        revisions = self.job.revisions_during(_due_ms(run), end_ms) or [self.job.revision_of(run)]
        times_ms: list[float] = [_due_ms(run) + min(one.jitter_ms for one in revisions)]
        if not (self.job.overrides or self.model.is_disturbed(self.job, run)):
            # While the job has a lock, the call of another run shows that this one has yet to be let through.
            locked_until_ms = min([end_ms, *(one.started.first_ms for one in self.job.revisions if not one.has_lock)])
            calls = (call for one in self.job.rivals(run) for call in self.calls[one["run_id"]])
            times_ms += [min(_answered_ms(call), locked_until_ms) for call in calls if call.at_ms < locked_until_ms]
        return max(times_ms)

    def _may_displace(self, tick: Json, first_ms: float, last_ms: float) -> bool:
        """Return True if the tick may have fallen due in an interval, and had not been skipped by its end."""
        jitters_ms = [one.jitter_ms for one in self.job.revisions]
        is_in_time = first_ms - max(jitters_ms) <= _due_ms(tick) <= last_ms - min(jitters_ms)
        was_dropped = tick["state"] in ("skipped", "cancelled") and self.model.end_of(tick) < last_ms
        if not is_in_time or was_dropped or tick["reason"] == "calendar":
            return False
        is_skipped_too = (tick["reason"] or "").startswith("misfire") and self.model.end_of(tick) < last_ms + PROMPT_MS
        return not (is_skipped_too and self.is_tick(tick)) or self.may_give_way(tick)  # Otherwise it was missed.

    def _may_have_waited(self, run: Json, since_ms: float, end_ms: float) -> bool:
        """Return True if the run may have lacked something, or had no time to start."""
        if run["run_id"] in self.refused or self.model.is_disturbed(self.job, run):
            return True
        revisions = self.job.revisions_during(since_ms, end_ms)
        if any(self.model.may_lack(self.job, one, since_ms, end_ms) for one in revisions):
            return True
        return end_ms <= self._latest_passage_ms(run, end_ms) + PROMPT_MS

    # A run that a newer tick has displaced ends, and never reaches its target.

    def ignored_successor(self, run: Json) -> Json | None:
        """Return a tick that should have displaced the run, although the run was called or waited after that."""
        model, job = self.model, self.job
        if model.is_disturbed(job, run) or model.may_fail_unsent(job, run) or model.may_be_redriven(job, run):
            return None
        calls = self.calls[run["run_id"]]
        for number, call in enumerate(calls):
            if self._is_refused(calls[:number]) and (newer := self._successor(run, call.at_ms - PROMPT_MS)):
                return newer
        # After a change of the job or a gap in its ticks, a displaced run may be left to a background scan.
        is_steady = len(job.revisions_during(_due_ms(run), model.end_of(run) - AHEAD_MS)) == 1
        may_end_late = (run["reason"] or "").startswith("misfire") and (
            not is_steady or any(job.ever("exclude_calendars"))
        )
        return None if calls or may_end_late else self._successor(run, model.end_of(run) - AHEAD_MS)

    def _is_refused(self, calls: list[Call]) -> bool:
        """Return True if a run is certainly unstarted or refused after these calls, and not waiting for a retry."""
        if set(self.job.ever("delivery")) != {"at_least_once"}:
            return not calls
        failed = [call for call in calls if not call.is_rate_limited]
        uses_outage_retries = len(failed) > max(self.job.ever("max_retries")) and failed[-1].is_outage
        return not failed or uses_outage_retries

    def _successor(self, run: Json, until_ms: float) -> Json | None:
        """Return a tick that certainly fell due while the run was overdue, and before `until_ms`."""
        revisions = self.job.revisions_during(_due_ms(run), until_ms + PROMPT_MS)
        if not revisions or any(map(_keeps_overdue_runs, revisions)):
            return None
        until_ms = min([until_ms, *(one.started.first_ms - PROMPT_MS for one in revisions[-1:] if one.paused)])
        grace_ms = 1000 * max(one["misfire_grace_s"] for one in revisions)
        overdue_ms = self._latest_passage_ms(run, until_ms + PROMPT_MS) + PROMPT_MS + grace_ms
        jitters_ms = [one.jitter_ms for one in revisions]
        first_ms, last_ms = overdue_ms - min(jitters_ms), until_ms - max(jitters_ms)
        ticks = (one for one in self._newer_ticks(run) if first_ms < _due_ms(one) < last_ms)
        return next((one for one in ticks if self._should_displace(one, run, max(jitters_ms))), None)

    def _should_displace(self, tick: Json, run: Json, jitter_ms: int) -> bool:
        """Return True unless the tick was skipped, other than for a run that should have given way to it."""
        if tick["state"] not in ("skipped", "cancelled"):
            return True
        if tick["reason"].startswith("overlap"):  # A run that a node has taken is not overdue.
            return all(call.at_ms > _due_ms(tick) + jitter_ms + PROMPT_MS for call in self.calls[run["run_id"]])
        return tick["reason"].startswith("misfire") and self.may_give_way(tick)

    def _latest_passage_ms(self, run: Json, until_ms: float) -> float:
        """Return the latest time at which a run that is let through by `until_ms` can have been let through."""
        job = self.job
        revisions = job.revisions_during(_due_ms(run), until_ms)
        times_ms: list[float] = [_due_ms(run), *(_due_ms(run) + one.jitter_ms for one in revisions)]
        times_ms += [one.ended.last_ms for one in revisions if one.paused and one.ended.first_ms < until_ms]
        times_ms += [one.started.last_ms for one in revisions if one["run_at"] or one.version == 1]
        if job.has_overlap_limit or job.ever("max_runs") or any(job.ever("all_nodes")):
            # An edit, or the end of another run, may be what let this one through.
            times_ms += [one.started.last_ms for one in revisions]
            # An edit during a call reaches the run when the call ends.
            spans = [(call.at_ms, call.at_ms + call.duration_ms) for call in self.calls[run["run_id"]]]
            times_ms += [span[1] for span in spans if any(one.started.meets(*span) for one in revisions)]
            earlier = (one for one in job.rivals(run) if _due_ms(one) < _due_ms(run) or self.calls[one["run_id"]])
            times_ms += [end_ms for end_ms in map(self.model.end_of, earlier) if end_ms <= until_ms]
        return max(times_ms)
