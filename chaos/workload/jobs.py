"""Random job definitions: intervals, one-offs, cron schedules near clock changes, and invalid jobs."""

import random
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any

import msgspec

from chaos.workload.hostile import INTERIM, STALL
from chaos.workload.policies import BACKOFF, LASTING, LASTING_S, LEASE_S, OUTAGE_RETRIES, PolicyJobGenerator
from node.policy.resources import TeamRequest
from statemachine.model.job_spec import JobRequest, Notify
from statemachine.model.targets import CommandTarget, HttpTarget, NoopTarget

PERIODS_S = (1, 2, 3, 5)
LATER = "later"
"""Script of a target that responds with 202 and completes the attempt later."""
SCRIPTS = ("quick", "quick", "slow", "hang", "failing", "deadly", LATER, LATER)
REFUSING = "refusing"
"""Script of a target that always fails, and usually refuses a retry."""
REFUSAL_SHARES = {"failing": 0.1, REFUSING: 0.4}
"""By script, the fraction of failures that answer 410, and also the fraction that sends `Horae-Retry: never`."""
ATTEMPT_S = 4.0
"""Attempt timeout."""
COMMANDS_S = {"slow": "1.5", "hang": "1.1", "failing": "0.05"}
"""Duration of the command that replaces a script in every other job. It adds no load, because slots can be few."""
WITH_HEARTBEATS = 0.4
"""Fraction of asynchronous jobs that require heartbeats."""
HEARTBEAT_S = 5.0
HEARTBEAT_ATTEMPT_S = 8.0
"""Attempt timeout of jobs with heartbeats. Because it is long, these jobs get only two attempts."""
CONTESTED_NAMES = 0.2
"""Fraction of jobs that use a name that other clients also use."""
CONTESTED_NAMES_MAX = 3
RELIABLE, FLAKY = "http://sink.example/bell", "http://sink.example/flaky"
"""Notification receivers: one accepts everything, and the other fails some first tries."""
FOLLOWS_HEALTH = Notify(url=RELIABLE, late_s=2.0)
"""The default events, with a threshold that is short enough for a stop to be reported within a test."""
NOTIFIES: tuple[Notify | None, ...] = (
    None,
    None,
    None,
    FOLLOWS_HEALTH,
    Notify(url=FLAKY, on=("unhealthy", "recovered"), late_s=2.0),
    Notify(url=RELIABLE, on=("dead",), overdue_s=3.0),
    Notify(url=RELIABLE, on=("failed", "recovered")),
    Notify(url=FLAKY, on=("dead", "failed", "recovered", "skipped")),
    Notify(url=FLAKY, on=("skipped", "late"), late_s=1.0),
    Notify(url=RELIABLE, on=("dead", "failed"), threshold=2, silence_s=3.0),
)
RUN_ON: tuple[dict[str, str], ...] = (*({},) * 9, {"zone": "a"}, {"zone": "b"}, {"gpu": "yes"}, {"gpu": "yes"})
"""Node selectors. Only some nodes have these tags."""
PINNED_TAGS = {"host": "pinned"}
"""Tags that only the last member has."""
ABSENT_TAGGED = "absent-tagged"
"""The fault that keeps that member down. Jobs are pinned to it only in tests that may have this fault."""
ABSENT_S = 18.0
KEEP_RUNS = (None, None, None, 1, 4)
KEEP_DAYS = (None, None, None, 0.0005, 0.001)
"""Retention settings. The `keep_days` values equal 43 s and 86 s."""
CRON = 0.15
ONCE = 0.1
"""Fractions of jobs with a cron schedule and with a one-off time."""
ONCE_IN_S = (-1.0, 15.0)
"""Bounds on a one-off's time, relative to its creation. It may be slightly in the past."""
LIMITED = 0.15
"""Fraction of jobs that belong to the team with a quota."""
LIMITED_TEAM = "limited"
LIMITED_PERIODS_S = (3, 5)
SPECIAL = 0.3
"""Fraction of jobs that use one of the rarer policies."""
AT_MOST_ONCE = 0.3
"""Fraction of the ordinary jobs that use `at_most_once` delivery."""
STEADY_S = 2
QUOTAS = (1, 2, 3, None)
CRON_SCHEDULES: tuple[tuple[str, str], ...] = (
    ("* * * * *", "UTC"),
    ("*/2 * * * *", "Asia/Kathmandu"),  # a 45-minute offset
    ("30 2 * * *", "Europe/Berlin"),  # in the gap, and twice in the fold
    ("0 2,3 * * *", "Europe/Berlin"),  # on both sides of the gap and the fold
    ("* 2 * * *", "Europe/Berlin"),  # never in the gap; every minute of both hours of the fold
    ("*/5 * * * *", "Europe/London"),
    ("0 0 29 2 *", "UTC"),
    ("0 0 1 1 *", "UTC"),
    ("@daily", "UTC"),
    ("@monthly", "UTC"),
    ("30 * * * *", "America/St_Johns"),  # a 30-minute offset
)
"""Cron expressions and time zones.

Each has an edge case in the first minute of some simulation: a European clock change, a new year or a leap day.
"""
INVALID_CHANGES: tuple[Mapping[str, Any], ...] = (
    {"name": "n" * 10_000},
    {"labels": {f"label-{number}": "x" for number in range(1000)}},
    {"args": "x" * 200_000},
    {"timeout_s": 1e9},
    {"max_retries": 10**6},
    {"priority": 10},
    {"jitter_s": -1.0},
    {"schedule": "@every 0s"},
    {"schedule": "* * * * *", "tz": "Europe/Nowhere"},
    {"schedule": "0 0 30 2 *", "tz": "UTC"},
)
"""Changes that each make a job definition invalid."""


