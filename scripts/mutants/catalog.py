"""Realistic product bugs, each a small edit to one function. `make mutants` (run.py) plants them one by one.

When the product changes so that an edit no longer applies, update the edit: test_mutants.py fails until then.
"""

import inspect
import pkgutil
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import _lru_cache_wrapper
from types import CodeType, FunctionType
from typing import NamedTuple

from chaos.sim.campaign import STEPS, Campaign

# Campaigns of `make chaos`; test_mutants.py checks that the Makefile runs them.
ORDINARY = Campaign(first_seed=0, seeds=110, nodes=3, steps=STEPS)
HOSTILE = replace(ORDINARY, seeds=6, hostile=True)
LEASES = replace(ORDINARY, seeds=8, leases=True, faults=("isolate", "one-way"))
RESTARTS = replace(LEASES, seeds=2, faults=("leave",))
WORKER_LEASES = replace(LEASES, seeds=4, faults=("worker",))
WORKERS = replace(ORDINARY, seeds=8, faults=("worker",))
NAMES = replace(ORDINARY, seeds=6, names=True)
GROUPS = replace(ORDINARY, seeds=8, groups=True)
GROUP_PAUSES = replace(GROUPS, faults=("pause",))
BACKLOGS = replace(ORDINARY, seeds=6, backlogs=True)
TARGET_OUTAGES = replace(BACKLOGS, seeds=4, faults=("destination-down", "no-egress"))
KILL_CHAINS = replace(ORDINARY, seeds=8, faults=("kill-chain",))


class FuzzCampaign(NamedTuple):
    """The first seeds of the API fuzzer."""

    seeds: int
    options: str = " fuzz"


FUZZ = FuzzCampaign(seeds=11)
"""The seeds that tests/chaos/fuzz/test_coverage.py runs."""


class StaleMutant(Exception):
    """The code that a mutant edits has changed."""


@dataclass(frozen=True, slots=True)
class Mutant:
    """Replace `old`, which must occur exactly once in `function` ("module:qualified.name"), with `new`."""

    function: str
    old: str
    new: str
    campaign: Campaign | FuzzCampaign = ORDINARY
    """The part of `make chaos`, or the fuzzer's seeds, that must catch the bug."""

    def compile(self) -> tuple[FunctionType, CodeType]:
        """Return the function and its mutated code. Raises StaleMutant."""
        try:
            found = pkgutil.resolve_name(self.function)
        except (ImportError, AttributeError) as error:
            raise StaleMutant(f"{self.function} no longer exists") from error
        function = found.fget if isinstance(found, property) else found
        source = inspect.getsource(function)
        if source.count(self.old) != 1:
            raise StaleMutant(f"{self.function} contains {self.old!r} {source.count(self.old)} times; expected once")
        mutated = "".join(inspect.findsource(function)[0]).replace(source, source.replace(self.old, self.new))
        code = compile(mutated, inspect.getfile(function), "exec")
        for name in function.__qualname__.split("."):
            code = next(one for one in code.co_consts if isinstance(one, CodeType) and one.co_name == name)
        return function, code

    @contextmanager
    def planted(self) -> Iterator[None]:
        """Swap the function's code in this process, so that every existing reference to it has the bug."""
        function, code = self.compile()
        original, function.__code__ = function.__code__, code
        _clear_caches()
        try:
            yield
        finally:
            function.__code__ = original
            _clear_caches()


def _clear_caches() -> None:
    """Empty the product's function caches. An earlier result would hide a bug, or keep it after its removal."""
    for name, module in list(sys.modules.items()):
        if name.startswith(("node.", "statemachine.", "executor.", "httpapi.")):
            for value in list(vars(module).values()):
                if isinstance(value, _lru_cache_wrapper):
                    value.cache_clear()


