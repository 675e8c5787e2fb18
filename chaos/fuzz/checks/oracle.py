"""Compare each job's history with the client's requests and the recorded target calls.

The history is under test: a state or a skip reason is accepted only if the requests, the injected faults or the target
calls justify it. A node run is checked like any other run, and its parent is checked against its node runs.
"""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from collections.abc import Iterator
from functools import partial
from itertools import pairwise
from math import inf

from chaos.fuzz.checks.overdue import OverdueRule
from chaos.fuzz.model import AHEAD_MS, FINAL, PROMPT_MS, Finding, JobModel, Model, Revision
from chaos.fuzz.scenario import Json, second
from chaos.fuzz.target import Call
from node.base.clock import unix_ms


def check_model(model: Model) -> Iterator[Finding]:
    """Yield every violated expectation of a finished scenario."""
    for job in model.jobs.values():
        for check, detail in _JobOracle(model, job).findings():
            yield Finding(check, f"job {job.name}: {detail}")


class _JobOracle:
    def __init__(self, model: Model, job: JobModel) -> None:
        self.model = model
        self.job = job
        self.active = [revision for revision in job.revisions if revision.paused is None]
        self.records = {unix_ms(run["due_at"]): run for run in job.runs.values() if run["kind"] == "scheduled"}
        self.calls = model.calls_by_run(job)
        self.node_runs: defaultdict[str, list[Json]] = defaultdict(list)
        for run in job.runs.values():
            if run["kind"] == "node":
                self.node_runs[run["parent_run_id"]].append(run)
        self.may_fail_unsent = partial(model.may_fail_unsent, job)
        self.may_be_redriven = partial(model.may_be_redriven, job)
        self.is_disturbed = partial(model.is_disturbed, job)
        self.may_give_way = OverdueRule(model, job).may_give_way
        self.refusals = {call.assignment.run_id for call in model.refusals(job)}

    def findings(self) -> Iterator[Finding]:
        yield from self._check_ticks()
        yield from self._check_max_runs()
        yield from self._check_backfills()
        called = {run_id for run_id, calls in self.calls.items() if calls and calls[0].at_ms < self.model.end_ms}
        for run_id in sorted({*called, *self.job.manual_runs, *self.node_runs} - self.job.runs.keys()):
            yield Finding("unrecorded-run", f"run {run_id} is not in the history")
        for run in self.job.runs.values():
            check_result = self._check_parent if self._is_parent(run) else self._check_state
            for check, detail in (*self._check_calls(run), *self._check_overlap(run), *check_result(run)):
                yield Finding(check, f"{run['kind']} run due at {second(unix_ms(run['due_at']))} {detail}")

    # Every tick has exactly one record.

    def _check_ticks(self) -> Iterator[Finding]:
        covered: Counter[int] = Counter()
        possible = {tick for revision in self.job.revisions for tick in self._possible_ticks(revision)}
        for due_ms, run in self.records.items():
            ticks, at_most = self._ticks_of(run), len(self._ticks_of(run, may_race=True))
            covered.update(ticks)
            if not ticks <= possible:
                yield Finding("invented-tick", f"{second(min(ticks - possible))} has a record but is not a tick")
            # A skipped range's count may include ticks whose own records have been pruned.
            if not len(ticks) <= run.get("count", 1) <= at_most + len(self.job.pruned):
                yield Finding("range-count", f"the range at {second(due_ms)} counts {run['count']}, not {len(ticks)}")
        for tick, count in covered.items():
            if count > 1:
                yield Finding("duplicate-tick", f"tick {second(tick)} has {count} records")
        for revision in self.active:
            for tick in sorted(self._due_ticks(revision) - covered.keys()):
                if self._had_time_to_record(revision, tick) and not self._may_be_exhausted(revision, tick):
                    yield Finding("missing-tick", f"tick {second(tick)} of version {revision.version} has no record")

    def _ticks_of(self, run: Json, *, may_race: bool = False) -> set[int]:
        """Return the ticks that a run record covers. A skipped range omits the ticks that have their own record.

        A tick that was due during the request that changed the schedule is included only if it `may_race`.
        """
        due_ms = unix_ms(run["due_at"])
        if "until_at" not in run:
            return {due_ms}
        # A revision also fires the ticks that were due, but not fired, when it replaced an earlier schedule.
        ticks: set[int] = set()
        until_ms: float = unix_ms(run["until_at"])
        later_run_at = None
        for one in reversed(self.job.revisions[: run["job_version"]]):
            after, before = one.ticks_after, one.started if one["run_at"] else one.ticks_after
            if later_run_at and not (one["run_at"] or may_race):
                until_ms = min(until_ms, one.ended.first_ms)
            if not one["run_at"] or later_run_at in (None, one["run_at"]):  # The old time of a moved job is no tick.
                ticks |= one.ticks(max(due_ms, (after.first_ms if may_race else after.last_ms) + 1), until_ms)
            later_run_at = one["run_at"] and (later_run_at or one["run_at"])
            until_ms = min(until_ms, before.last_ms if may_race else before.first_ms)
        return {due_ms} | (ticks - self.records.keys())

    def _possible_ticks(self, revision: Revision) -> set[int]:
        return revision.ticks(revision.ticks_after.first_ms, min(revision.ended.last_ms, self.model.end_ms) + AHEAD_MS)

    def _due_ticks(self, revision: Revision) -> set[int]:
        """Return the ticks that were certainly released before the revision ended, or that outlast the edit."""
        end_ms = min(revision.ended.first_ms, self.model.end_ms)
        due = revision.ticks(revision.ticks_after.last_ms + 1, end_ms - 1)
        return {tick for tick in due if tick + revision.jitter_ms < end_ms or self._outlasts_edits(revision, tick)}

    def _outlasts_edits(self, revision: Revision, tick: int) -> bool:
        """Return True if a recurring tick was due before its revision ended, and only edits followed until its release.

        A tick that only waits for its jitter is already due (docs/concepts/policies.md).
        """
        until_ms = tick + max(one.jitter_ms for one in self.job.revisions) + 2 * PROMPT_MS
        return (
            revision["run_at"] is None
            and revision.started.last_ms < tick < revision.ended.first_ms
            and until_ms < min(self.job.current.ended.first_ms, self.model.end_ms)
            and not any(
                one.paused and one.started.first_ms <= until_ms for one in self.job.revisions[revision.version :]
            )
        )

    def _had_time_to_record(self, revision: Revision, tick: int) -> bool:
        """Return False if the job was deleted or paused for good before the ticker had time to record the tick."""
        return any(
            later.ended.first_ms > max(later.started.last_ms, tick) + 2 * PROMPT_MS
            and not self.model.has_fault(later.ended.first_ms, later.ended.first_ms)
            and not self._is_catching_up(later)
            for later in self.active
            if later.version >= revision.version
        )

    def _is_catching_up(self, revision: Revision) -> bool:
        had_fault = self.model.has_fault(self.job.revisions[0].started.first_ms, revision.ended.last_ms)
        may_lag = any(
            one.resumed_from == "paused_at" or self.model.may_lack(self.job, one, one.started.first_ms, inf)
            for one in self.active
        )
        return revision["misfire_policy"] == "catch_up" and bool(had_fault or may_lag or self.refusals)

    # No more than max_runs ticks execute.

    def _limited_since(self, revision: Revision) -> Revision:
        """Return the revision from which runs count towards this revision's max_runs."""
        while revision.version > 1 and self.job.revisions[revision.version - 2]["max_runs"] is not None:
            revision = self.job.revisions[revision.version - 2]
        return revision

    def _runs_left(self, revision: Revision) -> int:
        """Return a revision's max_runs, less the runs that the job was created with if they still count."""
        before = self.job.runs_before if self._limited_since(revision).version == 1 else 0
        return int(revision["max_runs"]) - before

    def _check_max_runs(self) -> Iterator[Finding]:
        for revision in self.active:
            if revision["max_runs"] is not None:
                executed = self._executed(self._limited_since(revision), revision)
                if executed > self._runs_left(revision) and self._executed(revision, revision):
                    yield Finding("max-runs", f"{executed} ticks executed with max_runs {revision['max_runs']}")

    def _executed(self, first: Revision, last: Revision) -> int:
        """Count the ticks that certainly started from revision `first` to `last`.

        Ticks that were already due are not counted, because a new limit drops no waiting run.
        """
        since_ms = 0 if first.version == 1 else self.job.revisions[first.version - 2].fenced_ms
        return sum(
            since_ms < min(starts) < last.ended.first_ms
            for tick, run in self.records.items()
            if tick > first.started.last_ms or first.version == 1
            if run["job_version"] >= first.version or not self._is_parent(run)
            if (starts := self._first_starts(run))
        )

    def _first_starts(self, run: Json) -> list[int]:
        """Return when the run, or each of its node runs, first started. Empty if an earlier start may be unknown."""
        called = [one for one in self._with_node_runs(run) if self._is_admitted(one)]
        firsts = [self._first_attempt(one) for one in called]
        return [call.at_ms for (call,) in firsts] if all(firsts) else []

    def _is_admitted(self, run: Json) -> bool:
        """Return whether the target received a call of the run, and did not answer it with a rate limit."""
        return not all(self._is_free(run, call) for call in self.calls[run["run_id"]])

    def _is_free(self, run: Json, call: Call) -> bool:
        """Return True if the call got a rate limit that may have used no retry."""
        return call.is_rate_limited and any(one["delivery"] == "at_least_once" for one in self._origins(run))

    def _may_be_exhausted(self, revision: Revision, tick: int) -> bool:
        """Return True if the job may have reached max_runs before this tick, counting executed and waiting runs."""
        at_ms = max(tick + revision.jitter_ms, revision.started.last_ms)
        release_ms = tick + max(one.jitter_ms for one in self.job.revisions)
        if revision["run_at"]:  # A time in the past becomes due when it is set.
            release_ms = max(release_ms, int(revision.started.last_ms))
        others = [run for due_ms, run in self.records.items() if due_ms != tick]
        for limited in self.job.revisions:
            # A limit that is set after a tick was due does not apply to it.
            is_in_force = limited.started.first_ms <= release_ms and limited.ended.last_ms >= tick
            if limited["max_runs"] is not None and is_in_force:
                since_ms = self._limited_since(limited).started.first_ms - PROMPT_MS
                if sum(self._may_count(run, since_ms, at_ms) for run in others) >= self._runs_left(limited):
                    return True
        return False

    def _may_count(self, run: Json, since_ms: float, at_ms: float) -> bool:
        if any(
            (self._is_admitted(one) if one["state"] == "skipped" else self.calls[one["run_id"]])
            or (one["attempts"] and (self.may_fail_unsent(one) or self.is_disturbed(one)))
            for one in self._with_node_runs(run)
        ):
            return self.model.end_of(run) >= since_ms
        return unix_ms(run["due_at"]) <= at_ms <= self.model.end_of(run) + PROMPT_MS

    # Backfills run each tick of their interval.

    def _check_backfills(self) -> Iterator[Finding]:
        for backfill in self.job.backfills:
            at_ms, backfill_id = unix_ms(backfill["created_at"]), backfill["backfill_id"]
            until_ms = at_ms + 2 * PROMPT_MS
            revision = [one for one in self.job.revisions if one.started.first_ms <= at_ms][-1]
            is_interrupted = revision.ended.first_ms < until_ms or self.model.has_fault(at_ms, until_ms)
            if is_interrupted or self.model.requested(f"/v1/backfills/{backfill_id}:cancel"):
                continue
            created = {unix_ms(run["due_at"]) for run_id, run in self.job.runs.items() if run_id.endswith(backfill_id)}
            ticks = revision.ticks(unix_ms(backfill["from"]), unix_ms(backfill["to"]) - 1)
            for tick in sorted(ticks | created):
                if tick not in ticks or (tick not in created) not in self.model.exclusions(
                    revision, tick, at_ms, until_ms
                ):
                    yield Finding(
                        "backfill", f"the backfill of {second(at_ms)} wrongly included or omitted tick {second(tick)}"
                    )

    # A parent has one node run per matching node, and the result that they imply.

    def _is_parent(self, run: Json) -> bool:
        return run["run_id"] in self.node_runs or (run["reason"] or "").startswith("no_matching_node")

    def _with_node_runs(self, run: Json) -> list[Json]:
        return [run, *self.node_runs.get(run["run_id"], ())]

    def _check_parent(self, run: Json) -> Iterator[Finding]:
        node_runs, revision = self.node_runs.get(run["run_id"], []), self.job.revision_of(run)
        nodes, states = sorted(one["node"] for one in node_runs), {one["state"] for one in node_runs}
        if not revision["all_nodes"] or nodes != sorted(revision.nodes):
            yield Finding("node-runs", f"has node runs on {nodes}, which version {revision.version} does not imply")
        # An ordinary run becomes a parent if it is redriven, redelivered or refused after `all_nodes` was set.
        if self._is_admitted(run) and not (self.may_be_redriven(run) or self.is_disturbed(run)):
            yield Finding("extra-attempt", "was called itself, and has node runs")
        if not states <= set(FINAL):
            expected = "running"
        elif self._may_be_cancelled(run, "cancelled") and run["state"] == "cancelled":
            expected = "cancelled"
        else:
            expected = next(
                (state for state in ("dead", "succeeded", "cancelled", "skipped") if state in states), "dead"
            )
        if run["state"] != expected:
            yield Finding("parent-result", f"is {run['state']}, but its node runs are {sorted(states)}")

    def _check_overlap(self, run: Json) -> Iterator[Finding]:
        """Check the limit of the run's node. It is the highest one since the oldest of the overlapping runs was due."""
        for call in self.calls[run["run_id"]] if run["kind"] == "node" else ():
            active = [
                other
                for other in self.job.rivals(run)
                for one in self.calls[other["run_id"]]
                if one.outcome is not None and one.at_ms <= call.at_ms < one.at_ms + one.duration_ms - 1
            ]
            since_ms = min(unix_ms(one["due_at"]) for one in (run, *active))
            are_ticks = all(self.job.parent_of(one)["kind"] == "scheduled" for one in (run, *active))
            overrides = [] if are_ticks else self.job.overrides
            limit = max(
                one["max_concurrent"] or (inf if (one.definition | body)["overlap_policy"] == "allow" else 1)
                for one in self.job.revisions
                if one.started.first_ms <= call.at_ms and since_ms <= one.ended.last_ms
                for body in ({}, *overrides)
            )
            if len(active) >= limit:
                yield Finding("overlap", f"started at {second(call.at_ms)} beside {len(active)} runs on {call.node}")

    def _may_withdraw_node_run(self, run: Json, reason: str) -> bool:
        """Return True if the job stopped matching the node before the node run ended."""
        return reason == "superseded" and any(
            run["node"] not in one.nodes
            for one in self.job.revisions[run["job_version"] :]
            if one.started.first_ms <= self.model.end_of(run) + PROMPT_MS
        )

    # The target received only calls that the client requested.

    def _first_attempt(self, run: Json) -> list[Call]:
        """Return the run's first target call in a list, or an empty list if that call may be a retry or a redrive."""
        calls = self.calls[run["run_id"]][:1]
        is_retry = calls and calls[0].assignment.attempt > 1 and self.may_fail_unsent(run)
        return [] if is_retry or self.may_be_redriven(run) or self.may_be_redriven(self.job.parent_of(run)) else calls

    def _check_calls(self, run: Json) -> Iterator[Finding]:
        calls = self.calls[run["run_id"]]
        for call in self._first_attempt(run):
            if not any(self._permits(revision, run, call) for revision in self.job.revisions):
                yield Finding("unrequested-start", f"started at {second(call.at_ms)}, which no definition permits")
        for call in calls:
            if not any(self._is_current(revision, call) for revision in self.job.revisions):
                yield Finding("old-definition", f"was called at {second(call.at_ms)} under a replaced definition")
        if run["kind"] == "node" and any(call.node != run["node"] for call in calls):
            yield Finding("wrong-node", f"belongs to {run['node']}, but ran on {[call.node for call in calls]}")
        cancelled_ms = min(self.model.cancelled_ms.get(one["run_id"], inf) for one in (run, self.job.parent_of(run)))
        if calls and calls[-1].at_ms > cancelled_ms:
            yield Finding("cancel", f"started at {second(calls[-1].at_ms)}, after an effective cancellation")
        for before, call in pairwise(calls):
            if call.assignment.fence_token <= before.assignment.fence_token:
                yield Finding("token", f"was called again at {second(call.at_ms)} without a higher token")
            is_retry = before.outcome not in ("succeeded", None) or self.may_be_redriven(run) or self._completions(run)
            if set(self.job.ever("delivery")) == {"at_most_once"} and not is_retry:
                yield Finding("at-most-once", f"was repeated at {second(call.at_ms)}")
        if self.may_be_redriven(run) or self._completions(run):
            return
        counted = [call for call in calls[:-1] if not self._may_be_lost(call)]
        if self._exceeds_retries(run, counted) or any(call.outcome == "succeeded" for call in counted):
            yield Finding("extra-attempt", f"was called {len(calls)} times")
        if any(call.refuses_retry for call in counted):
            yield Finding("refused-retry", "was retried, although its target refused that")

    def _exceeds_retries(self, run: Json, repeated: list[Call]) -> bool:
        """Return True if more calls were repeated than `max_retries` and, after outage answers, `outage_retries`."""
        failed = [call for call in repeated if not self._is_free(run, call)]
        retries, further = max(self._retry_limits(run)), max(one.outage_retries for one in self._origins(run))
        return len(failed) > retries + further or sum(not call.is_outage for call in failed) > retries

    def _may_be_lost(self, call: Call) -> bool:
        """Return True if a fault or a quarantine came before the call's result was certainly recorded."""
        span = call.at_ms, call.at_ms + call.duration_ms + PROMPT_MS
        return any(one.meets(*span) for one in (*self.model.faults, *self.job.quarantines))

    def _is_current(self, revision: Revision, call: Call) -> bool:
        """Return True if the call matches the revision, and no later one was effective when it started."""
        seen, args = call.assignment, [revision["args"], *(body.get("args", ()) for body in self.job.overrides)]
        is_alike = seen.target["type"] == revision["target"]["type"] and seen.timeout_s <= revision["timeout_s"]
        return (
            is_alike and json.loads(seen.args) in args and revision.started.first_ms <= call.at_ms <= revision.fenced_ms
        )

    def _permits(self, revision: Revision, run: Json, call: Call) -> bool:
        seen, tick = call.assignment, unix_ms(call.assignment.due_at)
        if not self._is_current(revision, call):
            return False
        is_node_run = run["kind"] == "node"
        if call.node not in revision.nodes or (revision["all_nodes"] and not is_node_run):
            return False
        if self.job.parent_of(run)["kind"] != "scheduled":
            return True
        # A tick that was due before an update runs under the new definition, unless a one-off job is moved.
        overdue = [
            one
            for one in self.job.revisions
            if one.started.first_ms < revision.started.first_ms and tick <= one.ended.last_ms
        ]
        overdue = [
            one
            for one in overdue
            if revision["run_at"] == one["run_at"]
            or not all(later["run_at"] for later in self.job.revisions[one.version - 1 : revision.version])
        ]
        is_due = any(
            tick in one.ticks(tick, call.at_ms - min(one.jitter_ms, revision.jitter_ms))
            and any(False in self.model.exclusions(by, tick, tick - AHEAD_MS, call.at_ms) for by in (one, revision))
            for one in (revision, *overdue)
        )
        return is_due and revision.paused is None and json.loads(seen.args) == revision["args"]

    # Every run was delivered, or ended for a reason that the client gave.

    def _check_state(self, run: Json) -> Iterator[Finding]:
        state, reason = run["state"], (run["reason"] or "").partition(":")[0]
        if state == "succeeded":
            is_justified = "succeeded" in self._outcomes(run)
        elif state == "dead":
            is_justified = self._may_die(run, reason)
        elif state == "cancelled":
            is_justified = self._may_be_cancelled(run, reason)
        elif state == "skipped":
            is_justified = all(self._may_skip(run, tick, reason) for tick in self._ticks_of(run))
        else:
            is_justified = self._may_be_unfinished(run)
        if not is_justified:
            label = f"{state}-{reason}" if state == "skipped" else state
            calls = [f"{second(call.at_ms)} {call.outcome}" for call in self.calls[run["run_id"]]]
            yield Finding(f"unjustified-{label}", f"is {state} ({run['reason']}); the target saw {calls}")

    def _may_die(self, run: Json, reason: str) -> bool:
        if reason == "run_timeout":
            limit_s = min(one["run_timeout_s"] or inf for one in self._origins(run))
            retry_ms = self.model.end_of(run) + 1000 * self._next_backoff_s(run)  # No run waits for a late retry.
            return bool(retry_ms + PROMPT_MS >= unix_ms(run["due_at"]) + 1000 * limit_s)
        if reason == "unavailable":
            limits_s = [
                one[name] or inf for one in self._origins(run) for name in ("start_deadline_s", "run_timeout_s")
            ]
            due_ms = unix_ms(run["due_at"])
            has_failed = any(call.is_outage for call in self.calls[run["run_id"]])
            has_given_way = has_failed and self.may_give_way(run)
            is_past_limit = self.model.end_of(run) >= due_ms + 1000 * min(limits_s)
            return run["run_id"] in self.refusals and (is_past_limit or has_given_way)
        if reason == "node_unavailable":
            return run["kind"] == "node" and run["node"] not in self.job.revision_of(run).nodes
        if reason == "quarantined":
            return any(span.meets(self.model.end_of(run), self.model.end_of(run)) for span in self.job.quarantines)
        if reason == "lost":
            return any(one["delivery"] == "at_most_once" for one in self._origins(run)) and self.is_disturbed(run)
        if reason == "not_retryable":
            reports = self.model.requested(f"/v1/runs/{run['run_id']}:complete")
            is_reported = any(body["outcome"] == "failed" and body.get("retry") is False for body in reports)
            return is_reported or any(call.refuses_retry for call in self.calls[run["run_id"]][-1:])
        return self.may_fail_unsent(run) or self._has_used_its_retries(run)

    def _has_used_its_retries(self, run: Json) -> bool:
        calls, origins = self.calls[run["run_id"]], self._origins(run)
        failures = sum(outcome not in ("succeeded", None) for outcome in self._outcomes(run))
        limit = min(self._retry_limits(run))
        if self.job.deleted:  # Its runs wait for nothing.
            return failures > limit
        if all(one["delivery"] == "at_least_once" for one in origins):
            failures -= sum(call.is_rate_limited for call in calls)
        if calls and calls[-1].is_outage and not self._completions(run):
            limit += min(one.outage_retries for one in origins)
        return failures > limit

    def _next_backoff_s(self, run: Json) -> float:
        """Return the longest delay that may follow the run's failed attempts, or 0 if none failed."""
        failures = sum(outcome != "succeeded" for outcome in self._outcomes(run))
        delays_s = [call.retry_after_s for call in self.calls[run["run_id"]][-1:]]
        for one in self._origins(run):
            if count := run["attempt"] if self.may_fail_unsent(run) else failures:
                backoff_s = min(one["backoff_base_s"] * one["backoff_multiplier"] ** (count - 1), one["backoff_max_s"])
                delays_s.append(backoff_s * (1 + one["backoff_jitter"]))
        return max(delays_s, default=0.0)

    def _may_be_cancelled(self, run: Json, reason: str) -> bool:
        if reason == "replaced":
            return "replace" in self.job.ever("overlap_policy") and self._has_rival(run)
        backfill_id = self.job.parent_of(run)["run_id"].rpartition("-b")[2]
        return self._is_requested(run, "cancel") or bool(self.model.requested(f"/v1/backfills/{backfill_id}:cancel"))

    def _may_skip(self, run: Json, tick: int, reason: str) -> bool:
        revision, end_ms = self.job.revision_of(run), self.model.end_of(run)
        if self.job.deleted and reason == "superseded" and end_ms >= self.job.current.ended.first_ms - PROMPT_MS:
            return True
        if reason == "superseded" and self._has_moved(run, tick):
            return True
        # A run that has failed is dead instead, and one that was lost is redelivered.
        is_unexecuted = all(self._is_free(run, call) for call in self.calls[run["run_id"]])
        if reason == "misfire" and is_unexecuted and self.may_give_way(run):
            return True
        if self.calls[run["run_id"]] and not self.is_disturbed(run):
            has_failed = run["kind"] == "node" and self.calls[run["run_id"]][-1].outcome in ("failed", "timed_out")
            return has_failed and self._may_withdraw_node_run(run, reason)  # Its next attempt has no node.
        if reason == "overlap":
            return self.job.has_overlap_limit and self._has_rival(run)
        if reason == "deadline":
            deadline_s = revision["start_deadline_s"]
            return deadline_s is not None and end_ms >= tick + deadline_s * 1000
        if run["kind"] == "node" and reason != "misfire":
            return self._may_withdraw_node_run(run, reason)
        if reason == "misfire":
            return self._may_be_missed(run, tick)
        if reason == "calendar" and True not in self.model.exclusions(revision, tick, tick - AHEAD_MS, end_ms + 100):
            return False
        is_withdrawn = run["kind"] == "scheduled" and reason in ("paused", "superseded", "calendar")
        return is_withdrawn and not any(self._owes(one, tick) for one in self.active)

    def _may_be_missed(self, run: Json, tick: int) -> bool:
        """Return True if something kept the tick from firing within its grace, and the misfire policy may skip it."""
        revision = self.job.revision_of(run)
        jitter_ms = min(one.jitter_ms for one in self._origins(run))  # An edit does not delay a due tick again.
        age_s = (self.model.end_of(run) - tick - jitter_ms) / 1000
        due = tick, tick + max(one.jitter_ms for one in self.job.revisions) + 2 * PROMPT_MS
        was_down = any(span.meets(*due) for span in (*self.model.faults, *self.job.quarantines))
        is_behind = was_down or self._is_catching_up(revision) or self._may_be_exhausted(revision, tick)
        if age_s < revision["misfire_grace_s"] or not (is_behind or self._may_be_fired_after_a_change(revision, tick)):
            return False
        policy, window_s = revision["misfire_policy"], revision["misfire_window_s"]
        is_too_old = window_s is not None and age_s >= window_s
        has_newer = any(tick < unix_ms(one.get("until_at") or one["due_at"]) for one in self.records.values())
        return policy == "skip" or is_too_old or (policy == "run_once" and has_newer)

    def _may_be_fired_after_a_change(self, revision: Revision, tick: int) -> bool:
        """Return True if the tick may have been unfired until the change that started `revision`."""
        if tick >= revision.started.last_ms + (0 if revision.is_automatic else PROMPT_MS):
            return False
        release_ms = tick + max(one.jitter_ms for one in self.job.revisions)
        around = self.job.revisions_during(tick - PROMPT_MS, release_ms + PROMPT_MS)
        was_steady = len(around) == 1 and not around[0].paused and not self._is_catching_up(around[0])
        return not (was_steady and around[0].started.last_ms < tick and around[0].ticks(tick, tick))

    def _has_moved(self, run: Json, tick: int) -> bool:
        """Return True if the client gave the one-off work of this tick another time."""
        return self.job.parent_of(run)["kind"] == "scheduled" and any(
            old["run_at"] and old.ticks(tick, tick) and new["run_at"] not in (None, old["run_at"])
            for old, new in pairwise(self.job.revisions)
            if new.version >= run["job_version"] and new.started.first_ms <= self.model.end_of(run) + PROMPT_MS
        )

    def _owes(self, revision: Revision, tick: int) -> bool:
        """Return True if the revision should have run the tick, so skipping it was wrong."""
        release_ms = tick + revision.jitter_ms
        if tick <= revision.ticks_after.last_ms or not revision.ticks(tick, tick):
            return False
        if revision.resumed_from is not None and revision["run_at"] is None:  # No resume drops a single time.
            pause = self.job.revisions[revision.version - 2].paused
            assert pause is not None
            if release_ms <= (revision.started if revision.resumed_from == "now" else pause).last_ms:
                return False
        start_ms = max(release_ms, revision.started.last_ms) + PROMPT_MS
        may_misfire = revision.started.last_ms + PROMPT_MS > release_ms + revision["misfire_grace_s"] * 1000
        may_misfire &= not revision.is_automatic  # The delay of a timed resume does not use up the grace.
        if revision["run_at"] and revision["misfire_window_s"] is None:
            may_misfire &= revision["misfire_policy"] == "skip"
        is_withdrawn = start_ms > revision.ended.first_ms and not self._outlasts_edits(revision, tick)
        if is_withdrawn or may_misfire or self.model.has_fault(release_ms, start_ms):
            return False
        if True in self.model.exclusions(revision, tick, tick - AHEAD_MS, start_ms):
            return False
        return not self._may_be_exhausted(revision, tick)

    def _may_be_unfinished(self, run: Json) -> bool:
        """Return True if the run may still be waiting for a timer, its target or another run when the scenario ends."""
        recent_ms = self.model.end_ms - 2 * PROMPT_MS
        if run["reason"] == "waiting: the job is paused":
            return bool(self.job.current.paused) and not self.job.deleted and self._may_be_held(run)
        if run.get("parked"):
            return any(other["state"] not in FINAL and not other.get("parked") for other in self.job.rivals(run))
        times = [unix_ms(run[name]) for name in ("release_at", "retry_at", "lease_until") if name in run]
        times += [int(call.at_ms + call.assignment.timeout_s * 1000) for call in self.calls[run["run_id"]]]
        if run["run_id"] in self.refusals:
            call = self.calls[run["run_id"]][-1]
            lock_s = max(*self.job.ever("lease_s"), *self.job.ever("timeout_s")) if call.is_unconfirmed else 0
            ready_ms = call.at_ms + call.duration_ms + 1000 * max(self._next_backoff_s(run), lock_s)
            times.append(round(ready_ms + self.model.return_ms(ready_ms, inf)))
        if run["state"] == "claimed" and run["attempts"]:  # A retry that is claimed ahead no longer shows its time.
            job = self.job.revision_of(run)
            wait_s = max(self.job.ever("backoff_max_s")) * (1 + job["backoff_jitter"]) + job["lease_s"]
            times.append(max(times) + 1000 * wait_s)
        return max(times) > recent_ms

    def _may_be_held(self, run: Json) -> bool:
        """Return True if the run is a tick that may have been unable to start whenever its job was active."""
        release_ms = unix_ms(run["due_at"]) + max(one.jitter_ms for one in self.job.revisions)
        has_had_its_turn = any(
            since_ms + 2 * PROMPT_MS < one.ended.first_ms
            and not self.model.may_wait(self.job, one, since_ms, one.ended.first_ms)
            and not self.model.has_fault(since_ms, one.ended.first_ms)
            for one in self.active
            for since_ms in [max(release_ms, one.started.last_ms)]
        )
        may_start_late = run["run_id"] in self.refusals or self.job.ever("max_runs") or self.job.quarantines
        return self.job.parent_of(run)["kind"] == "scheduled" and bool(may_start_late or not has_had_its_turn)

    def _has_rival(self, run: Json) -> bool:
        """Return True if another run of the job may have been unfinished at the same time as `run`."""
        return any(
            unix_ms(other["due_at"]) <= self.model.end_of(run)
            and unix_ms(run["due_at"]) <= self.model.end_of(other) + PROMPT_MS
            for other in self.job.rivals(run)
            # A run that executed can still end skipped, if a fault hid its call.
            if self.calls[other["run_id"]] or not (other["reason"] or "").startswith("overlap")
        ) or self.is_disturbed(run)

    def _origins(self, run: Json) -> list[Revision]:
        """Return the revisions under which the run may have had an attempt."""
        shown, due_ms = self.job.revision_of(run), unix_ms(run["due_at"])
        return [one for one in self.job.revisions[: shown.version] if one is shown or one.fenced_ms >= due_ms]

    def _retry_limits(self, run: Json) -> list[int]:
        return [revision["max_retries"] for revision in self._origins(run)]

    def _outcomes(self, run: Json) -> list[str | None]:
        return [*(call.outcome for call in self.calls[run["run_id"]]), *self._completions(run)]

    def _completions(self, run: Json) -> list[str]:
        return [body["outcome"] for body in self.model.requested(f"/v1/runs/{run['run_id']}:complete")]

    def _is_requested(self, run: Json, action: str) -> bool:
        return any(self.model.requested(f"/v1/runs/{one['run_id']}:{action}") for one in (run, self.job.parent_of(run)))
