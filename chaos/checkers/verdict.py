"""All checkers over one history: what was looked at, what was found, and the word about each promise."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Literal

from chaos.checkers.attempts import (
    attempts_are_sequential,
    call_tokens_never_decrease,
    calls_have_claims,
    completions_are_durable,
    heartbeats_extend_leases,
    silent_targets_time_out,
    stale_completions_are_fenced,
    successes_match_target,
    tokens_increase,
)
from chaos.checkers.backfills import (
    backfills_cover_their_range,
    backfills_finish,
    backfills_match_requests,
    cancelled_backfills_stop,
    dry_runs_are_accurate,
    overrides_match_requests,
    targets_receive_args,
    targets_receive_due_time,
    waiting_runs_are_not_skipped,
)
from chaos.checkers.cluster import (
    attacks_harm_no_node,
    bystander_requests,
    bystander_requests_succeed,
    bystander_ticks,
    bystander_ticks_are_on_time,
    compared,
    dead_nodes_hold_no_claims,
    deleted_jobs_start_nothing,
    ended_sessions_kill_attempts,
    ended_sessions_start_nothing,
    no_resource_leaks,
    runs_match_node_tags,
    valid_floods_are_accepted,
    workers_only_execute,
)
from chaos.checkers.concurrency import (
    calls_do_not_overlap,
    catch_up_drops_no_ticks,
    catch_up_runs_in_order,
    exclusive_jobs,
    exclusive_runs_do_not_overlap,
    jobs_stay_within_max_concurrent,
    quota_usage_matches_claims,
    sessions_stay_within_capacity,
    skips_have_reasons,
    teams_stay_within_quota,
)
from chaos.checkers.convergence import (
    WRITES,
    acknowledged_writes_are_durable,
    backlog_drains,
    every_call_ends,
    every_request_ends,
    every_session_ends,
    leader_is_elected,
    leader_is_stable,
    no_errors,
    no_stuck_runs,
    replicas_agree,
    replicas_catch_up,
)
from chaos.checkers.delivery import (
    at_most_once_calls,
    at_most_once_is_not_repeated,
    dead_runs_used_their_retries,
    retries_stay_within_budget,
)
from chaos.checkers.job_end import (
    completed_jobs_auto_delete,
    failing_jobs_auto_pause,
    max_runs_counts_executions,
    schedule_limits_hold,
)
from chaos.checkers.notifications import every_notification_arrives, no_spurious_notifications, recoveries_are_notified
from chaos.checkers.operations import (
    CHANGES,
    cancelled_runs_stop,
    cancels_are_durable,
    no_unrequested_redrives,
    old_definitions_start_nothing,
    paused_jobs_start_no_ticks,
    redriven_runs_are_dispatched,
    redriven_runs_finish,
    redrives_are_durable,
)
from chaos.checkers.reads import (
    idempotency_keys_hold,
    invalid_requests_are_rejected,
    job_names_are_linearizable,
    listed_names_are_unique,
    read_indexes_are_monotonic,
    repeats_are_accepted,
    run_reads_are_monotonic,
    same_index_reads_agree,
)
from chaos.checkers.retention import expired_runs_are_pruned, no_early_pruning, pruned_runs_stay_deleted
from chaos.checkers.ticks import (
    calendars_are_durable,
    calendars_are_obeyed,
    dropped_runs_have_a_cause,
    every_tick_is_recorded,
    one_run_per_tick,
    stored_jobs_match_requests,
)
from chaos.checkers.timing import (
    RECOVERED_S,
    deadlines_are_enforced,
    no_early_misfires,
    no_early_starts,
    no_starts_after_deadline,
    start_delay,
    start_delay_is_bounded,
)
from chaos.history.events import (
    BackfillCancelled,
    CalendarSet,
    Claimed,
    Completed,
    Detached,
    Finished,
    Fired,
    History,
    JobAutoChanged,
    Pruned,
    QuotaSet,
    Redriven,
    SessionEnded,
    SessionOpened,
    Truth,
    Violation,
)
from node.interface import RunState

Checker = Callable[[History], Iterator[Violation]]
Count = Callable[[History], int]
Word = Literal["kept", "broken", "not decided", "not exercised"]

LABEL = re.compile(r"^(I\d+, )*I\d+: ")
"""A docstring names the promises that it is about; the report shows them anyway."""

GUARANTEES: Mapping[str, str] = {
    "one-run-per-tick": "One run a tick, one call a claim",
    "no-silent-skips": "No tick is skipped silently",
    "fencing": "Tokens rise, and only the current one counts",
    "at-least-once": "Attempted until it succeeds or its attempts are used up",
    "durability": "Nothing acknowledged is lost",
    "replica-agreement": "Replicas agree",
    "concurrency-limits": "What may not run at once does not",
    "effective-changes": "What is deleted, paused, replaced or cancelled starts nothing",
    "lease-safety": "A lapsed node starts nothing and has killed what it ran",
    "linearizable-reads": "Reads are linearizable; local ones are no older than they say",
    "start-delay": "Runs start in time",
    "tenant-isolation": "A hostile team does not affect other teams",
    "placement": "Runs go where their tags are; workers only run",
    "notifications": "Who asks what becomes of runs is told at least once, and of nothing else",
    "retention": "History stays as long as it was promised, and goes then",
    "recovery": "After the healing all is soon well, and stays so",
    "termination": "Every request, session and call comes to an end",
    "no-leaks": "Nothing leaks",
    "no-errors": "Nothing breaks: no error that nobody caught, no two leaders in a term",
}


@dataclass(frozen=True, kw_only=True, slots=True)
class Check:
    """A checker, the promise that it is for, and how many things of a history it looks at: of nothing, nothing is
    proven."""

    guarantee: str
    checker: Checker
    examined: Count
    noun: str
    """What it looks at, in the plural."""


def _truths(*kinds: type[Truth]) -> Count:
    return lambda history: sum(isinstance(entry, kinds) for entry in history.truth)


def _runs(*states: RunState) -> Count:
    return lambda history: sum(
        not states or run.state in states for state in history.states for run in state.runs.values()
    )


def _operations(*kinds: str) -> Count:
    return lambda history: sum(one.kind in kinds and one.result == "ok" for one in history.operations)


def _asked(*kinds: str) -> Count:
    """Whatever came of it."""
    return lambda history: sum(one.kind in kinds for one in history.operations)


def _tagged(history: History) -> int:
    return sum(bool(run.run_on) for state in history.states for run in state.runs.values())


def _claims_of_workers(history: History) -> int:
    return sum(isinstance(one, Claimed) and one.node in history.workers for one in history.truth)


def _down_at_the_end(history: History) -> int:
    return sum(one.kind == "down" and one.until_s > history.end_s for one in history.outages)


def _told(*events: str) -> Count:
    return lambda history: sum(not events or one.event in events for one in history.notifications)


def _exclusive_runs(history: History) -> int:
    exclusive = exclusive_jobs(history)
    return len({one.run_id for one in history.truth if isinstance(one, Claimed) and one.job_id in exclusive})


def _backfills(history: History) -> int:
    return sum(len(state.backfills) for state in history.states)


def _made_good(history: History) -> int:
    return sum(run.catch_up for state in history.states for run in state.runs.values())


def _effects(history: History) -> int:
    return len(history.calls)


POLICY_CHECKS: tuple[Check, ...] = (
    Check(
        guarantee="no-silent-skips",
        checker=backfills_cover_their_range,
        examined=_backfills,
        noun="backfills of all nodes",
    ),
    Check(guarantee="at-least-once", checker=backfills_finish, examined=_backfills, noun="backfills of all nodes"),
    Check(guarantee="durability", checker=backfills_match_requests, examined=_operations("backfill"), noun="backfills"),
    Check(guarantee="linearizable-reads", checker=dry_runs_are_accurate, examined=_operations("plan"), noun="dry runs"),
    Check(
        guarantee="effective-changes",
        checker=cancelled_backfills_stop,
        examined=_truths(BackfillCancelled),
        noun="cancelled backfills",
    ),
    Check(guarantee="at-least-once", checker=redriven_runs_are_dispatched, examined=_truths(Redriven), noun="redrives"),
    Check(guarantee="at-least-once", checker=redriven_runs_finish, examined=_truths(Redriven), noun="redrives"),
    Check(guarantee="at-least-once", checker=no_unrequested_redrives, examined=_truths(Redriven), noun="redrives"),
    Check(
        guarantee="durability",
        checker=redrives_are_durable,
        examined=_operations("redrive", "redrive_dead"),
        noun="redrives",
    ),
    Check(guarantee="durability", checker=targets_receive_args, examined=_effects, noun="calls of targets"),
    Check(guarantee="no-silent-skips", checker=targets_receive_due_time, examined=_effects, noun="calls of targets"),
    Check(
        guarantee="durability",
        checker=overrides_match_requests,
        examined=_operations("run_now", "backfill"),
        noun="runs by hand",
    ),
    Check(
        guarantee="concurrency-limits",
        checker=waiting_runs_are_not_skipped,
        examined=_runs(RunState.SKIPPED),
        noun="skips",
    ),
    Check(
        guarantee="no-silent-skips",
        checker=catch_up_drops_no_ticks,
        examined=_made_good,
        noun="ticks that were made good",
    ),
    Check(
        guarantee="concurrency-limits",
        checker=catch_up_runs_in_order,
        examined=_made_good,
        noun="ticks that were made good",
    ),
    Check(
        guarantee="no-silent-skips", checker=calendars_are_obeyed, examined=_truths(CalendarSet), noun="calendars set"
    ),
    Check(
        guarantee="durability", checker=calendars_are_durable, examined=_operations("calendar"), noun="calendars set"
    ),
    Check(
        guarantee="no-silent-skips", checker=schedule_limits_hold, examined=_runs(), noun="runs and skips of all nodes"
    ),
    Check(
        guarantee="durability",
        checker=completed_jobs_auto_delete,
        examined=_truths(JobAutoChanged),
        noun="jobs that went",
    ),
    Check(
        guarantee="effective-changes",
        checker=failing_jobs_auto_pause,
        examined=_truths(JobAutoChanged),
        noun="jobs that paused",
    ),
)
"""Of what becomes of ticks beside their usual way."""

CHECKS: tuple[Check, ...] = (
    *POLICY_CHECKS,
    Check(guarantee="no-errors", checker=no_errors, examined=lambda history: len(history.truth), noun="facts"),
    Check(
        guarantee="no-errors",
        checker=invalid_requests_are_rejected,
        examined=_asked("excess"),
        noun="requests beyond a limit",
    ),
    Check(guarantee="one-run-per-tick", checker=one_run_per_tick, examined=_truths(Fired), noun="firings"),
    Check(guarantee="one-run-per-tick", checker=calls_have_claims, examined=_effects, noun="calls of targets"),
    Check(
        guarantee="no-silent-skips",
        checker=every_tick_is_recorded,
        examined=_runs(),
        noun="runs and skips of all nodes",
    ),
    Check(guarantee="no-silent-skips", checker=no_early_misfires, examined=_truths(Fired), noun="firings"),
    Check(guarantee="no-silent-skips", checker=max_runs_counts_executions, examined=_effects, noun="calls of targets"),
    Check(
        guarantee="no-silent-skips",
        checker=dropped_runs_have_a_cause,
        examined=_runs(RunState.SKIPPED, RunState.CANCELLED),
        noun="skipped and cancelled runs",
    ),
    Check(guarantee="fencing", checker=tokens_increase, examined=_truths(Claimed, Finished), noun="claims and results"),
    Check(guarantee="fencing", checker=call_tokens_never_decrease, examined=_effects, noun="calls of targets"),
    Check(guarantee="fencing", checker=stale_completions_are_fenced, examined=_truths(Completed), noun="completions"),
    Check(guarantee="at-least-once", checker=no_stuck_runs, examined=_runs(), noun="runs and skips of all nodes"),
    Check(
        guarantee="at-least-once", checker=deadlines_are_enforced, examined=_runs(), noun="runs and skips of all nodes"
    ),
    Check(guarantee="at-least-once", checker=no_starts_after_deadline, examined=_truths(Claimed), noun="claims"),
    Check(
        guarantee="at-least-once", checker=dead_runs_used_their_retries, examined=_runs(RunState.DEAD), noun="dead runs"
    ),
    Check(guarantee="at-least-once", checker=retries_stay_within_budget, examined=_effects, noun="calls of targets"),
    Check(
        guarantee="at-least-once",
        checker=at_most_once_is_not_repeated,
        examined=at_most_once_calls,
        noun="at_most_once calls",
    ),
    Check(
        guarantee="at-least-once",
        checker=successes_match_target,
        examined=_runs(RunState.SUCCEEDED),
        noun="runs that succeeded",
    ),
    Check(
        guarantee="at-least-once", checker=attempts_are_sequential, examined=_runs(), noun="runs and skips of all nodes"
    ),
    Check(
        guarantee="at-least-once",
        checker=completions_are_durable,
        examined=_operations("complete"),
        noun="acknowledged completions",
    ),
    Check(
        guarantee="at-least-once",
        checker=silent_targets_time_out,
        examined=_truths(Detached),
        noun="attempts taken over",
    ),
    Check(
        guarantee="at-least-once",
        checker=heartbeats_extend_leases,
        examined=_operations("heartbeat"),
        noun="heartbeats",
    ),
    Check(
        guarantee="durability",
        checker=acknowledged_writes_are_durable,
        examined=_operations(*WRITES),
        noun="acknowledged writes",
    ),
    Check(guarantee="durability", checker=stored_jobs_match_requests, examined=_operations("create"), noun="jobs"),
    Check(
        guarantee="durability",
        checker=idempotency_keys_hold,
        examined=_asked("repeat", "misuse"),
        noun="keys used again",
    ),
    Check(guarantee="durability", checker=repeats_are_accepted, examined=_asked("repeat"), noun="creates repeated"),
    Check(
        guarantee="replica-agreement",
        checker=replicas_agree,
        examined=lambda history: len(history.states),
        noun="final states",
    ),
    Check(
        guarantee="concurrency-limits",
        checker=exclusive_runs_do_not_overlap,
        examined=_exclusive_runs,
        noun="runs of jobs that allow no overlap",
    ),
    Check(
        guarantee="concurrency-limits",
        checker=calls_do_not_overlap,
        examined=_exclusive_runs,
        noun="runs of jobs that allow no overlap",
    ),
    Check(guarantee="concurrency-limits", checker=skips_have_reasons, examined=_runs(RunState.SKIPPED), noun="skips"),
    Check(
        guarantee="concurrency-limits", checker=sessions_stay_within_capacity, examined=_truths(Claimed), noun="claims"
    ),
    Check(guarantee="concurrency-limits", checker=teams_stay_within_quota, examined=_truths(QuotaSet), noun="quotas"),
    Check(
        guarantee="concurrency-limits",
        checker=jobs_stay_within_max_concurrent,
        examined=_truths(Claimed),
        noun="claims",
    ),
    Check(
        guarantee="concurrency-limits",
        checker=quota_usage_matches_claims,
        examined=lambda history: len(history.states),
        noun="final states",
    ),
    Check(guarantee="effective-changes", checker=cancels_are_durable, examined=_operations("cancel"), noun="cancels"),
    Check(guarantee="effective-changes", checker=cancelled_runs_stop, examined=_operations("cancel"), noun="cancels"),
    Check(
        guarantee="effective-changes",
        checker=deleted_jobs_start_nothing,
        examined=_operations("delete"),
        noun="deletes",
    ),
    Check(
        guarantee="effective-changes",
        checker=old_definitions_start_nothing,
        examined=_operations(*CHANGES),
        noun="changes",
    ),
    Check(
        guarantee="effective-changes", checker=paused_jobs_start_no_ticks, examined=_operations("pause"), noun="pauses"
    ),
    Check(
        guarantee="lease-safety",
        checker=ended_sessions_start_nothing,
        examined=_truths(SessionEnded),
        noun="ends of sessions",
    ),
    Check(
        guarantee="lease-safety",
        checker=ended_sessions_kill_attempts,
        examined=_truths(SessionEnded),
        noun="ends of sessions",
    ),
    Check(
        guarantee="linearizable-reads",
        checker=job_names_are_linearizable,
        examined=_operations("read", "list"),
        noun="reads",
    ),
    Check(guarantee="linearizable-reads", checker=listed_names_are_unique, examined=_operations("list"), noun="lists"),
    Check(
        guarantee="linearizable-reads",
        checker=read_indexes_are_monotonic,
        examined=_operations("read", "list", "read_run"),
        noun="reads",
    ),
    Check(
        guarantee="linearizable-reads",
        checker=same_index_reads_agree,
        examined=_operations("read", "list"),
        noun="reads",
    ),
    Check(
        guarantee="linearizable-reads",
        checker=run_reads_are_monotonic,
        examined=_operations("read_run"),
        noun="reads of runs",
    ),
    Check(
        guarantee="start-delay",
        checker=start_delay_is_bounded,
        examined=lambda history: start_delay(history, history.healed_s + RECOVERED_S).count,
        noun="starts after the recovery",
    ),
    Check(guarantee="start-delay", checker=no_early_starts, examined=_effects, noun="calls of targets"),
    Check(
        guarantee="tenant-isolation",
        checker=bystander_ticks_are_on_time,
        examined=lambda history: len(bystander_ticks(history)),
        noun="ticks",
    ),
    Check(
        guarantee="tenant-isolation",
        checker=bystander_requests_succeed,
        examined=lambda history: len(bystander_requests(history)),
        noun="requests",
    ),
    Check(
        guarantee="tenant-isolation", checker=attacks_harm_no_node, examined=_asked("attack", "flood"), noun="attacks"
    ),
    Check(
        guarantee="tenant-isolation", checker=valid_floods_are_accepted, examined=_asked("flood"), noun="hostile jobs"
    ),
    Check(guarantee="placement", checker=runs_match_node_tags, examined=_tagged, noun="runs of certain nodes"),
    Check(guarantee="placement", checker=workers_only_execute, examined=_claims_of_workers, noun="claims of workers"),
    Check(
        guarantee="placement",
        checker=dead_nodes_hold_no_claims,
        examined=_down_at_the_end,
        noun="nodes that went for good",
    ),
    Check(guarantee="notifications", checker=every_notification_arrives, examined=_told(), noun="notifications"),
    Check(guarantee="notifications", checker=recoveries_are_notified, examined=_told("recovered"), noun="recoveries"),
    Check(guarantee="notifications", checker=no_spurious_notifications, examined=_told(), noun="notifications"),
    Check(guarantee="retention", checker=no_early_pruning, examined=_truths(Pruned), noun="forgotten runs"),
    Check(guarantee="retention", checker=pruned_runs_stay_deleted, examined=_truths(Pruned), noun="forgotten runs"),
    Check(guarantee="retention", checker=expired_runs_are_pruned, examined=_truths(Pruned), noun="forgotten runs"),
    Check(guarantee="recovery", checker=leader_is_elected, examined=lambda history: len(history.faults), noun="faults"),
    Check(guarantee="recovery", checker=replicas_catch_up, examined=lambda history: len(history.faults), noun="faults"),
    Check(guarantee="recovery", checker=backlog_drains, examined=_effects, noun="calls of targets"),
    Check(
        guarantee="recovery",
        checker=leader_is_stable,
        examined=lambda history: len(history.leaders),
        noun="leaders seen",
    ),
    Check(
        guarantee="termination",
        checker=every_request_ends,
        examined=lambda history: len(history.operations),
        noun="requests",
    ),
    Check(guarantee="termination", checker=every_session_ends, examined=_truths(SessionOpened), noun="sessions"),
    Check(guarantee="termination", checker=every_call_ends, examined=_effects, noun="calls of targets"),
    Check(guarantee="no-leaks", checker=no_resource_leaks, examined=compared, noun="samples of afterwards"),
)


def find_violations(history: History) -> list[Violation]:
    return [violation for check in CHECKS for violation in check.checker(history)]


@dataclass(frozen=True, kw_only=True, slots=True)
class CheckVerdict:
    description: str
    """What is checked, as the checker's own docstring has it."""
    examined: int
    noun: str
    violations: Sequence[Violation]


