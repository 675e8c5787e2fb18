"""Between which limits the numbers of a job may be. One place for the node that checks them, for `/openapi.json` and
for docs/jobs.md."""

from __future__ import annotations

from collections.abc import Mapping

from node.cron.hashing import JITTER_S_MAX
from statemachine.model.limits import JOB_CONCURRENT_MAX, KEEP_RUNS_MAX

TIMEOUT_S_MIN, TIMEOUT_S_MAX = 0.001, 24 * 3600.0
DEADLINE_S_MAX = 30 * 24 * 3600.0
RETRIES_MAX = 100
BACKOFF_S_MAX = 7 * 24 * 3600.0
MULTIPLIER_MAX = 100.0
GRACE_S_MAX = 366 * 24 * 3600.0
MAX_RUNS_MAX = 1_000_000_000
THRESHOLD_MAX = 1_000_000
SILENCE_S_MAX = 30 * 24 * 3600.0
LATE_S_MAX = 24 * 3600.0
KEEP_DAYS_MAX = 400

Range = tuple[float, float]
"""The least and the most, both allowed."""

NUMBER_RANGES: Mapping[str, Range] = {
    "timeout_s": (TIMEOUT_S_MIN, TIMEOUT_S_MAX),
    "max_retries": (0, RETRIES_MAX),
    "backoff_base_s": (0, BACKOFF_S_MAX),
    "backoff_multiplier": (1, MULTIPLIER_MAX),
    "backoff_max_s": (0, BACKOFF_S_MAX),
    "backoff_jitter": (0, 1),
    "misfire_grace_s": (0, GRACE_S_MAX),
    "misfire_window_s": (0, GRACE_S_MAX),
    "max_runs": (1, MAX_RUNS_MAX),
    "jitter_s": (0, JITTER_S_MAX),
}
UNLIMITED_RANGES: Mapping[str, Range] = {
    "start_deadline_s": (TIMEOUT_S_MIN, DEADLINE_S_MAX),
    "run_timeout_s": (TIMEOUT_S_MIN, DEADLINE_S_MAX),
    "max_concurrent": (1, JOB_CONCURRENT_MAX),
}
"""Of fields that are left out for no limit."""
AFTERMATH_RANGES: Mapping[str, Range] = {
    "pause_on_failure": (1, THRESHOLD_MAX),
    "keep_runs": (1, KEEP_RUNS_MAX),
}
JOB_RANGES: Mapping[str, Range] = {**NUMBER_RANGES, **UNLIMITED_RANGES, **AFTERMATH_RANGES}
NOTIFY_RANGES: Mapping[str, Range] = {
    "threshold": (1, THRESHOLD_MAX),
    "silence_s": (0, SILENCE_S_MAX),
    "late_s": (0, LATE_S_MAX),
}
