"""The list of checkers, and the verdict that they give on each guarantee."""

from __future__ import annotations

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
    comparable_samples,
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
Status = Literal["valid", "violated", "unknown", "not exercised"]


GUARANTEES: Mapping[str, str] = {
    "one-run-per-tick": "Each tick has one run, and each claim has one call",
    "no-silent-skips": "Every tick has a run or a recorded skip",
    "fencing": "Only the current fencing token is accepted",
    "at-least-once": "A run is attempted until it succeeds or exhausts its retries",
    "durability": "Acknowledged writes are never lost",
    "replica-agreement": "Replicas at the same index have the same state",
    "concurrency-limits": "Overlap policies, concurrency limits and quotas are enforced",
    "effective-changes": "Nothing starts after an effective delete, pause, update or cancellation",
    "lease-safety": "A node whose lease has expired starts nothing and kills its attempts",
    "linearizable-reads": "Reads are linearizable, and local reads report their staleness",
    "start-delay": "Runs start on time",
    "tenant-isolation": "A hostile team does not affect other teams",
    "placement": "Runs go to matching nodes, and workers only execute",
    "notifications": "Subscribed events are notified at least once, and no others are",
    "retention": "Runs are pruned when they expire, and not before",
    "recovery": "The cluster recovers promptly after faults heal",
    "termination": "Every request, session and target call ends",
    "no-leaks": "No process leaks resources",
    "no-errors": "No error is uncaught, and no term has two leaders",
}
"""Name and summary of each guarantee, in report order. docs/chaos.md lists the same names."""


@dataclass(frozen=True, slots=True)
class Check:
    """A checker, its guarantee, and a count of the items that it examines. A count of zero proves nothing."""

    guarantee: str
    checker: Checker
    examined: Count
    noun: str
    """Plural name of the examined items."""


def _entries(*kinds: type[Truth]) -> Count:
    return lambda history: sum(isinstance(entry, kinds) for entry in history.truth)


def _runs(*states: RunState) -> Count:
    return lambda history: sum(
        not states or run.state in states for state in history.states for run in state.runs.values()
    )


def _operations(*kinds: str) -> Count:
    return lambda history: sum(one.kind in kinds and one.result == "ok" for one in history.operations)


def _requests(*kinds: str) -> Count:
    """Count the operations of these kinds, whatever their result."""
    return lambda history: sum(one.kind in kinds for one in history.operations)


def _tagged(history: History) -> int:
    return sum(bool(run.run_on) for state in history.states for run in state.runs.values())


def _claims_of_workers(history: History) -> int:
    return sum(isinstance(one, Claimed) and one.node in history.workers for one in history.truth)


def _down_at_the_end(history: History) -> int:
    return sum(one.kind == "down" and one.until_s > history.end_s for one in history.outages)


def _notifications(*events: str) -> Count:
    return lambda history: sum(not events or one.event in events for one in history.notifications)


def _exclusive_runs(history: History) -> int:
    exclusive = exclusive_jobs(history)
    return len({one.run_id for one in history.truth if isinstance(one, Claimed) and one.job_id in exclusive})


def _backfills(history: History) -> int:
    return sum(len(state.backfills) for state in history.states)


def _catch_up_runs(history: History) -> int:
    return sum(run.catch_up for state in history.states for run in state.runs.values())


def _calls(history: History) -> int:
    return len(history.calls)


POLICY_CHECKS: tuple[Check, ...] = (
    Check("no-silent-skips", backfills_cover_their_range, _backfills, "stored backfills"),
    Check("at-least-once", backfills_finish, _backfills, "stored backfills"),
    Check("durability", backfills_match_requests, _operations("backfill"), "backfills"),
    Check("linearizable-reads", dry_runs_are_accurate, _operations("plan"), "dry runs"),
    Check("effective-changes", cancelled_backfills_stop, _entries(BackfillCancelled), "cancelled backfills"),
    Check("at-least-once", redriven_runs_are_dispatched, _entries(Redriven), "redrives"),
    Check("at-least-once", redriven_runs_finish, _entries(Redriven), "redrives"),
    Check("at-least-once", no_unrequested_redrives, _entries(Redriven), "redrives"),
    Check("durability", redrives_are_durable, _operations("redrive", "redrive_dead"), "redrives"),
    Check("durability", targets_receive_args, _calls, "target calls"),
    Check("no-silent-skips", targets_receive_due_time, _calls, "target calls"),
    Check("durability", overrides_match_requests, _operations("run_now", "backfill"), "manual runs and backfills"),
    Check("concurrency-limits", waiting_runs_are_not_skipped, _runs(RunState.SKIPPED), "skips"),
    Check("no-silent-skips", catch_up_drops_no_ticks, _catch_up_runs, "catch-up runs"),
    Check("concurrency-limits", catch_up_runs_in_order, _catch_up_runs, "catch-up runs"),
    Check("no-silent-skips", calendars_are_obeyed, _entries(CalendarSet), "calendar updates"),
    Check("durability", calendars_are_durable, _operations("calendar"), "calendar updates"),
    Check("no-silent-skips", schedule_limits_hold, _runs(), "stored runs"),
    Check("durability", completed_jobs_auto_delete, _entries(JobAutoChanged), "automatic job changes"),
    Check("effective-changes", failing_jobs_auto_pause, _entries(JobAutoChanged), "automatic job changes"),
)