@dataclass(frozen=True, kw_only=True, slots=True)
class GuaranteeVerdict:
    guarantee: str
    title: str
    checks: Sequence[CheckVerdict]

    @property
    def violations(self) -> list[Violation]:
        return [violation for check in self.checks for violation in check.violations]

    @property
    def status(self) -> Word:
        """Kept only if something was looked at, and everything could be decided."""
        if any(violation.decided for violation in self.violations):
            return "broken"
        if self.violations:
            return "not decided"
        return "kept" if any(check.examined for check in self.checks) else "not exercised"


def check_history(history: History) -> list[GuaranteeVerdict]:
    """Every promise, in order."""
    verdicts = {
        promise: GuaranteeVerdict(guarantee=promise, title=title, checks=[]) for promise, title in GUARANTEES.items()
    }
    checks: dict[str, list[CheckVerdict]] = {promise: [] for promise in GUARANTEES}
    for check in CHECKS:
        found = list(check.checker(history))
        says = LABEL.sub("", " ".join((check.checker.__doc__ or "").split()))
        one = CheckVerdict(description=says, examined=check.examined(history), noun=check.noun, violations=found)
        # A checker may find what breaks another promise too: it is told under that one.
        for promise in {check.guarantee, *(violation.guarantee for violation in found)}:
            own = [violation for violation in found if violation.guarantee == promise]
            checks[promise].append(
                CheckVerdict(description=one.description, examined=one.examined, noun=one.noun, violations=own)
            )
    return [
        GuaranteeVerdict(guarantee=verdict.guarantee, title=verdict.title, checks=checks[verdict.guarantee])
        for verdict in verdicts.values()
    ]


def has_passed(verdicts: Sequence[GuaranteeVerdict]) -> bool:
    """No promise is broken or undecided. What was not exercised is no failure, and the line says so."""
    return not any(verdict.violations for verdict in verdicts)


def summary_line(verdicts: Sequence[GuaranteeVerdict]) -> str:
    """For a terminal and for CI: passed or FAILED, and how many promises of each word, the ones that matter by name."""
    parts = []
    for word in ("broken", "not decided", "kept", "not exercised"):
        named = [verdict.guarantee for verdict in verdicts if verdict.status == word]
        if named:
            listed = "" if word == "kept" else f" ({', '.join(named)})"
            parts.append(f"{len(named)} {word}{listed}")
    return f"{'passed' if has_passed(verdicts) else 'FAILED'}: of {len(verdicts)} promises {', '.join(parts)}"
