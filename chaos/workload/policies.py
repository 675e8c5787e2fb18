"""Job definitions with rarer policies: schedule limits, catch-up, calendars and auto-pause."""

import random
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any

from statemachine.model.job_spec import JobRequest
from statemachine.model.targets import HttpTarget, NoopTarget, Target

ATTEMPT_S = 4.0
ALWAYS_FAILS = "broken"
"""Script of a target that always fails."""
LEASE_S = 10.0
"""The `lease_s` of the jobs in all workloads: short, so that many faults outlast it."""
LASTING, LASTING_S = "lasting", 7.0
"""Script and duration of a target that outlasts a session."""
BACKOFF: dict[str, Any] = {"backoff_base_s": 1.0, "backoff_max_s": 4.0}
"""The backoff of the jobs in all workloads: short, so that a run ends within the test however often it is refused."""
OUTAGE_RETRIES = (None, 0, 2)
RUNS_MAX = (1, 2, 5)
FAILURES_MAX = (1, 2, 3)
STARTS_IN_S, ENDS_IN_S = (1.0, 10.0), (4.0, 25.0)
MISSED_AFTER_S = 2.0
"""Misfire grace period of catch-up jobs. It is short enough for an election to cause a misfire."""
CALENDARS = ("closed-0", "closed-1")
"""Calendar names, shared by all clients."""
ZONES = ("UTC", "Atlantic/Cape_Verde")
"""Time zones. In one of them, midnight falls 30 s after the start of each simulation."""


class PolicyJobGenerator:
    """Generator of one client's jobs with rarer policies. `epoch_ms` is the Unix time at 0 s on the test clock."""

    def __init__(self, client: str, rng: random.Random, epoch_ms: int) -> None:
        self._client = client
        self._dice = rng
        self._epoch_ms = epoch_ms

    def generate(self, serial: int, now_s: float) -> JobRequest:
        kinds: tuple[Callable[[float], dict[str, Any]], ...] = (
            self._catches_up,
            self._catches_up,
            self._ends,
            self._ends,
            self._uses_calendars,
            self._uses_calendars,
            self._always_fails,
            self._outlasts_lease,
        )
        usual: dict[str, Any] = {"target": self._target(), "max_retries": 1, "timeout_s": ATTEMPT_S}
        return JobRequest(
            lease_s=LEASE_S,
            name=f"{self._client}-{serial}",
            **BACKOFF,
            args={"of": serial},
            **{**usual, **self._dice.choice(kinds)(now_s)},
        )

    def _target(self) -> Target:
        return NoopTarget() if self._dice.random() < 0.5 else HttpTarget(url="http://sink.example/quick")

    def _catches_up(self, now_s: float) -> dict[str, Any]:
        return {
            "schedule": f"@every {self._dice.choice([1, 2, 3])}s",
            "misfire_policy": "catch_up",
            "misfire_grace_s": MISSED_AFTER_S,
            "overlap_policy": self._dice.choice(["allow", "allow", "skip", "queue_one", "queue_all"]),
            "target": HttpTarget(url=f"http://sink.example/{self._dice.choice(['quick', 'quick', 'deadly'])}"),
        }

    def _ends(self, now_s: float) -> dict[str, Any]:
        """Return a one-off, or a schedule with `max_runs` or an end time. Half of these jobs use auto-delete."""
        after: dict[str, Any] = {"after_completion": self._dice.choice(["keep", "delete"])}
        which = self._dice.random()
        if which < 0.1:  # Auto-delete must wait until the dead run is redriven or dismissed.
            after["target"] = HttpTarget(url="http://sink.example/deadly")
        if which < 0.2:
            return {**after, "run_at": self._text(now_s + self._dice.uniform(0.0, 10.0))}
        times: dict[str, Any] = {"schedule": f"@every {self._dice.choice([1, 2, 3])}s"}
        if which < 0.7:
            times["max_runs"] = self._dice.choice(RUNS_MAX)
        if which < 0.45:  # ticks that are skipped for an overlap must not count
            slow = HttpTarget(url="http://sink.example/slow")
            times |= {"schedule": "@every 1s", "overlap_policy": "skip", "target": slow}
        if self._dice.random() < 0.5:
            times["starts_at"] = self._text(now_s + self._dice.uniform(*STARTS_IN_S))
            times["interval_mode"] = "epoch" if which >= 0.85 else None
        if which >= 0.6:
            times["ends_at"] = self._text(now_s + STARTS_IN_S[1] + self._dice.uniform(*ENDS_IN_S))
        return {**after, **times, **self._misfire()}

    def _uses_calendars(self, now_s: float) -> dict[str, Any]:
        return {
            "schedule": f"@every {self._dice.choice([1, 2])}s",
            "tz": self._dice.choice(ZONES),
            "exclude_calendars": self._dice.choice([CALENDARS[:1], CALENDARS[1:], CALENDARS]),
            **self._misfire(),
        }

    def _misfire(self) -> dict[str, Any]:
        return {
            "misfire_policy": self._dice.choice(["skip", "run_once", "catch_up"]),
            "misfire_grace_s": self._dice.choice([MISSED_AFTER_S, 60.0]),
        }

    def _always_fails(self, now_s: float) -> dict[str, Any]:
        """Return a job whose runs all end dead, so that it pauses itself again after every resume."""
        return {
            "schedule": f"@every {self._dice.choice([1, 2])}s",
            "target": HttpTarget(url=f"http://sink.example/{ALWAYS_FAILS}"),
            "max_retries": 0,
            "pause_on_failure": self._dice.choice(FAILURES_MAX),
        }

    def _outlasts_lease(self, now_s: float) -> dict[str, Any]:
        """Return a job whose attempts a partitioned node must kill. Shorter attempts mostly finish by themselves."""
        target = HttpTarget(url=f"http://sink.example/{LASTING}")
        return {"schedule": "@every 3s", "target": target, "timeout_s": LASTING_S + 1.5, "max_retries": 0}

    def _text(self, at_s: float) -> str:
        at_ms = self._epoch_ms + round(at_s * 1000)
        return datetime.fromtimestamp(at_ms / 1000, UTC).isoformat(timespec="milliseconds")
