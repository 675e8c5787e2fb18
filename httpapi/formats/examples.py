"""Valid request bodies for the API documentation and the tests."""

from typing import Any

JOB: dict[str, Any] = {
    "name": "nightly-report",
    "team": "billing",
    "schedule": "0 2 * * *",
    "tz": "Europe/Berlin",
    "target": {"type": "http", "url": "https://billing.example/report", "headers": {"X-Env": "prod"}},
    "args": {"kind": "daily"},
    "timeout_s": 600,
    "max_retries": 3,
    "priority": 5,
    "overlap_policy": "skip",
    "misfire_policy": "run_once",
}
BATCH = (
    '{"name": "beat-1", "schedule": "@every 60s", "target": {"type": "noop"}, "idempotency_key": "beat-1"}\n'
    '{"name": "beat-2", "schedule": "@every 60s", "target": {"type": "noop"}, "idempotency_key": "beat-2"}\n'
)
