# Generated from the OpenAPI document by `make sdk`. Do not edit.
"""The lowest and highest value of each numeric option of a task."""

LIMITS: dict[str, tuple[float, float]] = {
    "timeout_s": (0.001, 31622400.0),
    "kill_grace_s": (0, 1800),
    "lease_s": (10, 86400),
    "max_retries": (0, 100),
    "outage_retries": (0, 100),
    "backoff_base_s": (0, 604800),
    "backoff_multiplier": (1, 100),
    "backoff_max_s": (0, 604800),
    "backoff_jitter": (0, 1),
    "priority": (0, 9),
    "max_concurrent": (1, 1000),
    "start_deadline_s": (0.001, 2592000),
    "run_timeout_s": (0.001, 31622400.0),
    "misfire_grace_s": (0, 31622400),
    "misfire_window_s": (0, 31622400),
    "max_runs": (1, 1000000000),
    "jitter_s": (0, 86400),
    "pause_on_failure": (1, 1000000),
    "keep_runs": (1, 10000),
    "keep_days": (0, 400),
}