MUTANTS: dict[str, Mutant] = {
    # Start delay
    "claim-events-ignored": Mutant(  # The claims then start at the next reconciliation.
        "node.runner.timers:ReleaseTimers._handle", "event.index > self._reconciled_index", "False"
    ),
    # Progress, order and place
    "group-at-quarter-rate": Mutant("statemachine.model.groups:Group.interval_us", "1_000_000", "4_000_000", BACKLOGS),
    "group-at-quarter-concurrency": Mutant(
        "node.service.groups:_spec",
        "limits.max_concurrent",
        "limits.max_concurrent and max(limits.max_concurrent // 4, 1)",
        BACKLOGS,
    ),
    "edit-discards-backlog": Mutant(
        "statemachine.runs.supersede:supersede",
        "if job is None or",
        "if job is None or run.due_ms < job.updated_ms or",
        BACKLOGS,
    ),
    "one-off-dies-in-target-outage": Mutant(
        "statemachine.dispatch.unsent:finish_unsent",
        "if run.stop is not None:",
        "if run.stop is not None or (job and job.run_at_ms):",
        TARGET_OUTAGES,
    ),
    "group-ignores-priority": Mutant(
        "statemachine.dispatch.groups:_due_heads", "aged_class(head.class_,", "aged_class(0,", BACKLOGS
    ),
    "dispatch-ignores-priority": Mutant(
        "statemachine.dispatch.dispatcher:_Dispatcher._head", "(stage, class_,", "(stage, 0,", BACKLOGS
    ),
    "new-ticks-overtake-catch-up": Mutant(
        "statemachine.runs.overlap_policy:decide",
        "if is_next and has_room(run, others):",
        "if (run.limit is None and not run.is_catching_up) or (is_next and has_room(run, others)):",
        BACKLOGS,
    ),
    "edit-keeps-old-run-on": Mutant(
        "statemachine.runs.adoption:_with_definition",
        "replace(run, **waiting_fields(ctx, run))",
        "run if before.run_on != job.run_on else replace(run, **waiting_fields(ctx, run))",
        BACKLOGS,
    ),
    "destination-never-probed": Mutant(
        "statemachine.dispatch.destinations:_round_starts_ms", "* DESTINATION_PROBES", "* 0", TARGET_OUTAGES
    ),
    "parked-runs-never-woken": Mutant(
        "statemachine.runs.lifecycle:deactivate", "ctx.freed.add(overlap_scope(run))", "pass", BACKLOGS
    ),
    "task-polls-never-woken": Mutant(
        "node.service.tasks.waiting:WaitingPolls._watch",
        "async with asyncio.timeout(self._reserve_rows(state)):",
        "await asyncio.Event().wait()\n                async with asyncio.timeout(0):",
        BACKLOGS,
    ),
    # Progress and causes, written after the checkers
    "quota-one-too-low": Mutant(
        "statemachine.dispatch.dispatcher:_Team.is_full",
        "held >= self.quota or",
        "held >= max(self.quota - 1, 1) or",
        BACKLOGS,
    ),
    "group-rate-a-quarter-too-low": Mutant(
        "statemachine.model.groups:Group.interval_us", "1_000_000", "1_333_000", BACKLOGS
    ),
    "job-limit-one-too-low": Mutant(
        "statemachine.runs.overlap_policy:has_room", "< run.limit", "< max(run.limit - 1, 1)", BACKLOGS
    ),
    "edit-keeps-old-priority": Mutant(
        "statemachine.runs.adoption:_with_definition", "priority=job.priority, ", "", BACKLOGS
    ),
    "queue-all-holds-three": Mutant("statemachine.runs.overlap_policy:decide", "PARKED_MAX", "3", BACKLOGS),
    "failure-keeps-lock": Mutant(
        "statemachine.runs.attempts.reports:finish",
        "if not is_confirmed and",
        "if command.outcome is not AttemptOutcome.SUCCEEDED and",
        BACKLOGS,
    ),
    "newest-parked-run-goes-first": Mutant(
        "statemachine.runs.overlap.promotion:promote",
        "next(parked_ids(ctx, scope), None)",
        "max(parked_ids(ctx, scope), default=None)",
        BACKLOGS,
    ),
    # Fencing and leases
    "fencing-check-removed": Mutant(
        "statemachine.runs.attempts.reports:held_run", "run.token != command.token or ", ""
    ),
    "completion-not-fenced": Mutant(
        "statemachine.runs.attempts.reports:_attempted_run", "run.token != command.token or ", ""
    ),
    "token-reused": Mutant("statemachine.runs.lifecycle:next_token", "last + 1", "max(last, 1)"),
    "lease-never-lapses": Mutant(
        "node.runner.leases:AttemptLeases.is_granted", "key in self._granted_s", "True", LEASES
    ),
    "attempt-lease-never-lapses": Mutant(
        "node.base.config:ClusterSettings.lease_kill_s", "lease_s * (", "1e6 * (", LEASES
    ),
    "attempt-lease-expires-early": Mutant(
        "node.leader.coordinator:Coordinator._expire_leases", "/ 1000", "/ 2000", LEASES
    ),
    "attempt-lease-ignored": Mutant("statemachine.cluster.sessions:reap", "run.attempt_lease is None", "True", LEASES),
    "lost-session-kills-commands": Mutant(
        "node.runner.leases:AttemptLeases.is_granted", "key in self._granted_s", "False", LEASES
    ),
    "survivors-ignored": Mutant(
        "node.runner.leases:AttemptLeases.adopt", "self._survivors.pop(key, None)", "None", RESTARTS
    ),
    # Stateless workers
    "worker-expired-early": Mutant(
        "node.leader.coordinator:Coordinator._check_workers",
        "self._settings.session_ttl_s",
        "self._settings.session_ttl_s / 2",
        WORKER_LEASES,
    ),
    "worker-never-expired": Mutant(
        "node.leader.coordinator:Coordinator._check_workers",
        "silent_s >= ttl_s and",
        "False and",
        WORKERS,
    ),
    "revoked-token-gets-claims": Mutant(
        "statemachine.dispatch.worker_ring:available_pools", " and is_worker_token(ctx, pool.token_id)", "", WORKERS
    ),
    # Delivery
    "loss-consumes-retry": Mutant(
        "statemachine.runs.attempts.losses:record_loss", "run.attempts_max + 1", "run.attempts_max"
    ),
    "lost-last-attempt-is-dead": Mutant(
        "statemachine.runs.attempts.losses:record_loss", "losses >= LOSSES_MAX", "run.attempt >= run.attempts_max"
    ),
    "at-most-once-redelivered": Mutant(
        "statemachine.runs.attempts.losses:record_loss", 'run.delivery == "at_most_once" or ', ""
    ),
    "at-most-once-start-not-committed": Mutant(
        "statemachine.runs.lifecycle:attempt_policy", 'job.delivery == "at_most_once" or ', ""
    ),
    "one-retry-too-many": Mutant(
        "statemachine.runs.lifecycle:attempt_policy", "job.max_retries", "job.max_retries + 1"
    ),
    "one-retry-too-few": Mutant(
        "statemachine.runs.lifecycle:attempt_policy", "job.max_retries", "max(job.max_retries - 1, 0)"
    ),
    "one-outage-retry-too-many": Mutant(
        "statemachine.runs.attempts.refusals:takes_outage_retry",
        "< outage_retries(job)",
        "<= outage_retries(job)",
        FUZZ,
    ),
    "one-outage-retry-too-few": Mutant(
        "statemachine.runs.attempts.refusals:takes_outage_retry",
        "< outage_retries(job)",
        "< outage_retries(job) - 1",
        FUZZ,
    ),
    "outage-retries-without-retries": Mutant(
        "statemachine.model.job_spec:outage_retries", "job.max_retries and ", "", TARGET_OUTAGES
    ),
    "rate-limit-uses-retry": Mutant(
        "statemachine.runs.attempts.refusals:is_declined", '"at_least_once"', '"never"', FUZZ
    ),
    "rate-limit-repeats-at-most-once": Mutant(
        "statemachine.runs.attempts.refusals:is_declined", ' and run.delivery == "at_least_once"', "", FUZZ
    ),
    "rate-limit-holds-back-others": Mutant(
        "statemachine.store.destinations:Destinations.note_refusal", "failed_ms=now_ms", "down_ms=now_ms", FUZZ
    ),
    "refusal-does-not-grow-backoff": Mutant(
        "statemachine.runs.attempts.refusals:wait_after_answer", "run.backoffs + 1", "run.backoffs", FUZZ
    ),
    "failed-tick-counts-as-missed": Mutant(
        "statemachine.runs.ticks.overdue:give_way", "run.retries", "False", TARGET_OUTAGES
    ),
    "unsent-attempt-not-rerouted": Mutant(
        "statemachine.dispatch.reroute:may_reroute", "< REROUTES_MAX", "< 0", TARGET_OUTAGES
    ),
    "timeout-counts-as-success": Mutant(
        "statemachine.runs.attempts.reports:end_attempt",
        "is AttemptOutcome.SUCCEEDED",
        "in (AttemptOutcome.SUCCEEDED, AttemptOutcome.TIMED_OUT)",
    ),
    "async-attempt-never-times-out": Mutant(
        "statemachine.runs.attempts.reports:expire_lease", "clock_ms < lease.until_ms", "True"
    ),
    # Jobs by name
    "delete-by-name-ignores-rename": Mutant(
        "node.service.state_changes:Delete.command", "isinstance(self.job_id, JobName)", "False", NAMES
    ),
    "concurrent-put-conflicts": Mutant("node.service.jobs.puts:JobPuts._put_result", '"name_taken"', '"never"', NAMES),
    "repeated-put-runs-again": Mutant(
        "statemachine.jobs.completed:completion_key", "job.is_put_by_name", "False", NAMES
    ),
    "moved-run-loses-place": Mutant("statemachine.runs.ticks.creation:_as_successor", "job.inherited_ms", "None", FUZZ),
    "moved-run-overlaps": Mutant(
        "statemachine.runs.ticks.creation:has_earlier_run", "earlier is not None", "False", FUZZ
    ),
    "unchanged-put-is-written": Mutant(
        "node.service.jobs.puts:JobPuts.plan", "self._is_unchanged(job, opened)", "False", FUZZ
    ),
    # Job history
    "history-loses-author": Mutant("statemachine.jobs.update:_next_version", "ctx.caller", "None", FUZZ),
    "rollback-undoes-every-edit": Mutant("node.interface.edits:find_pair", "edits[-1]", "edits[0]", FUZZ),
    "pause-never-ends": Mutant("node.leader.pause_ends:PauseEnds.is_due", "first[0] <= now_ms", "False", FUZZ),
    "late-resume-skips-ticks": Mutant(
        "node.policy.resume_point:_skips_until_ms", "min(now_ms, job.paused_until_ms - 1)", "now_ms", FUZZ
    ),
    "late-resume-misfires": Mutant(
        "node.policy.backlogged:is_only_backlogged", 'one.kind != "job_paused"', "True", FUZZ
    ),
    # Changes and cancellation
    "redelivery-ignores-pause": Mutant(
        "statemachine.runs.attempts.losses:record_loss", "redelivered=True", "retries=run.retries + 1"
    ),
    "change-effective-too-early": Mutant(
        "node.service.jobs.effects:_is_unstarted", "run.state is RunState.CLAIMED", "False", LEASES
    ),
    "redrive-repeats-attempt": Mutant("statemachine.runs.redrive:restart", "attempt=attempt,", "attempt=run.attempt,"),
    "cancel-lost-on-finish": Mutant("statemachine.runs.cancel:stop", "put_run(stopped)", "put_run(run)"),
    "backfill-cancel-ignored": Mutant(
        "statemachine.jobs.backfills:cancel_backfill", 'backfill.state == "running"', "False"
    ),
    # Scheduling policies
    "max-runs-counts-skips": Mutant("statemachine.runs.lifecycle:change", "refund(ctx, new)", "pass"),
    "max-runs-ignored": Mutant(
        "statemachine.jobs.fire:advance", "job.max_runs is not None:\n        item", "False:\n        item"
    ),
    "misfire-not-recorded": Mutant("statemachine.jobs.fire:advance", "record_skip(ctx, job, ticks, row)", "pass"),
    "calendar-ignored": Mutant(
        "node.policy.plans:excluded_days_of", "if job.exclude_calendars or job.moves", "if False"
    ),
    "overlap-off-by-one": Mutant("statemachine.runs.overlap_policy:has_room", "< run.limit", "<= run.limit"),
    "busy-job-released-early": Mutant(
        "statemachine.runs.overlap.early_release:_is_eligible",
        "ctx.transaction.has_prefix(parked_prefix(job.job_id), db=ctx.tables.active_by_job)",
        "False",
    ),
    "catch-up-runs-in-parallel": Mutant("statemachine.runs.overlap_policy:has_room", "others.active == 0", "True"),
    "pause-on-failure-ignored": Mutant(
        "statemachine.jobs.post_run:run_post_run_actions", "job.pause_on_failure is None", "True"
    ),
    "backfill-drops-args": Mutant("statemachine.jobs.backfills:_create", "args=command.args", "args=None"),
    "dead-run-not-notified": Mutant(
        "statemachine.history.notifications:_end_events", "consecutive_failures >=", "consecutive_failures >"
    ),
    # Overdue runs
    "overdue-run-never-gives-way": Mutant(
        "statemachine.runs.ticks.overdue:give_way", "if not successors:", "if True:", BACKLOGS
    ),
    "newest-tick-gives-way": Mutant("statemachine.runs.ticks.overdue:give_way", "if not successors:", "if False:"),
    "overdue-at-half-the-grace": Mutant(
        "statemachine.runs.ticks.overdue:_overdue_ms", "ctx.grace_ms(job, since_ms)", "ctx.grace_ms(job, since_ms) // 2"
    ),
    "grace-counts-while-parked": Mutant(
        "statemachine.runs.ticks.overdue:_overdue_ms", "run.ready_ms, run.created_ms", "run.due_ms", BACKLOGS
    ),
    "queue-all-gives-way": Mutant(
        "statemachine.runs.ticks.overdue:_keeps_overdue_runs", ' or job.overlap_policy == "queue_all"', "", BACKLOGS
    ),
    "overdue-place-is-lost": Mutant(
        "statemachine.runs.ticks.overdue:give_way", "_pass_on_place(ctx, run, successors)", "pass", BACKLOGS
    ),
    "overdue-run-blocks-next-tick": Mutant(
        "statemachine.runs.overlap.admission:_admit_tick",
        "_clear_stale_blockers(ctx, job, overlap_scope(tick))\n    clear_overdue_ticks(ctx, job, pinned_node(tick))",
        "pass",
        FUZZ,
    ),
    # Health and alerts
    "waiting-job-stays-healthy": Mutant("statemachine.history.lateness:note_late", "_mark_job(ctx, job, run)", "pass"),
    "failing-job-stays-healthy": Mutant(
        "statemachine.model.health:health_of", "if stats.failed_attempts:", "if False:"
    ),
    "stop-not-notified": Mutant("statemachine.history.alerts:_check_job", "live_job is not None:", "False:"),
    "stop-notified-repeatedly": Mutant(
        "statemachine.history.notifications:events_of", "stats.told_failing and has_default_events(notify)", "False"
    ),
    "overdue-not-notified": Mutant("statemachine.store.job_health:watch_overdue", "ctx.notify_of(job)", "None"),
    # Dispatch
    "quota-off-by-one": Mutant(
        "statemachine.dispatch.dispatcher:_Team.is_full", "held >= self.quota or", "held > self.quota or"
    ),
    "run-on-ignored": Mutant("statemachine.dispatch.dispatcher:_Dispatcher._capacity_for", "len(need) > 1", "False"),
    "capacity-exceeded": Mutant("statemachine.model.fair_share:admits", "free > reserved or", "free >= 0 or"),
    "slots-left-idle": Mutant(
        "statemachine.dispatch.capacity:Capacity._admits", "(session.slots,", "(session.slots // 3,"
    ),
    "no-headroom": Mutant("statemachine.model.fair_share:admits", "headroom(capacity)", "0", HOSTILE),
    # The history archive
    "archived-before-replication": Mutant(
        "node.archive.manifest:Manifest._make_durable", "await self._copy_to_majority(file)", "pass"
    ),
    "merge-drops-a-file": Mutant("node.archive.archiver:_merge", "for file in sources", "for file in sources[1:]"),
    "missing-file-not-fetched": Mutant("node.archive.replica:Replica.step", "await self._fetch(missing)", "pass"),
    # The dead list and the job indexes
    "redriven-run-stays-listed": Mutant("statemachine.runs.lifecycle:_reopen", "unlist_run(ctx, run)", "pass"),
    "dismissal-not-applied": Mutant("statemachine.dead.dismiss:dismiss_run", "not remove(ctx, run)", "True"),
    "old-labels-stay-indexed": Mutant("statemachine.jobs.indexes:unindex_job", "if job.labels:", "if False:"),
    "pause-keeps-health": Mutant(
        "statemachine.jobs.pause:put_next_version", "reindex_health(ctx, job, changed)", "pass"
    ),
    "history-ignores-archive": Mutant(
        "node.service.search.history:RunHistory._search", "not files or", "True or", FUZZ
    ),
    # Teams and tokens
    "worker-serves-other-teams": Mutant(
        "statemachine.dispatch.capacity:CapacityWithWorkers._ring", " if pool.team in (None, team)", "", FUZZ
    ),
    "worker-token-tags-ignored": Mutant(
        "statemachine.model.workers:WorkerPool.matches", "self.required_tags.items() <= ", "", FUZZ
    ),
    "worker-id-has-no-team": Mutant("statemachine.model.workers:worker_id", "token.team is None", "True", FUZZ),
    "worker-quarantines-other-teams": Mutant(
        "statemachine.cluster.worker_sessions:worker_request",
        "run.node != request.node or run.state in FINAL_STATES or not may_hold(token, run)",
        "run.state in FINAL_STATES",
        FUZZ,
    ),
    "release-loses-schedule": Mutant(
        "statemachine.recovery.quarantine:release_quarantine", "due_ms is not None", "False", FUZZ
    ),
    "next-lower-role-accepted": Mutant(
        "node.interface.access:Caller.may", ">= ROLES.index(role)", ">= ROLES.index(role) - 1", FUZZ
    ),
    "backfill-scope-unchecked": Mutant(
        "httpapi.framework.scopes:backfill", "view.backfill.team", "caller_team()", FUZZ
    ),
    "lists-show-other-teams": Mutant(
        "httpapi.framework.scopes:team_filter", "return caller_team() and default_team()", "return None", FUZZ
    ),
    "highest-role-applies-in-every-team": Mutant(
        "httpapi.framework.scopes:may_access", "team in caller.teams", "team in caller.roles", FUZZ
    ),
    "token-never-expires": Mutant(
        "node.service.tokens:Tokens.authenticate", "token.has_expired(now_ms)", "False", FUZZ
    ),
    # What targets receive, and when
    "parent-ignores-dead-node-run": Mutant(
        "statemachine.dispatch.fan_out:_end", "elif counts.dead:", "elif counts.dead == counts.total:", FUZZ
    ),
    "redirect-keeps-credentials": Mutant(
        "executor.http.redirects:redirected", "not is_same_origin(url, call.url)", "False", FUZZ
    ),
    "failed-run-counts-as-previous-success": Mutant(
        "statemachine.runs.lifecycle:_end", " and run.state is RunState.SUCCEEDED", "", FUZZ
    ),
    "previous-success-not-recorded": Mutant(
        "statemachine.runs.lifecycle:_end", "record_success(ctx, run)", "pass", FUZZ
    ),
    "signature-omits-body": Mutant("executor.http.signing:signature_headers", ".encode() + body", ".encode()", FUZZ),
    "success-codes-ignored": Mutant(
        "executor.http.request:build_call", 'target.get("success_codes", "2xx")', '"2xx"', FUZZ
    ),
    "refused-retry-ignored": Mutant(
        "statemachine.runs.attempts.reports:end_attempt", "ending.no_retry_reason is not None", "False"
    ),
    "backoff-one-step-ahead": Mutant("node.policy.retry:backoff_s", "attempt - 1, 0", "attempt, 0", FUZZ),
    "retry-after-ignored": Mutant("node.policy.retry:retry_at_ms", "retry_after_s is not None", "False", FUZZ),
    # The promises of settings, chosen by someone who had not seen the checkers
    "wildcard-schedule-runs-once-in-fold": Mutant(
        "node.cron.search:CronTicks.__init__",
        'fold if fold != "default" else "both" if pattern.wildcard else "first"',
        'fold if fold != "default" else "first"',
        FUZZ,
    ),
    "calendar-time-zone-ignored": Mutant(
        "node.policy.excluded_days:ExcludedDays.__init__",
        "zone_info(calendar.tz or tz)",
        "zone_info(tz or calendar.tz)",
        FUZZ,
    ),
    "ends-at-is-exclusive": Mutant(
        "node.cron.schedule:Schedule.next", "tick_ms > self._ends_ms", "tick_ms >= self._ends_ms", FUZZ
    ),
    "max-runs-counts-skipped-ticks": Mutant(
        "statemachine.runs.max_runs:_budget_of",
        "budget.budget_id == run.budget_id",
        "budget.budget_id != run.budget_id",
        FUZZ,
    ),
    "backoff-maximum-caps-only-the-base": Mutant(
        "node.policy.retry:backoff_s",
        "min(job.backoff_base_s * job.backoff_multiplier**exponent, job.backoff_max_s)",
        "min(job.backoff_base_s, job.backoff_max_s) * job.backoff_multiplier**exponent",
        FUZZ,
    ),
    "replace-stops-one-run-too-few": Mutant(
        "statemachine.runs.overlap.admission:_replace", "len(remaining) + 1 - (", "len(remaining) - (", FUZZ
    ),
    "run-once-ignores-misfire-window": Mutant(
        "statemachine.model.misfire_policy:reason_to_skip",
        "window_ms is not None",
        'window_ms is not None and job.misfire_policy != "run_once"',
        FUZZ,
    ),
    "run-timeout-restarts-with-each-retry": Mutant(
        "statemachine.runs.deadlines:end_by_ms", "run.end_by_ms is not None or job is None", "job is None", FUZZ
    ),
    "heartbeats-extend-past-timeout": Mutant(
        "statemachine.runs.attempts.reports:heartbeat",
        "min(ctx.now_ms + lease.heartbeat_ms, lease.ends_ms)",
        "ctx.now_ms + lease.heartbeat_ms",
        FUZZ,
    ),
    "backfill-runs-use-job-overlap-policy": Mutant(
        "statemachine.jobs.backfills:_create_run",
        'backfill.overlap_policy or (None if job.overlap_policy == "allow" else "queue_all")',
        "backfill.overlap_policy",
        FUZZ,
    ),
    "redrive-gets-no-retries": Mutant(
        "statemachine.runs.redrive:restart", "attempt_policy(job, attempt)", "attempt_policy(job)", FUZZ
    ),
    "pause-on-failure-count-survives-resume": Mutant(
        "statemachine.jobs.post_run:_maybe_pause",
        "stats.consecutive_failures - stats.failures_answered < failures_max",
        "stats.consecutive_failures < failures_max",
        FUZZ,
    ),
    "run-on-matches-any-tag": Mutant(
        "statemachine.store.ready_queue:Topology._resolve", "set.intersection(", "set.union(", FUZZ
    ),
    "all-nodes-parent-hides-dead-node-run": Mutant(
        "statemachine.dispatch.fan_out:_end", "elif counts.dead:", "elif counts.dead and not counts.succeeded:", FUZZ
    ),
    "team-token-revokes-cluster-token": Mutant(
        "statemachine.access.tokens:revoke_token",
        "command.team not in (None, token.team)",
        "token.team not in (None, command.team)",
        FUZZ,
    ),
    "updated-secret-is-not-used": Mutant(
        "node.runner.target_secrets:CachedSecrets.clear", "        self._values.clear()\n", "", FUZZ
    ),
    "redirect-to-another-port-keeps-headers": Mutant(
        "executor.http.redirects:redirected", "not is_same_origin(url, call.url)", "url.host != call.url.host", FUZZ
    ),
    "batch-key-overrides-line-key": Mutant(
        "httpapi.framework.batch:Batch._prepare",
        'job.idempotency_key or (None if self._key is None else f"{self._key}:{number}")',
        'job.idempotency_key if self._key is None else f"{self._key}:{number}"',
        FUZZ,
    ),
    "job-list-page-drops-one-job": Mutant(
        "node.service.search.job_listing:find_jobs", "found.place = last", "found.place = position", FUZZ
    ),
    "dead-threshold-counts-attempts": Mutant(
        "statemachine.history.notifications:_end_events",
        "stats.consecutive_failures >= notify.threshold",
        "stats.failed_attempts >= notify.threshold",
        FUZZ,
    ),
    # Placement
    "node-offers-every-target-type": Mutant(
        "node.session.lease_client:BaseSessionClient._open_command", " | unsupported", "", FUZZ
    ),
    "all-nodes-ignores-target-type": Mutant(
        "statemachine.runs.node_runs:node_matches", "node_state.session.kind_slots.get(kind) != 0 and ", "", FUZZ
    ),
    "all-nodes-ignores-run-on": Mutant(
        "statemachine.runs.node_runs:node_matches", " and run_on.items() <= node_state.session.tags.items()", "", FUZZ
    ),
    "node-run-retries-elsewhere": Mutant(
        "statemachine.dispatch.dispatcher:_Dispatcher._capacity_for",
        "str(run.node)",
        "str(run.node) if run.attempt == 1 else min(self._nodes)",
        FUZZ,
    ),
    "unmatched-parent-is-not-dead": Mutant(
        "statemachine.dispatch.fan_out:_end",
        'Transition.EXHAUST, "no_matching',
        'Transition.CANCEL, "no_matching',
        FUZZ,
    ),
    # Retention
    "keep-runs-keeps-one-too-few": Mutant(
        "statemachine.history.retention:_last_kept", "keep.runs - 1", "max(keep.runs - 2, 0)", FUZZ
    ),
    "keep-runs-keeps-one-too-many": Mutant(
        "statemachine.history.retention:_last_kept", "keep.runs - 1", "keep.runs", FUZZ
    ),
    "keep-runs-counts-node-runs": Mutant(
        "statemachine.history.retention:_last_kept", "node_runs=False", "node_runs=True", FUZZ
    ),
    "keep-days-halved": Mutant("statemachine.history.retention:retention_rule", "* 1000", "* 500", FUZZ),
    "age-counts-from-due-time": Mutant("statemachine.history.retention:ended_ms", "run.finished_ms or 0", "0", FUZZ),
    "team-keep-runs-overrides-job": Mutant(
        "statemachine.history.retention:retention_of", "if job.keep_runs is None", "if team.keep_runs", FUZZ
    ),
    "team-keep-days-ignored": Mutant(
        "statemachine.history.retention:retention_of", "if job.keep_days is None", "if False", FUZZ
    ),
    "pruning-resets-stats": Mutant(
        "statemachine.history.retention:_prune",
        "add_expired(ctx,",
        "ctx.transaction.delete(job.job_id.encode(), db=ctx.tables.job_stats)\n        add_expired(ctx,",
        FUZZ,
    ),
    # Backoff
    "redrive-keeps-backoff": Mutant(
        "statemachine.runs.redrive:restart", "**_AFRESH,", '**_AFRESH | {"backoffs": run.backoffs},', FUZZ
    ),
    "retry-after-shortens-backoff": Mutant("node.policy.retry:retry_at_ms", "max(delay_s, min(", "max(0, min(", FUZZ),
    "backoff-jitter-shortens": Mutant("node.policy.retry:backoff_s", "1 + job", "1 - job", FUZZ),
    "backoff-jitter-exceeds-its-fraction": Mutant(
        "node.policy.retry:backoff_s", "job.backoff_jitter * random()", "bool(job.backoff_jitter) * random()", FUZZ
    ),
    "timeout-does-not-back-off": Mutant(
        "node.runner.outcomes:report_of", "if retries\n", "if outcome.kind is OutcomeKind.FAILED\n", FUZZ
    ),
    # Requests and replication
    "max-retries-zero-means-default": Mutant(
        "node.policy.validation:admit", "request.max_retries is None", "not request.max_retries"
    ),
    "idempotency-key-forgotten": Mutant(
        "statemachine.access.idempotency:find_idempotency_entry", "IDEMPOTENCY_KEPT_MS", "7"
    ),
    "group-limit-stored-too-high": Mutant(
        "node.service.groups:_spec",
        "limits.max_concurrent",
        "limits.max_concurrent and limits.max_concurrent + 1",
        GROUPS,
    ),
    "group-not-checked-at-claim": Mutant("statemachine.dispatch.groups:admits", "group.is_open and ", "", FUZZ),
    "group-forgets-async-attempts": Mutant(
        "statemachine.runs.groups:index_turn",
        "is not RunState.QUEUED",
        "is not RunState.QUEUED and run.session",
        GROUPS,
    ),
    "lock-freed-unconfirmed": Mutant(
        "statemachine.runs.locks:holds_lock", "if run.turn is not None and", "return False\n    if", GROUPS
    ),
    "lock-ends-before-timeout": Mutant("statemachine.runs.locks:_lock_lease", "in CALL_TYPES", "in ()", GROUPS),
    "throttle-keeps-its-place": Mutant(
        "statemachine.runs.locks:holds_lock", "group)].max_concurrent == 1", "group)].max_concurrent", GROUPS
    ),
    "group-rate-too-high": Mutant("statemachine.model.groups:Group.interval_us", "1_000_000", "750_000", GROUPS),
    "group-starts-late-claims": Mutant(
        "statemachine.dispatch.groups:take_turn", "+ window_ms", "+ 60_000", GROUP_PAUSES
    ),
    "group-pause-ignored": Mutant("statemachine.model.groups:Group.is_open", " and not self.paused", "", GROUPS),
    "group-token-per-run": Mutant("statemachine.runs.lifecycle:next_token", "run.turn is None", "True", GROUPS),
    "group-blocks-others": Mutant(
        "statemachine.dispatch.groups:offer_runs",
        "budget > 0",
        "not any(ctx.groups[k].paused for k, _ in ctx.transaction.rows(b'', db=ctx.tables.groups))",
        GROUPS,
    ),
    "group-strands-one-priority": Mutant(
        "statemachine.dispatch.groups:_due_heads", "if head.queue_ms", "if head.class_ and head.queue_ms", GROUPS
    ),
    "task-limit-ignored": Mutant("statemachine.tasks.poll:_due_rows", " and ctx.tasks[row.task].room", ""),
    "task-heartbeat-dropped": Mutant("statemachine.tasks.poll:_extend", ' and heartbeat(ctx, beat).code == "ok"', ""),
    "new-limit-resumes-group": Mutant("node.service.groups:Groups.put", "stored.paused", "False", FUZZ),
    "read-without-barrier": Mutant(
        "node.service.core.reads:Reads.read_index", "await self._probe.barrier(BARRIER_TIMEOUT_S)", "1"
    ),
    "ack-before-fsync": Mutant(
        "raftlog.consensus.outbox:Outbox.put", "self.held.append", "self.immediate.append", KILL_CHAINS
    ),
}