class JobGenerator:
    """Generator of one client's job definitions. `epoch_ms` is the Unix time at 0 s on the test clock."""

    def __init__(self, client: str, rng: random.Random, epoch_ms: int, *, commands: bool = False) -> None:
        self._commands = commands
        self._client = client
        self._dice = rng
        self._epoch_ms = epoch_ms
        self._policies = PolicyJobGenerator(client, rng, epoch_ms)

    def steady(self, serial: int) -> JobRequest:
        """Return a fast, frequent job. It ensures constant activity, because an idle test proves nothing."""
        return JobRequest(
            name=f"{self._client}-{serial}",
            target=HttpTarget(url="http://sink.example/quick"),
            timeout_s=ATTEMPT_S,
            lease_s=LEASE_S,
            max_retries=self._dice.choice([0, 1]),
            **BACKOFF,
            schedule=f"@every {STEADY_S}s",
            args={"of": serial},
            notify=FOLLOWS_HEALTH,
        )

    def pinned(self, serial: int) -> JobRequest:
        """Return a frequent job that only one member can run, with any misfire policy and a short grace period."""
        return msgspec.structs.replace(
            self.steady(serial),
            run_on=PINNED_TAGS,
            misfire_policy=self._dice.choice(["skip", "run_once", "catch_up"]),
            misfire_grace_s=2.0,
            overlap_policy=self._dice.choice(["allow", "allow", "skip", "queue_all"]),
        )

    def stopped(self, serial: int) -> list[JobRequest]:
        """Return jobs that never work, so that every test has stops to report: no node matches, and runs fail."""
        usual = msgspec.structs.replace(self.steady(serial), schedule="@every 5s", max_retries=0)
        broken = HttpTarget(url=f"http://sink.example/{REFUSING}")
        return [
            msgspec.structs.replace(usual, name=f"{usual.name}-unmatched", run_on={"zone": "nowhere"}),
            msgspec.structs.replace(usual, name=f"{usual.name}-broken", target=broken, max_retries=1),
        ]

    def valid(self, serial: int, now_s: float) -> JobRequest:
        script = self._dice.choice(SCRIPTS)
        noop = self._dice.random() < 0.4
        if self._dice.random() < LIMITED:
            return self._limited(serial)
        if self._dice.random() < SPECIAL:
            return self._policies.generate(serial, now_s)
        definition = JobRequest(
            name=self._name(serial),
            target=NoopTarget() if noop else HttpTarget(url=f"http://sink.example/{script}"),
            timeout_s=ATTEMPT_S,
            lease_s=LEASE_S,
            max_retries=self._dice.choice([0, 2]),
            outage_retries=OUTAGE_RETRIES[serial % len(OUTAGE_RETRIES)],
            **BACKOFF,
            delivery="at_most_once" if self._dice.random() < AT_MOST_ONCE else "at_least_once",
            priority=self._dice.choice([2, 5, 9]),
            overlap_policy=self._dice.choice(["allow", "allow", "skip", "queue_one", "queue_all", "replace"]),
            jitter_s=self._dice.choice([0.0, 0.0, 0.7]),
            misfire_policy=self._dice.choice(["skip", "run_once"]),
            misfire_grace_s=self._dice.choice([2.0, 60.0]),
            max_concurrent=self._dice.choice([None, None, None, 2]),
            start_deadline_s=self._dice.choice([None, None, None, 6.0]),
            run_timeout_s=self._dice.choice([None, None, None, 9.0]),
            notify=self._dice.choice(NOTIFIES),
            run_on=self._dice.choice(RUN_ON),
            keep_runs=self._dice.choice(KEEP_RUNS),
            keep_days=self._dice.choice(KEEP_DAYS),
            labels={"shard": str(serial % 2)},
            **self._times(now_s),
        )
        if self._commands and not noop and script in COMMANDS_S and serial % 2:
            return msgspec.structs.replace(definition, target=CommandTarget(argv=("sleep", COMMANDS_S[script])))
        return self._maybe_with_heartbeats(definition)

    def _maybe_with_heartbeats(self, definition: JobRequest) -> JobRequest:
        target = definition.target
        beats = self._dice.random() < WITH_HEARTBEATS
        if not beats or not isinstance(target, HttpTarget) or not target.url.endswith(LATER):
            return definition
        with_heartbeats = msgspec.structs.replace(target, heartbeat_s=HEARTBEAT_S)
        return msgspec.structs.replace(definition, target=with_heartbeats, timeout_s=HEARTBEAT_ATTEMPT_S, max_retries=1)

    def _limited(self, serial: int) -> JobRequest:
        """Return a slow job for the team with a quota. It reaches the quota at times, but soon catches up."""
        return JobRequest(
            name=f"{self._client}-{serial}",
            team=LIMITED_TEAM,
            target=HttpTarget(url="http://sink.example/slow"),
            timeout_s=ATTEMPT_S,
            lease_s=LEASE_S,
            max_retries=1,
            **BACKOFF,
            schedule=f"@every {self._dice.choice(LIMITED_PERIODS_S)}s",
        )

    def invalid(self, serial: int, now_s: float) -> JobRequest:
        """Return a job that exceeds exactly one limit."""
        definition = self.valid(serial, now_s)
        renamed = msgspec.structs.replace(definition, name=f"{self._client}-too-much-{serial}", schedule="@every 5s")
        recurring = msgspec.structs.replace(renamed, run_at=None, tz=None)
        return msgspec.structs.replace(recurring, **self._dice.choice(INVALID_CHANGES))

    def other(self, definition: JobRequest) -> JobRequest:
        """Return a copy that differs in one field."""
        return msgspec.structs.replace(definition, timeout_s=(definition.timeout_s or ATTEMPT_S) + 1.0)

    def quota(self) -> TeamRequest:
        return TeamRequest(max_concurrent=self._dice.choice(QUOTAS), weight=self._dice.choice([1, 5]))

    def changed(self, definition: JobRequest) -> JobRequest:
        """Return an updated definition with the same ticks. Half of the updates change nothing that a run reads."""
        if self._dice.random() < 0.5:
            return msgspec.structs.replace(definition, labels={"changed": str(self._dice.randrange(1000))})
        return msgspec.structs.replace(
            definition,
            priority=self._dice.choice([2, 5, 9]),
            max_retries=self._dice.choice([0, 1, 2]),
            misfire_grace_s=self._dice.choice([2.0, 60.0]),
            labels={"changed": str(self._dice.randrange(3))},
        )

    def _name(self, serial: int) -> str:
        """Return a unique name, or sometimes one that other clients also use."""
        if self._dice.random() < CONTESTED_NAMES:
            return f"contested-{self._dice.randrange(CONTESTED_NAMES_MAX)}"
        return f"{self._client}-{serial}"

    def _times(self, now_s: float) -> dict[str, Any]:
        which = self._dice.random()
        if which < ONCE:
            at_ms = self._epoch_ms + round((now_s + self._dice.uniform(*ONCE_IN_S)) * 1000)
            return {"run_at": datetime.fromtimestamp(at_ms / 1000, UTC).isoformat(timespec="milliseconds")}
        if which < ONCE + CRON:
            expression, tz = self._dice.choice(CRON_SCHEDULES)
            return {"schedule": expression, "tz": tz}
        return {"schedule": f"@every {self._dice.choice(PERIODS_S)}s"}


def call_duration_s(script: str, rng: random.Random) -> float:
    """Return how long a call takes whose URL path is `script`. It is infinite if the target never responds."""
    if script == LASTING:
        return LASTING_S
    if script == "slow":
        return rng.uniform(0.8, 3.0)
    if script in (STALL, INTERIM) or (script == "hang" and rng.random() < 0.3):
        return float("inf")
    return rng.uniform(0.001, 0.05)