CHECKS: tuple[Check, ...] = (
    *POLICY_CHECKS,
    Check("no-errors", no_errors, lambda history: len(history.truth), "log events"),
    Check("no-errors", invalid_requests_are_rejected, _requests("excess"), "invalid requests"),
    Check("one-run-per-tick", one_run_per_tick, _entries(Fired), "fire commands"),
    Check("one-run-per-tick", calls_have_claims, _calls, "target calls"),
    Check("no-silent-skips", every_tick_is_recorded, _runs(), "stored runs"),
    Check("no-silent-skips", no_early_misfires, _entries(Fired), "fire commands"),
    Check("no-silent-skips", max_runs_counts_executions, _calls, "target calls"),
    Check(
        "no-silent-skips",
        dropped_runs_have_a_cause,
        _runs(RunState.SKIPPED, RunState.CANCELLED),
        "skipped and cancelled runs",
    ),
    Check("fencing", tokens_increase, _entries(Claimed, Finished), "claims and results"),
    Check("fencing", call_tokens_never_decrease, _calls, "target calls"),
    Check("fencing", stale_completions_are_fenced, _entries(Completed), "completions"),
    Check("at-least-once", no_stuck_runs, _runs(), "stored runs"),
    Check("at-least-once", deadlines_are_enforced, _runs(), "stored runs"),
    Check("at-least-once", no_starts_after_deadline, _entries(Claimed), "claims"),
    Check("at-least-once", dead_runs_used_their_retries, _runs(RunState.DEAD), "dead runs"),
    Check("at-least-once", retries_stay_within_budget, _calls, "target calls"),
    Check("at-least-once", at_most_once_is_not_repeated, at_most_once_calls, "at_most_once calls"),
    Check("at-least-once", successes_match_target, _runs(RunState.SUCCEEDED), "successful runs"),
    Check("at-least-once", attempts_are_sequential, _runs(), "stored runs"),
    Check("at-least-once", completions_are_durable, _operations("complete"), "acknowledged completions"),
    Check("at-least-once", silent_targets_time_out, _entries(Detached), "asynchronous attempts"),
    Check("at-least-once", heartbeats_extend_leases, _operations("heartbeat"), "heartbeats"),
    Check("durability", acknowledged_writes_are_durable, _operations(*WRITES), "acknowledged writes"),
    Check("durability", stored_jobs_match_requests, _operations("create"), "jobs"),
    Check("durability", idempotency_keys_hold, _requests("repeat", "misuse"), "reused keys"),
    Check("durability", repeats_are_accepted, _requests("repeat"), "repeated creates"),
    Check("replica-agreement", replicas_agree, lambda history: len(history.states), "final states"),
    Check("concurrency-limits", exclusive_runs_do_not_overlap, _exclusive_runs, "exclusive runs"),
    Check("concurrency-limits", calls_do_not_overlap, _exclusive_runs, "exclusive runs"),
    Check("concurrency-limits", skips_have_reasons, _runs(RunState.SKIPPED), "skips"),
    Check("concurrency-limits", sessions_stay_within_capacity, _entries(Claimed), "claims"),
    Check("concurrency-limits", teams_stay_within_quota, _entries(QuotaSet), "quotas"),
    Check("concurrency-limits", jobs_stay_within_max_concurrent, _entries(Claimed), "claims"),
    Check("concurrency-limits", quota_usage_matches_claims, lambda history: len(history.states), "final states"),
    Check("effective-changes", cancels_are_durable, _operations("cancel"), "cancels"),
    Check("effective-changes", cancelled_runs_stop, _operations("cancel"), "cancels"),
    Check("effective-changes", deleted_jobs_start_nothing, _operations("delete"), "deletes"),
    Check("effective-changes", old_definitions_start_nothing, _operations(*CHANGES), "changes"),
    Check("effective-changes", paused_jobs_start_no_ticks, _operations("pause"), "pauses"),
    Check("lease-safety", ended_sessions_start_nothing, _entries(SessionEnded), "ended sessions"),
    Check("lease-safety", ended_sessions_kill_attempts, _entries(SessionEnded), "ended sessions"),
    Check("linearizable-reads", job_names_are_linearizable, _operations("read", "list"), "reads"),
    Check("linearizable-reads", listed_names_are_unique, _operations("list"), "lists"),
    Check("linearizable-reads", read_indexes_are_monotonic, _operations("read", "list", "read_run"), "reads"),
    Check("linearizable-reads", same_index_reads_agree, _operations("read", "list"), "reads"),
    Check("linearizable-reads", run_reads_are_monotonic, _operations("read_run"), "run reads"),
    Check(
        "start-delay",
        start_delay_is_bounded,
        lambda history: start_delay(history, history.healed_s + RECOVERED_S).count,
        "starts after recovery",
    ),
    Check("start-delay", no_early_starts, _calls, "target calls"),
    Check("tenant-isolation", bystander_ticks_are_on_time, lambda history: len(bystander_ticks(history)), "ticks"),
    Check("tenant-isolation", bystander_requests_succeed, lambda history: len(bystander_requests(history)), "requests"),
    Check("tenant-isolation", attacks_harm_no_node, _requests("attack", "flood"), "attacks"),
    Check("tenant-isolation", valid_floods_are_accepted, _requests("flood"), "hostile jobs"),
    Check("placement", runs_match_node_tags, _tagged, "runs with run_on"),
    Check("placement", workers_only_execute, _claims_of_workers, "worker claims"),
    Check("placement", dead_nodes_hold_no_claims, _down_at_the_end, "dead nodes"),
    Check("notifications", every_notification_arrives, _notifications(), "notifications"),
    Check("notifications", recoveries_are_notified, _notifications("recovered"), "recoveries"),
    Check("notifications", no_spurious_notifications, _notifications(), "notifications"),
    Check("retention", no_early_pruning, _entries(Pruned), "pruned runs"),
    Check("retention", pruned_runs_stay_deleted, _entries(Pruned), "pruned runs"),
    Check("retention", expired_runs_are_pruned, _entries(Pruned), "pruned runs"),
    Check("recovery", leader_is_elected, lambda history: len(history.faults), "faults"),
    Check("recovery", replicas_catch_up, lambda history: len(history.faults), "faults"),
    Check("recovery", backlog_drains, _calls, "target calls"),
    Check("recovery", leader_is_stable, lambda history: len(history.leaders), "leader observations"),
    Check("termination", every_request_ends, lambda history: len(history.operations), "requests"),
    Check("termination", every_session_ends, _entries(SessionOpened), "sessions"),
    Check("termination", every_call_ends, _calls, "target calls"),
    Check("no-leaks", no_resource_leaks, comparable_samples, "samples after healing"),
)


