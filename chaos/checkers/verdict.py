"""All checkers over one history: what was looked at, what was found, and the word about each promise."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Literal

from chaos.checkers.attempts import (
    acknowledged_completions_count,
    attempts_are_numbered,
    effects_have_claims,
    heartbeats_extend,
    late_comers_are_excused,
    old_completions_are_fenced,
    successes_were_seen,
    tokens_rise,
    unheard_targets_time_out,
)
from chaos.checkers.backfills import (
    allowed_is_not_dropped,
    backfills_are_as_asked,
    backfills_come_to_an_end,
    backfills_run_their_ticks,
    cancelled_backfills_make_nothing,
    dry_runs_say_right,
    overrides_are_kept,
    targets_are_handed_the_args,
    targets_are_told_when_it_was_due,
)
from chaos.checkers.cluster import (
    attacks_harm_no_node,
    bystander_requests,
    bystander_requests_succeed,
    bystander_ticks,
    bystander_ticks_are_on_time,
    compared,
    deleted_starts_nothing,
    lapsed_has_killed,
    lapsed_starts_nothing,
    nothing_leaks,
    tags_are_kept,
    the_gone_hold_nothing,
    valid_floods_are_accepted,
    workers_only_run,
)
from chaos.checkers.concurrency import (
    calls_do_not_overlap,
    charged_is_held,
    exclusive_jobs,
    held_within_room,
    jobs_hold_no_more,
    missed_ticks_are_made_good,
    missed_ticks_run_in_order,
    no_two_at_once,
    quotas_hold,
    skips_say_why,
)
from chaos.checkers.convergence import (
    WRITES,
    all_caught_up,
    backlog_drained,
    every_call_ends,
    every_request_ends,
    every_session_ends,
    leader_soon,
    leader_stays,
    nothing_acknowledged_lost,
    nothing_broke,
    nothing_rests,
    replicas_agree,
)
from chaos.checkers.delivery import (
    at_most_once_calls,
    at_most_once_is_not_repeated,
    dead_runs_used_their_retries,
    retries_stay_within_budget,
)
from chaos.checkers.job_end import (
    failing_jobs_are_paused,
    jobs_go_when_they_are_over,
    limits_are_exact,
    max_runs_counts_executions,
)
from chaos.checkers.notifications import every_notification_arrives, nothing_else_is_told, recoveries_are_told
from chaos.checkers.operations import (
    CHANGES,
    cancelled_is_over,
    cancels_are_kept,
    nothing_is_redriven_unasked,
    old_definitions_start_nothing,
    paused_starts_nothing,
    redriven_is_attempted,
    redriven_is_over,
    redrives_are_kept,
)
from chaos.checkers.reads import (
    excess_is_refused,
    indexes_rise,
    keys_answer_once,
    names_are_registers,
    one_holder_a_list,
    repeats_are_not_refused,
    runs_stay_known,
    same_index_same_answer,
)
from chaos.checkers.retention import nothing_comes_back, nothing_goes_too_soon, what_should_go_goes
from chaos.checkers.ticks import (
    calendars_are_kept,
    days_off_are_kept,
    dropped_runs_have_a_cause,
    every_tick_accounted,
    one_run_a_tick,
    stored_jobs_match_requests,
)
from chaos.checkers.timing import (
    RECOVERED_S,
    deadlines_are_enforced,
    lateness_of,
    nothing_begins_too_late,
    nothing_given_up_early,
    nothing_starts_early,
    rarely_late,
)
from chaos.history.events import (
    BackfillCancelled,
    CalendarSet,
    ChangedItself,
    Claimed,
    Completed,
    Detached,
    Finished,
    Fired,
    History,
    Pruned,
    QuotaSet,
    Redriven,
    SessionOpened,
    SessionOver,
    Truth,
    Violation,
)
from node.interface import RunState

Checker = Callable[[History], Iterator[Violation]]
Count = Callable[[History], int]
Word = Literal["kept", "broken", "not decided", "not exercised"]

LABEL = re.compile(r"^(I\d+, )*I\d+: ")
"""A docstring names the promises that it is about; the report shows them anyway."""

PROMISES: Mapping[str, str] = {
    "I1": "One run a tick, one call a claim",
    "I2": "No tick is skipped silently",
    "I3": "Tokens rise, and only the current one counts",
    "I4": "Attempted until it succeeds or its attempts are used up",
    "I5": "Nothing acknowledged is lost",
    "I6": "Replicas agree",
    "I7": "What may not run at once does not",
    "I8": "What is deleted, paused, replaced or cancelled starts nothing",
    "I9": "A lapsed node starts nothing and has killed what it ran",
    "I10": "Reads are linearizable; local ones are no older than they say",
    "I11": "Runs start in time",
    "isolation": "A hostile team does not affect other teams",
    "fleet": "Runs go where their tags are; workers only run",
    "told": "Who asks what becomes of runs is told at least once, and of nothing else",
    "kept": "History stays as long as it was promised, and goes then",
    "healing": "After the healing all is soon well, and stays so",
    "ends": "Every request, session and call comes to an end",
    "resources": "Nothing leaks",
    "broken": "Nothing breaks: no error that nobody caught, no two leaders in a term",
}


@dataclass(frozen=True, kw_only=True, slots=True)
class Check:
    """A checker, the promise that it is for, and how many things of a history it looks at: of nothing, nothing is
    proven."""

    promise: str
    checker: Checker
    looked_at: Count
    noun: str
    """What it looks at, in the plural."""


def _truths(*kinds: type[Truth]) -> Count:
    return lambda history: sum(isinstance(entry, kinds) for entry in history.truth)


def _runs(*states: RunState) -> Count:
    return lambda history: sum(
        not states or run.state in states for state in history.states for run in state.runs.values()
    )


def _operations(*kinds: str) -> Count:
    return lambda history: sum(one.kind in kinds and one.answer == "ok" for one in history.operations)


def _asked(*kinds: str) -> Count:
    """Whatever came of it."""
    return lambda history: sum(one.kind in kinds for one in history.operations)


def _tagged(history: History) -> int:
    return sum(bool(run.run_on) for state in history.states for run in state.runs.values())


def _claims_of_workers(history: History) -> int:
    return sum(isinstance(one, Claimed) and one.node in history.workers for one in history.truth)


def _down_at_the_end(history: History) -> int:
    return sum(one.how == "down" and one.until_s > history.end_s for one in history.absences)


def _told(*events: str) -> Count:
    return lambda history: sum(not events or one.event in events for one in history.told)


def _exclusive_runs(history: History) -> int:
    exclusive = exclusive_jobs(history)
    return len({one.run_id for one in history.truth if isinstance(one, Claimed) and one.job_id in exclusive})


def _backfills(history: History) -> int:
    return sum(len(state.backfills) for state in history.states)


def _made_good(history: History) -> int:
    return sum(run.catch_up for state in history.states for run in state.runs.values())


def _effects(history: History) -> int:
    return len(history.effects)


POLICY_CHECKS: tuple[Check, ...] = (
    Check(promise="I2", checker=backfills_run_their_ticks, looked_at=_backfills, noun="backfills of all nodes"),
    Check(promise="I4", checker=backfills_come_to_an_end, looked_at=_backfills, noun="backfills of all nodes"),
    Check(promise="I5", checker=backfills_are_as_asked, looked_at=_operations("backfill"), noun="backfills"),
    Check(promise="I10", checker=dry_runs_say_right, looked_at=_operations("plan"), noun="dry runs"),
    Check(
        promise="I8",
        checker=cancelled_backfills_make_nothing,
        looked_at=_truths(BackfillCancelled),
        noun="cancelled backfills",
    ),
    Check(promise="I4", checker=redriven_is_attempted, looked_at=_truths(Redriven), noun="redrives"),
    Check(promise="I4", checker=redriven_is_over, looked_at=_truths(Redriven), noun="redrives"),
    Check(promise="I4", checker=nothing_is_redriven_unasked, looked_at=_truths(Redriven), noun="redrives"),
    Check(promise="I5", checker=redrives_are_kept, looked_at=_operations("redrive", "redrive_dead"), noun="redrives"),
    Check(promise="I5", checker=targets_are_handed_the_args, looked_at=_effects, noun="calls of targets"),
    Check(promise="I2", checker=targets_are_told_when_it_was_due, looked_at=_effects, noun="calls of targets"),
    Check(promise="I5", checker=overrides_are_kept, looked_at=_operations("run_now", "backfill"), noun="runs by hand"),
    Check(promise="I7", checker=allowed_is_not_dropped, looked_at=_runs(RunState.SKIPPED), noun="skips"),
    Check(promise="I2", checker=missed_ticks_are_made_good, looked_at=_made_good, noun="ticks that were made good"),
    Check(promise="I7", checker=missed_ticks_run_in_order, looked_at=_made_good, noun="ticks that were made good"),
    Check(promise="I2", checker=days_off_are_kept, looked_at=_truths(CalendarSet), noun="calendars set"),
    Check(promise="I5", checker=calendars_are_kept, looked_at=_operations("calendar"), noun="calendars set"),
    Check(promise="I2", checker=limits_are_exact, looked_at=_runs(), noun="runs and skips of all nodes"),
    Check(promise="I5", checker=jobs_go_when_they_are_over, looked_at=_truths(ChangedItself), noun="jobs that went"),
    Check(promise="I8", checker=failing_jobs_are_paused, looked_at=_truths(ChangedItself), noun="jobs that paused"),
)
"""Of what becomes of ticks beside their usual way."""

CHECKS: tuple[Check, ...] = (
    *POLICY_CHECKS,
    Check(promise="broken", checker=nothing_broke, looked_at=lambda history: len(history.truth), noun="facts"),
    Check(promise="broken", checker=excess_is_refused, looked_at=_asked("excess"), noun="requests beyond a limit"),
    Check(promise="I1", checker=one_run_a_tick, looked_at=_truths(Fired), noun="firings"),
    Check(promise="I1", checker=effects_have_claims, looked_at=_effects, noun="calls of targets"),
    Check(promise="I2", checker=every_tick_accounted, looked_at=_runs(), noun="runs and skips of all nodes"),
    Check(promise="I2", checker=nothing_given_up_early, looked_at=_truths(Fired), noun="firings"),
    Check(promise="I2", checker=max_runs_counts_executions, looked_at=_effects, noun="calls of targets"),
    Check(
        promise="I2",
        checker=dropped_runs_have_a_cause,
        looked_at=_runs(RunState.SKIPPED, RunState.CANCELLED),
        noun="skipped and cancelled runs",
    ),
    Check(promise="I3", checker=tokens_rise, looked_at=_truths(Claimed, Finished), noun="claims and results"),
    Check(promise="I3", checker=late_comers_are_excused, looked_at=_effects, noun="calls of targets"),
    Check(promise="I3", checker=old_completions_are_fenced, looked_at=_truths(Completed), noun="completions"),
    Check(promise="I4", checker=nothing_rests, looked_at=_runs(), noun="runs and skips of all nodes"),
    Check(promise="I4", checker=deadlines_are_enforced, looked_at=_runs(), noun="runs and skips of all nodes"),
    Check(promise="I4", checker=nothing_begins_too_late, looked_at=_truths(Claimed), noun="claims"),
    Check(promise="I4", checker=dead_runs_used_their_retries, looked_at=_runs(RunState.DEAD), noun="dead runs"),
    Check(promise="I4", checker=retries_stay_within_budget, looked_at=_effects, noun="calls of targets"),
    Check(promise="I4", checker=at_most_once_is_not_repeated, looked_at=at_most_once_calls, noun="at_most_once calls"),
    Check(promise="I4", checker=successes_were_seen, looked_at=_runs(RunState.SUCCEEDED), noun="runs that succeeded"),
    Check(promise="I4", checker=attempts_are_numbered, looked_at=_runs(), noun="runs and skips of all nodes"),
    Check(
        promise="I4",
        checker=acknowledged_completions_count,
        looked_at=_operations("complete"),
        noun="acknowledged completions",
    ),
    Check(promise="I4", checker=unheard_targets_time_out, looked_at=_truths(Detached), noun="attempts taken over"),
    Check(promise="I4", checker=heartbeats_extend, looked_at=_operations("heartbeat"), noun="heartbeats"),
    Check(promise="I5", checker=nothing_acknowledged_lost, looked_at=_operations(*WRITES), noun="acknowledged writes"),
    Check(promise="I5", checker=stored_jobs_match_requests, looked_at=_operations("create"), noun="jobs"),
    Check(promise="I5", checker=keys_answer_once, looked_at=_asked("repeat", "misuse"), noun="keys used again"),
    Check(promise="I5", checker=repeats_are_not_refused, looked_at=_asked("repeat"), noun="creates repeated"),
    Check(promise="I6", checker=replicas_agree, looked_at=lambda history: len(history.states), noun="final states"),
    Check(promise="I7", checker=no_two_at_once, looked_at=_exclusive_runs, noun="runs of jobs that allow no overlap"),
    Check(
        promise="I7", checker=calls_do_not_overlap, looked_at=_exclusive_runs, noun="runs of jobs that allow no overlap"
    ),
    Check(promise="I7", checker=skips_say_why, looked_at=_runs(RunState.SKIPPED), noun="skips"),
    Check(promise="I7", checker=held_within_room, looked_at=_truths(Claimed), noun="claims"),
    Check(promise="I7", checker=quotas_hold, looked_at=_truths(QuotaSet), noun="quotas"),
    Check(promise="I7", checker=jobs_hold_no_more, looked_at=_truths(Claimed), noun="claims"),
    Check(promise="I7", checker=charged_is_held, looked_at=lambda history: len(history.states), noun="final states"),
    Check(promise="I8", checker=cancels_are_kept, looked_at=_operations("cancel"), noun="cancels"),
    Check(promise="I8", checker=cancelled_is_over, looked_at=_operations("cancel"), noun="cancels"),
    Check(promise="I8", checker=deleted_starts_nothing, looked_at=_operations("delete"), noun="deletes"),
    Check(promise="I8", checker=old_definitions_start_nothing, looked_at=_operations(*CHANGES), noun="changes"),
    Check(promise="I8", checker=paused_starts_nothing, looked_at=_operations("pause"), noun="pauses"),
    Check(promise="I9", checker=lapsed_starts_nothing, looked_at=_truths(SessionOver), noun="ends of sessions"),
    Check(promise="I9", checker=lapsed_has_killed, looked_at=_truths(SessionOver), noun="ends of sessions"),
    Check(promise="I10", checker=names_are_registers, looked_at=_operations("read", "list"), noun="reads"),
    Check(promise="I10", checker=one_holder_a_list, looked_at=_operations("list"), noun="lists"),
    Check(promise="I10", checker=indexes_rise, looked_at=_operations("read", "list", "read_run"), noun="reads"),
    Check(promise="I10", checker=same_index_same_answer, looked_at=_operations("read", "list"), noun="reads"),
    Check(promise="I10", checker=runs_stay_known, looked_at=_operations("read_run"), noun="reads of runs"),
    Check(
        promise="I11",
        checker=rarely_late,
        looked_at=lambda history: lateness_of(history, history.healed_s + RECOVERED_S).count,
        noun="starts after the recovery",
    ),
    Check(promise="I11", checker=nothing_starts_early, looked_at=_effects, noun="calls of targets"),
    Check(
        promise="isolation",
        checker=bystander_ticks_are_on_time,
        looked_at=lambda history: len(bystander_ticks(history)),
        noun="ticks",
    ),
    Check(
        promise="isolation",
        checker=bystander_requests_succeed,
        looked_at=lambda history: len(bystander_requests(history)),
        noun="requests",
    ),
    Check(promise="isolation", checker=attacks_harm_no_node, looked_at=_asked("attack", "flood"), noun="attacks"),
    Check(promise="isolation", checker=valid_floods_are_accepted, looked_at=_asked("flood"), noun="hostile jobs"),
    Check(promise="fleet", checker=tags_are_kept, looked_at=_tagged, noun="runs of certain nodes"),
    Check(promise="fleet", checker=workers_only_run, looked_at=_claims_of_workers, noun="claims of workers"),
    Check(promise="fleet", checker=the_gone_hold_nothing, looked_at=_down_at_the_end, noun="nodes that went for good"),
    Check(promise="told", checker=every_notification_arrives, looked_at=_told(), noun="notifications"),
    Check(promise="told", checker=recoveries_are_told, looked_at=_told("recovered"), noun="recoveries"),
    Check(promise="told", checker=nothing_else_is_told, looked_at=_told(), noun="notifications"),
    Check(promise="kept", checker=nothing_goes_too_soon, looked_at=_truths(Pruned), noun="forgotten runs"),
    Check(promise="kept", checker=nothing_comes_back, looked_at=_truths(Pruned), noun="forgotten runs"),
    Check(promise="kept", checker=what_should_go_goes, looked_at=_truths(Pruned), noun="forgotten runs"),
    Check(promise="healing", checker=leader_soon, looked_at=lambda history: len(history.faults), noun="faults"),
    Check(promise="healing", checker=all_caught_up, looked_at=lambda history: len(history.faults), noun="faults"),
    Check(promise="healing", checker=backlog_drained, looked_at=_effects, noun="calls of targets"),
    Check(promise="healing", checker=leader_stays, looked_at=lambda history: len(history.leaders), noun="leaders seen"),
    Check(
        promise="ends",
        checker=every_request_ends,
        looked_at=lambda history: len(history.operations),
        noun="requests",
    ),
    Check(promise="ends", checker=every_session_ends, looked_at=_truths(SessionOpened), noun="sessions"),
    Check(promise="ends", checker=every_call_ends, looked_at=_effects, noun="calls of targets"),
    Check(promise="resources", checker=nothing_leaks, looked_at=compared, noun="samples of afterwards"),
)


def violations_of(history: History) -> list[Violation]:
    return [violation for check in CHECKS for violation in check.checker(history)]


@dataclass(frozen=True, kw_only=True, slots=True)
class CheckVerdict:
    says: str
    """What is checked, as the checker's own docstring has it."""
    looked_at: int
    noun: str
    violations: Sequence[Violation]


