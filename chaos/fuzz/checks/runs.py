"""Compare the runs that the API lists with the target's calls: attempts, results, backfills and node runs.

The rules are those of docs/concepts/delivery.md. The model judges ticks, skips and cancellations.
"""

import json
from collections import defaultdict
from collections.abc import Iterator
from functools import partial
from itertools import pairwise
from math import inf

from chaos.fuzz.history import seconds
from chaos.fuzz.model import FINAL, PROMPT_MS, Finding, JobModel, Model, Revision
from chaos.fuzz.scenario import Json, second
from chaos.fuzz.target import Call
from chaos.history.periods import during
from chaos.model import backoff
from chaos.model import job as policies
from chaos.model.overdue import may_have_given_way
from chaos.model.waiting import may_be_held
from node.base.clock import unix_ms


def check_runs(model: Model, judged: policies.Model) -> Iterator[Finding]:
    """Yield every violated expectation of a finished scenario."""
    for job in model.jobs.values():
        for check, detail in _Runs(model, job, judged.jobs[job.job_id]).findings():
            yield Finding(check, f"job {job.name}: {detail}")


class _Runs:
    def __init__(self, model: Model, job: JobModel, judged: policies.Job) -> None:
        self.model = model
        self.job = job
        self.judged = judged
        self.lives = {life.run.run_id: life for life in judged.lives}
        self.calls = model.calls_by_run(job)
        self.node_runs: defaultdict[str, list[Json]] = defaultdict(list)
        for run in job.runs.values():
            if run["kind"] == "node":
                self.node_runs[run["parent_run_id"]].append(run)
        self.may_fail_unsent = partial(model.may_fail_unsent, job)
        self.may_be_redriven = partial(model.may_be_redriven, job)
        self.is_disturbed = partial(model.is_disturbed, job)
        self.refusals = {call.assignment.run_id for call in model.refusals(job)}

    def findings(self) -> Iterator[Finding]:
        yield from self._check_listing()
        yield from self._check_backfills()
        called = {run_id for run_id, calls in self.calls.items() if calls and calls[0].at_ms < self.model.end_ms}
        for run_id in sorted({*called, *self.job.manual_runs, *self.node_runs} - self.job.runs.keys()):
            yield Finding("unrecorded-run", f"run {run_id} is not in the history")
        for run in self.job.runs.values():
            check_result = self._check_parent if self._is_parent(run) else self._check_state
            for check, detail in (*self._check_calls(run), *check_result(run)):
                yield Finding(check, f"{run['kind']} run due at {second(unix_ms(run['due_at']))} {detail}")

    def _is_admitted(self, run: Json) -> bool:
        """Return whether the target received a call of the run, and did not answer it with a rate limit."""
        return not all(self._is_free(run, call) for call in self.calls[run["run_id"]])

    def _is_free(self, run: Json, call: Call) -> bool:
        """Return True if the call got a rate limit that may have used no retry."""
        return call.is_rate_limited and any(one["delivery"] == "at_least_once" for one in self._origins(run))

    def _check_listing(self) -> Iterator[Finding]:
        """Check that the API has shown each record that the model judges, as it is stored."""
        for run_id, life in self.lives.items():
            if life.end is None or self.judged.history.wall_ms(life.end_s) >= self.model.end_ms:
                continue
            shown = self.job.runs.get(run_id, {})
            stored = {"state": life.run.state.value, "reason": life.run.reason, "count": life.run.count}
            if stored != {"state": shown.get("state"), "reason": shown.get("reason"), "count": shown.get("count", 1)}:
                yield Finding("unrecorded-run", f"{life} is stored as {stored}, but listed as {shown}")
        for run_id in sorted(self.job.runs.keys() - self.lives.keys()):
            if self.job.runs[run_id]["state"] in FINAL:
                yield Finding("unrecorded-run", f"run {run_id} is listed, but was never stored")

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
        elif run["state"] == "cancelled" and self._was_cancelled(run):
            expected = "cancelled"
        else:
            expected = next(
                (state for state in ("dead", "succeeded", "cancelled", "skipped") if state in states), "dead"
            )
        if run["state"] != expected:
            yield Finding("parent-result", f"is {run['state']}, but its node runs are {sorted(states)}")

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
        if not self._is_current(revision, call):
            return False
        is_node_run = run["kind"] == "node"
        if call.node not in revision.nodes or (revision["all_nodes"] and not is_node_run):
            return False
        is_tick = self.job.parent_of(run)["kind"] == "scheduled"
        return not is_tick or (revision.paused is None and json.loads(call.assignment.args) == revision["args"])

    # Every run was delivered, or ended for a reason that the client gave.

    def _check_state(self, run: Json) -> Iterator[Finding]:
        state, reason = run["state"], (run["reason"] or "").partition(":")[0]
        if state == "succeeded":
            is_justified = "succeeded" in self._outcomes(run)
        elif state == "dead":
            is_justified = self._may_die(run, reason)
        elif state in FINAL:
            return
        else:
            is_justified = self._may_be_unfinished(run)
        if not is_justified:
            calls = [f"{second(call.at_ms)} {call.outcome}" for call in self.calls[run["run_id"]]]
            yield Finding(f"unjustified-{state}", f"is {state} ({run['reason']}); the target saw {calls}")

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
            has_given_way = has_failed and may_have_given_way(self.judged, self.lives[run["run_id"]])
            retry_ms = self.model.end_of(run) + 1000 * self._next_backoff_s(run)
            is_past_limit = retry_ms >= due_ms + 1000 * min(limits_s)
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
        if count := run["attempt"] if self.may_fail_unsent(run) else failures:
            delays_s += [backoff.delay(one.backoff, count).latest_s for one in self._origins(run)]
        return max(delays_s, default=0.0)

    def _may_be_unfinished(self, run: Json) -> bool:
        """Return True if the run may still be waiting for a timer, its target or another run when the scenario ends."""
        recent_ms = self.model.end_ms - 2 * PROMPT_MS
        life = self.lives[run["run_id"]]
        is_retry = any(one.call and one.report and not (one.is_refused or one.is_lost) for one in life.attempts[-1:])
        held = life.queued if is_retry else may_be_held(self.judged, life)
        if held & during(seconds(recent_ms), seconds(self.model.end_ms)):
            return True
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

    def _was_cancelled(self, parent: Json) -> bool:
        paths = f"/v1/runs/{parent['run_id']}:cancel", f"/v1/backfills/{parent['run_id'].rpartition('-b')[2]}:cancel"
        return any(map(self.model.requested, paths))
