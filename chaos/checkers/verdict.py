"""The list of checkers, and the verdict that they give on each guarantee."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Literal

from chaos.checkers import (
    attempts,
    backfills,
    causes,
    convergence,
    delivery,
    dispatch,
    groups,
    isolation,
    jobs,
    leases,
    locks,
    notifications,
    operations,
    policies,
    progress,
    reads,
    retention,
    single_faults,
    stops,
    tasks,
    timing,
)
from chaos.history.events import (
    Archived,
    BackfillCancelled,
    Claimed,
    Completed,
    Detached,
    FileListed,
    Finished,
    History,
    JobAutoChanged,
    Pruned,
    QuotaSet,
    Redriven,
    RunChanged,
    SessionEnded,
    SessionOpened,
    TokenChanged,
    Truth,
    Violation,
)
from chaos.history.queries import leased_claims, pulled_claims
from chaos.model.retention import expired_runs_are_pruned, no_early_pruning
from statemachine.model.records import RunState

Checker = Callable[[History], Iterator[Violation]]
Count = Callable[[History], int]
Status = Literal["valid", "violated", "unknown", "not exercised"]


GUARANTEES: Mapping[str, str] = {
    "one-run-per-tick": "Each tick has one run, and each claim has one call",
    "no-silent-skips": "Every tick has a run or a recorded skip",
    "no-silent-stops": "A job that stops for longer than its policy allows is reported",
    "fencing": "Only the current fencing token is accepted",
    "at-least-once": "A run is attempted until it succeeds or exhausts its retries",
    "durability": "Acknowledged writes are never lost",
    "replica-agreement": "Replicas at the same index have the same state",
    "concurrency-limits": "Overlap policies, concurrency limits and quotas are enforced",
    "effective-changes": "Nothing starts after an effective delete, pause, update or cancellation",
    "lease-safety": "A node whose lease has expired starts nothing and kills its attempts",
    "linearizable-reads": "Reads are linearizable, and local reads report their staleness",
    "start-delay": "Due runs start in order whenever there is room",
    "tenant-isolation": "A hostile team does not affect other teams",
    "placement": "Runs go to matching nodes, and cluster workers only execute",
    "notifications": "Subscribed events are notified at least once, and no others are",
    "retention": "Runs are pruned when they expire, and not before",
    "history": "No run is lost when it moves to the archive",
    "indexes": "Lists by health and label, and the dead list, match the records",
    "diagnosis": "The findings name a fault's cause and node, nothing else, and clear after it",
    "recovery": "The cluster recovers promptly after faults heal",
    "termination": "Every request, session and target call ends",
    "no-leaks": "No process leaks resources",
    "no-errors": "No error is uncaught, and no term has two leaders",
}
"""Name and summary of each guarantee, in report order. docs/concepts/chaos.md lists the same names."""


@dataclass(frozen=True, slots=True)
class Check:
    """A checker, its guarantee, and a function that counts the items examined. Zero means "not exercised"."""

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
    return lambda history: sum(op.kind in kinds and op.result == "ok" for op in history.operations)


def _requests(*kinds: str) -> Count:
    """Count the operations of these kinds, whatever their result."""
    return lambda history: sum(op.kind in kinds for op in history.operations)


def _single_faults(history: History) -> int:
    return len(single_faults.single_faults(history))


def _leased(history: History) -> int:
    return len(leased_claims(history))


def _commands(history: History) -> int:
    return sum(call.supervised for call in history.calls)


def _tagged(history: History) -> int:
    return sum(bool(run.run_on) for state in history.states for run in state.runs.values())


def _index_answers(history: History) -> int:
    return sum(len(state.index_answers) for state in history.states)


def _claims_of_workers(history: History) -> int:
    return sum(isinstance(entry, Claimed) and entry.node in history.workers for entry in history.truth)


def _revocations(history: History) -> int:
    return sum(isinstance(entry, TokenChanged) and not entry.exists for entry in history.truth)


def _down_at_the_end(history: History) -> int:
    return sum(outage.kind == "down" and outage.until_s > history.end_s for outage in history.outages)


def _notifications(*events: str) -> Count:
    return lambda history: sum(not events or notification.event in events for notification in history.notifications)


def _exclusive_runs(history: History) -> int:
    exclusive = dispatch.exclusive_jobs(history)
    return len({entry.run_id for entry in history.truth if isinstance(entry, Claimed) and entry.job_id in exclusive})


def _backfills(history: History) -> int:
    return sum(len(state.backfills) for state in history.states)


def _calls(history: History) -> int:
    return len(history.calls)


def _pulls(history: History) -> int:
    return len(pulled_claims(history))


def _group_calls(history: History) -> int:
    return sum(map(len, groups.attempts_by_group(history).values()))


CHECKS: tuple[Check, ...] = (
    # First, because an exception usually explains the other violations.
    Check("no-errors", convergence.no_errors, lambda history: len(history.truth), "log events"),
    Check("one-run-per-tick", reads.repeated_puts_create_one_job, _operations("remind"), "repeated puts"),
    Check("one-run-per-tick", attempts.calls_have_claims, _calls, "target calls"),
    Check("no-silent-skips", policies.ticks_follow_the_policies, _runs(), "stored runs"),
    Check(
        "no-silent-skips",
        jobs.verify_finds_nothing,
        lambda history: sum(page.due for page in history.verification),
        "verified ticks",
    ),
    Check("at-least-once", causes.dead_runs_have_a_cause, _runs(RunState.DEAD), "dead runs"),
    Check("no-silent-skips", backfills.backfills_cover_their_range, _backfills, "stored backfills"),
    Check("no-silent-skips", backfills.targets_receive_due_time, _calls, "target calls"),
    Check(
        "no-silent-stops",
        stops.stopped_jobs_are_reported,
        lambda history: len({stop.job_id for stop in stops.stops_of(history)}),
        "stopped jobs",
    ),
    Check("fencing", attempts.tokens_increase, _entries(Claimed, Finished), "claims and results"),
    Check("fencing", attempts.call_tokens_never_decrease, _calls, "target calls"),
    Check("fencing", groups.lock_tokens_increase, _group_calls, "calls in groups"),
    Check("fencing", attempts.stale_completions_are_fenced, _entries(Completed), "completions"),
    Check("fencing", attempts.leases_have_one_holder, _operations("heartbeat"), "heartbeats"),
    Check("at-least-once", timing.deadlines_are_enforced, _runs(), "stored runs"),
    Check("at-least-once", timing.no_starts_after_deadline, _entries(Claimed), "claims"),
    Check("at-least-once", delivery.unsent_attempts_send_nothing, delivery.unsent_attempts, "unsent attempts"),
    Check("at-least-once", delivery.retries_stay_within_budget, _calls, "target calls"),
    Check("at-least-once", delivery.refused_runs_are_not_retried, delivery.refused_retries, "refused retries"),
    Check("at-least-once", delivery.at_most_once_is_not_repeated, delivery.at_most_once_calls, "at_most_once calls"),
    Check("at-least-once", tasks.repeated_tasks_have_a_cause, _pulls, "pulled runs"),
    Check("at-least-once", attempts.successes_match_target, _runs(RunState.SUCCEEDED), "successful runs"),
    Check("at-least-once", attempts.attempts_are_sequential, _runs(), "stored runs"),
    Check("at-least-once", attempts.completions_are_durable, _operations("complete"), "acknowledged completions"),
    Check("at-least-once", attempts.silent_targets_time_out, _entries(Detached), "asynchronous attempts"),
    Check("at-least-once", attempts.heartbeats_extend_leases, _operations("heartbeat"), "heartbeats"),
    Check("at-least-once", backfills.backfills_finish, _backfills, "stored backfills"),
    Check("at-least-once", operations.redriven_runs_are_dispatched, _entries(Redriven), "redrives"),
    Check("at-least-once", operations.no_unrequested_redrives, _entries(Redriven), "redrives"),
    Check(
        "durability",
        convergence.acknowledged_writes_are_durable,
        _operations(*convergence.WRITES),
        "acknowledged writes",
    ),
    Check("durability", jobs.stored_jobs_match_requests, _operations("create"), "jobs"),
    Check("durability", reads.idempotency_keys_hold, _requests("repeat", "misuse"), "reused keys"),
    Check("durability", reads.repeats_are_accepted, _requests("repeat"), "repeated creates"),
    Check("durability", backfills.backfills_match_requests, _operations("backfill"), "backfills"),
    Check("durability", operations.redrives_are_durable, _operations("redrive", "redrive_dead"), "redrives"),
    Check("durability", operations.dismissals_are_durable, _operations("dismiss", "dismiss_dead"), "dismissals"),
    Check("durability", backfills.targets_receive_args, _calls, "target calls"),
    Check(
        "durability",
        backfills.overrides_match_requests,
        _operations("run_now", "backfill"),
        "manual runs and backfills",
    ),
    Check("durability", jobs.calendars_are_durable, _operations("calendar"), "calendar updates"),
    Check("durability", jobs.completed_jobs_auto_delete, _entries(JobAutoChanged), "automatic job changes"),
    Check("replica-agreement", convergence.replicas_agree, lambda history: len(history.states), "final states"),
    Check("concurrency-limits", locks.unanswered_calls_keep_their_lock, _exclusive_runs, "exclusive runs"),
    Check("concurrency-limits", dispatch.calls_do_not_overlap, _exclusive_runs, "exclusive runs"),
    Check("concurrency-limits", dispatch.sessions_stay_within_capacity, _entries(Claimed), "claims"),
    Check("concurrency-limits", dispatch.teams_stay_within_quota, _entries(QuotaSet), "quotas"),
    Check(
        "concurrency-limits",
        dispatch.quota_usage_matches_claims,
        lambda history: len(history.states),
        "final states",
    ),
    Check("concurrency-limits", groups.groups_stay_within_max_concurrent, _group_calls, "calls in groups"),
    Check("concurrency-limits", groups.groups_stay_within_rate, _group_calls, "calls in groups"),
    Check("concurrency-limits", tasks.tasks_stay_within_max_concurrent, _pulls, "pulled runs"),
    Check("effective-changes", groups.paused_groups_start_nothing, _group_calls, "calls in groups"),
    Check("effective-changes", operations.cancels_are_durable, _operations("cancel"), "cancels"),
    Check("effective-changes", operations.cancelled_runs_stop, _operations("cancel"), "cancels"),
    Check("effective-changes", operations.deleted_jobs_start_nothing, _operations("delete"), "deletes"),
    Check("effective-changes", operations.old_definitions_start_nothing, _operations(*operations.CHANGES), "changes"),
    Check(
        "effective-changes", operations.paused_cluster_starts_nothing, _operations("pause_cluster"), "cluster pauses"
    ),
    Check("effective-changes", backfills.cancelled_backfills_stop, _entries(BackfillCancelled), "cancelled backfills"),
    Check("effective-changes", jobs.failing_jobs_auto_pause, _entries(JobAutoChanged), "automatic job changes"),
    Check("lease-safety", leases.ended_sessions_start_nothing, _entries(SessionEnded), "ended sessions"),
    Check("lease-safety", leases.ended_sessions_kill_attempts, _entries(SessionEnded), "ended sessions"),
    Check("lease-safety", leases.lost_leases_kill_attempts, _leased, "attempt leases"),
    Check("at-least-once", leases.commands_survive, _commands, "commands"),
    Check("linearizable-reads", reads.job_names_are_linearizable, _operations("read", "list"), "reads"),
    Check("linearizable-reads", reads.writes_by_name_are_linearizable, _operations("put", "remove"), "writes by name"),
    Check("linearizable-reads", reads.listed_names_are_unique, _operations("list"), "lists"),
    Check("linearizable-reads", reads.read_indexes_are_monotonic, _operations("read", "list", "read_run"), "reads"),
    Check("linearizable-reads", reads.same_index_reads_agree, _operations("read", "list"), "reads"),
    Check("linearizable-reads", reads.run_reads_are_monotonic, _operations("read_run"), "run reads"),
    Check("linearizable-reads", backfills.dry_runs_are_accurate, _operations("plan"), "dry runs"),
    Check("start-delay", progress.due_runs_make_progress, _entries(RunChanged), "changes of runs"),
    Check("start-delay", progress.runs_start_in_order, _calls, "target calls"),
    Check("start-delay", single_faults.one_fault_delays_no_tick, _single_faults, "single faults"),
    Check("start-delay", timing.no_early_starts, _calls, "target calls"),
    Check(
        "tenant-isolation",
        isolation.bystander_ticks_are_on_time,
        lambda history: len(isolation.bystander_ticks(history)),
        "ticks",
    ),
    Check(
        "tenant-isolation",
        isolation.bystander_requests_succeed,
        lambda history: len(isolation.bystander_requests(history)),
        "requests",
    ),
    Check("tenant-isolation", isolation.attacks_harm_no_node, _requests("attack", "flood"), "attacks"),
    Check("tenant-isolation", isolation.valid_floods_are_accepted, _requests("flood"), "hostile jobs"),
    Check("placement", progress.runs_start_on_matching_nodes, _tagged, "runs with run_on"),
    Check("placement", dispatch.workers_only_execute, _claims_of_workers, "worker claims"),
    Check("placement", dispatch.revoked_tokens_get_nothing, _revocations, "revoked tokens"),
    Check("placement", dispatch.dead_nodes_hold_no_claims, _down_at_the_end, "dead nodes"),
    Check("notifications", notifications.every_notification_arrives, _notifications(), "notifications"),
    Check("notifications", notifications.recoveries_are_notified, _notifications("recovered"), "recoveries"),
    Check("notifications", notifications.alerts_follow_health, _notifications("unhealthy", "dead"), "alerts"),
    Check("notifications", notifications.no_spurious_notifications, _notifications(), "notifications"),
    Check("retention", no_early_pruning, _entries(Pruned), "pruned runs"),
    Check("retention", retention.pruned_runs_stay_deleted, _entries(Pruned), "pruned runs"),
    Check("retention", expired_runs_are_pruned, _entries(Pruned), "pruned runs"),
    Check("history", retention.archived_runs_are_kept, _entries(Archived), "archived runs"),
    Check("history", retention.files_are_durable, _entries(FileListed), "history files"),
    Check("history", retention.members_have_all_files, _entries(FileListed), "history files"),
    Check("indexes", convergence.indexes_match_records, _index_answers, "queries"),
    Check("indexes", operations.no_unrequested_dismissals, _runs(RunState.DEAD), "dead runs"),
    Check("diagnosis", single_faults.findings_name_the_fault, _single_faults, "single faults"),
    Check("diagnosis", single_faults.findings_clear, _single_faults, "single faults"),
    Check("recovery", convergence.leader_is_elected, lambda history: len(history.faults), "faults"),
    Check("recovery", convergence.replicas_catch_up, lambda history: len(history.faults), "faults"),
    Check("recovery", convergence.leader_is_stable, lambda history: len(history.leaders), "leader observations"),
    Check("termination", convergence.every_request_ends, lambda history: len(history.operations), "requests"),
    Check("termination", convergence.every_session_ends, _entries(SessionOpened), "sessions"),
    Check("termination", convergence.every_call_ends, _calls, "target calls"),
    Check("no-leaks", convergence.no_resource_leaks, convergence.comparable_samples, "samples after healing"),
    Check("no-errors", reads.invalid_requests_are_rejected, _requests("excess"), "invalid requests"),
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
        """The guarantee's status. It is "valid" only if something was examined and no checker gave up."""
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