def find_violations(history: History) -> list[Violation]:
    return [violation for check in CHECKS for violation in check.checker(history)]


@dataclass(frozen=True, kw_only=True, slots=True)
class CheckVerdict:
    description: str
    """Summary line of the checker's docstring."""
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
    def status(self) -> Status:
        """ "valid" only if something was examined and every search finished."""
        if any(violation.decided for violation in self.violations):
            return "violated"
        if self.violations:
            return "unknown"
        return "valid" if any(check.examined for check in self.checks) else "not exercised"


def check_history(history: History) -> list[GuaranteeVerdict]:
    """Run all checkers, and return the verdict on each guarantee in report order."""
    checks: dict[str, list[CheckVerdict]] = {guarantee: [] for guarantee in GUARANTEES}
    for check in CHECKS:
        found = list(check.checker(history))
        summary = " ".join((check.checker.__doc__ or "").partition("\n\n")[0].split())
        examined = check.examined(history)
        # A checker may also find violations of another guarantee, which are listed under that one.
        for guarantee in {check.guarantee, *(violation.guarantee for violation in found)}:
            own = [violation for violation in found if violation.guarantee == guarantee]
            checks[guarantee].append(
                CheckVerdict(description=summary, examined=examined, noun=check.noun, violations=own)
            )
    return [GuaranteeVerdict(guarantee=name, title=title, checks=checks[name]) for name, title in GUARANTEES.items()]


def has_passed(verdicts: Sequence[GuaranteeVerdict]) -> bool:
    """Return whether no guarantee is violated or unknown. One that was not exercised is not a failure."""
    return not any(verdict.violations for verdict in verdicts)


def summary_line(verdicts: Sequence[GuaranteeVerdict]) -> str:
    """Return "passed" or "FAILED", the number of guarantees with each status, and the names of those not valid."""
    parts = []
    for status in ("violated", "unknown", "valid", "not exercised"):
        named = [verdict.guarantee for verdict in verdicts if verdict.status == status]
        if named:
            listed = "" if status == "valid" else f" ({', '.join(named)})"
            parts.append(f"{len(named)} {status}{listed}")
    return f"{'passed' if has_passed(verdicts) else 'FAILED'}: {', '.join(parts)}"
