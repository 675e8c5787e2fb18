"""Pure functions that accumulate `JobStats`."""

from __future__ import annotations

from typing import Any, NamedTuple

from msgspec.structs import replace

from statemachine.model.records import JobStats, RollupEntry, RunState


def with_rollup_entry(stats: JobStats, entry: RollupEntry) -> JobStats:
    """Return the statistics with one more rollup entry counted."""
    if entry.kind == "ended":
        return _succeeded(stats, entry) if entry.state is RunState.SUCCEEDED else replace(stats, **_ended(stats, entry))
    if entry.kind == "reopened":
        return replace(stats, **_counted(stats, entry, -1))
    if entry.kind == "retried":
        return replace(stats, retried=stats.retried + 1, failed_attempts=stats.failed_attempts + 1)
    return stats


def _succeeded(stats: JobStats, entry: RollupEntry) -> JobStats:
    return replace(
        stats,
        succeeded=stats.succeeded + 1,
        last_outcome=entry.state,
        last_run_id=entry.run_id,
        last_ms=entry.at_ms,
        last_success_run_id=entry.run_id,
        last_success_ms=entry.at_ms,
        consecutive_failures=0,
        failed_attempts=0,
        failures_answered=0,
    )


def _ended(stats: JobStats, entry: RollupEntry) -> dict[str, Any]:
    counted = _counted(stats, entry, 1)
    if entry.state is RunState.SKIPPED:
        return counted
    last = {"last_outcome": entry.state, "last_run_id": entry.run_id, "last_ms": entry.at_ms}
    return counted | last | (_failure(stats, entry) if entry.state is RunState.DEAD else {})


def _failure(stats: JobStats, entry: RollupEntry) -> dict[str, Any]:
    return {
        "consecutive_failures": stats.consecutive_failures + 1,
        "failed_attempts": stats.failed_attempts + 1,
        "last_failure_run_id": entry.run_id,
        "last_failure_ms": entry.at_ms,
    }


def _counted(stats: JobStats, entry: RollupEntry, change: int) -> dict[str, Any]:
    name = entry.state.value
    counted = {name: getattr(stats, name) + change}
    if entry.state is RunState.SKIPPED:
        counted["ticks_skipped"] = stats.ticks_skipped + change * entry.count
    return counted


class DiskUsage(NamedTuple):
    """The size of the database, including the Raft log."""

    file_bytes: int
    """The high-water mark of the LMDB file, which reuses freed pages but never shrinks."""
    live_bytes: int
    """The pages that hold data."""
    state_bytes: int
    """The part of `live_bytes` that holds the replicated state, without the Raft log."""
    max_bytes: int