@dataclass(frozen=True, kw_only=True, slots=True)
class PromiseVerdict:
    promise: str
    title: str
    checks: Sequence[CheckVerdict]

    @property
    def violations(self) -> list[Violation]:
        return [violation for check in self.checks for violation in check.violations]

    @property
    def word(self) -> Word:
        """Kept only if something was looked at, and everything could be decided."""
        if any(violation.decided for violation in self.violations):
            return "broken"
        if self.violations:
            return "not decided"
        return "kept" if any(check.looked_at for check in self.checks) else "not exercised"


def judge(history: History) -> list[PromiseVerdict]:
    """Every promise, in order."""
    verdicts = {promise: PromiseVerdict(promise=promise, title=title, checks=[]) for promise, title in PROMISES.items()}
    checks: dict[str, list[CheckVerdict]] = {promise: [] for promise in PROMISES}
    for check in CHECKS:
        found = list(check.checker(history))
        says = LABEL.sub("", " ".join((check.checker.__doc__ or "").split()))
        one = CheckVerdict(says=says, looked_at=check.looked_at(history), noun=check.noun, violations=found)
        # A checker may find what breaks another promise too: it is told under that one.
        for promise in {check.promise, *(violation.promise for violation in found)}:
            own = [violation for violation in found if violation.promise == promise]
            checks[promise].append(CheckVerdict(says=one.says, looked_at=one.looked_at, noun=one.noun, violations=own))
    return [
        PromiseVerdict(promise=verdict.promise, title=verdict.title, checks=checks[verdict.promise])
        for verdict in verdicts.values()
    ]


def has_passed(verdicts: Sequence[PromiseVerdict]) -> bool:
    """No promise is broken or undecided. What was not exercised is no failure, and the line says so."""
    return not any(verdict.violations for verdict in verdicts)


def one_line(verdicts: Sequence[PromiseVerdict]) -> str:
    """For a terminal and for CI: passed or FAILED, and how many promises of each word, the ones that matter by name."""
    parts = []
    for word in ("broken", "not decided", "kept", "not exercised"):
        named = [verdict.promise for verdict in verdicts if verdict.word == word]
        if named:
            listed = "" if word == "kept" else f" ({', '.join(named)})"
            parts.append(f"{len(named)} {word}{listed}")
    return f"{'passed' if has_passed(verdicts) else 'FAILED'}: of {len(verdicts)} promises {', '.join(parts)}"
