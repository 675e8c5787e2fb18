"""The model's verdict on a history."""

from collections.abc import Callable, Iterator
from typing import NamedTuple

from chaos.history.events import History, Violation
from chaos.model import backoff, limits, missed, overdue, overlap, placement, queue, records, retention, skips
from chaos.model.job import Job, Model

Rule = Callable[[Job], Iterator[str]]

RULES: dict[Rule, str] = {
    records.every_tick_has_one_record: "no-silent-skips",
    records.every_record_has_its_ticks: "no-silent-skips",
    records.every_call_has_a_record: "no-silent-skips",
    records.no_tick_runs_twice: "one-run-per-tick",
    records.no_call_is_early: "start-delay",
    limits.excluded_ticks_do_not_run: "no-silent-skips",
    limits.max_runs_is_not_exceeded: "no-silent-skips",
    skips.dropped_runs_have_a_cause: "no-silent-skips",
    queue.queued_runs_have_a_cause: "start-delay",
    queue.queued_runs_keep_their_order: "start-delay",
    queue.runs_stay_within_the_limit: "concurrency-limits",
    overlap.overlapping_ticks_are_skipped: "concurrency-limits",
    overlap.overlapped_calls_are_replaced: "concurrency-limits",
    overlap.a_key_runs_once_at_a_time: "concurrency-limits",
    overdue.displaced_runs_do_not_start: "no-silent-skips",
    missed.missed_ticks_follow_their_policy: "no-silent-skips",
    missed.missed_ticks_catch_up_in_order: "concurrency-limits",
    missed.paused_jobs_start_no_ticks: "effective-changes",
    backoff.no_retry_is_early: "at-least-once",
    placement.nodes_get_only_their_target_types: "placement",
    placement.node_runs_stay_on_their_node: "placement",
}
"""Each rule, with the guarantee that it belongs to."""

RETENTION_RULES: tuple[Callable[[History], Iterator[Violation]], ...] = (
    retention.no_early_pruning,
    retention.only_expired_runs_are_hidden,
    retention.expired_runs_are_pruned,
)
"""The rules that judge the whole history. `judge` leaves them out, because a report lists each by itself."""


class Breach(NamedTuple):
    rule: str
    guarantee: str
    message: str


def judge(model: Model) -> Iterator[Breach]:
    """Yield every way in which a history breaks one of RULES."""
    for job in model.jobs.values():
        for rule, guarantee in RULES.items():
            for message in rule(job):
                yield Breach(rule.__name__, guarantee, f"job {job.name}: {message}")
