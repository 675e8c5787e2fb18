"""Generate a scenario from a seed.

Each seed uses a random subset of the job fields and operations (swarm testing). With fewer features per scenario, they
interact more often, and the oracle has to accept fewer reasons for a skipped tick.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Any, get_args

from chaos.fuzz.scenario import EPOCH_MS, Json, Step
from node.base.clock import rfc3339
from statemachine.model.job_spec import MisfirePolicy, NotifyEvent, OverlapPolicy
from statemachine.model.limits import STAMP_MAX

START_S = 4
"""Start time of a scenario's steps, which gives the cluster time to become ready."""
TEAMS = ("default", "other")
SECRET = "${secret:key}"
GAPS_S = (0, 0, 0, 1, 1, 1, 2, 3, 6, 9)
LONG_GAP_S = 130
"""A gap between steps that is long enough for the default misfire grace to pass and for retention to prune."""
ALL_NODES_RATE = 0.25
"""The share of scenarios that add `all_nodes` to their theme, because it interacts with every theme."""
OFFSETS_S = (-0.05, -0.009, -0.005, -0.001, 0, 0.001, 0.004, 0.05, 0.3, 0.5)
"""Offsets of steps from a whole second. Ticks are due on whole seconds, so small offsets race with them."""


class Draw(Random):
    """A source of random values that knows the time of the step being generated."""

    now_s = START_S

    def pick(self, *values: Any) -> Any:
        return self.choice(values)

    def timestamp(self, earliest_s: int, latest_s: int) -> str:
        """A time relative to the current step."""
        return rfc3339(EPOCH_MS + 1000 * (self.now_s + self.randint(earliest_s, latest_s)) + self.pick(0, 0, 0, 1, 500))


def _one_of(*values: Any) -> Callable[[Draw], Any]:
    return lambda draw: draw.choice(values)


def _args(draw: Draw) -> Json:
    """Return args that script the target (see target.py). `n` lets the oracle tell definitions apart."""
    outcome = draw.pick("succeeded", "succeeded", "failed", "failed", "flaky", "accepted")
    return {"takes_s": draw.pick(0, 0.02, 0.9, 2.5, 7), "outcome": outcome, "n": draw.randrange(100)}


def _notify(draw: Draw) -> Json:
    events = draw.sample(get_args(NotifyEvent), 3)
    url = draw.pick("http://receiver.test/", "http://receiver.test/down", f"http://receiver.test/{SECRET}")
    overdue = {"overdue_s": draw.pick(1, 5)} if "overdue" in events else {}
    return {"url": url, "on": events, "late_s": draw.pick(0, 2), "silence_s": draw.pick(0, 5)} | overdue


JOB_FIELDS: dict[str, Callable[[Draw], Any]] = {
    "name": _one_of("a", "b", "renamed"),
    "team": _one_of(*TEAMS),
    "schedule": _one_of(*(f"@every {s}s" for s in (1, 2, 2, 3, 3, 5, 11)), ["@every 2s", "@every 3s"], "* * * * *"),
    "run_at": lambda draw: draw.timestamp(-6, 9),
    "tz": _one_of("UTC", "Europe/Berlin", "America/New_York"),
    "target": _one_of(
        {"type": "noop"},
        {"type": "http", "url": "http://target.test/"},
        {"type": "http", "url": "http://other.test/", "heartbeat_s": 5},
        {"type": "http", "url": f"http://target.test/{SECRET}"},
        {"type": "command", "argv": ["/bin/true"]},
        {"type": "container", "image": "busybox:1"},
    ),
    "args": _args,
    "timeout_s": _one_of(0.001, 1, 5),
    "max_retries": _one_of(0, 0, 1, 2),
    "delivery": _one_of("at_least_once", "at_most_once", "at_most_once"),
    "backoff_base_s": _one_of(0, 0.5, 0.5, 3, 3, 40),
    "backoff_multiplier": _one_of(1, 3),
    "backoff_max_s": _one_of(0, 2),
    "backoff_jitter": _one_of(0, 1),
    "priority": _one_of(0, 5, 9),
    "overlap_policy": _one_of(*get_args(OverlapPolicy)),
    "max_concurrent": _one_of(1, 2),
    "start_deadline_s": _one_of(0.001, 1, 5),
    "run_timeout_s": _one_of(0.001, 2, 8),
    "lease_s": _one_of(10, 15),
    "kill_grace_s": _one_of(0, 2),
    "misfire_policy": _one_of(*get_args(MisfirePolicy)),
    "misfire_grace_s": _one_of(0, 1, 4),
    "misfire_window_s": _one_of(0, 3, 10),
    "max_runs": _one_of(1, 2, 3, 8),
    "exclude_calendars": _one_of([], ["off"], ["off"]),
    "jitter_s": _one_of(0, 0.5, 4, 20),
    "dst_gap": _one_of("after", "skip"),
    "dst_fold": _one_of("default", "first", "both", "last"),
    "starts_at": lambda draw: draw.timestamp(-5, 9),
    "ends_at": lambda draw: draw.timestamp(-1, 15),
    "labels": _one_of({"env": "test"}, {"env": "prod"}),
    "run_on": _one_of({"host": "n1"}, {"host": "n3"}, {"host": "missing"}),
    "all_nodes": _one_of(True, True, True, False),
    "source": _one_of({"name": "crontab:n1:/etc/crontab", "keys": ["a"]}, {"name": "dkron", "keys": ["a", "b"]}),
    "notify": _notify,
    "pause_on_failure": _one_of(1, 3),
    "after_completion": _one_of("keep", "delete", "delete"),
    "keep_runs": _one_of(1, 3),
    "keep_days": _one_of(0.00001, 1),
    "idempotency_key": _one_of("k1", "k2"),
}
"""A value generator for each job field. A test fails if a field has no generator."""
PROGRESS_FIELDS: dict[str, Callable[[Draw], Any]] = {"runs_used": _one_of(1, 2), "finished": _one_of(True)}
"""The generators of the fields that only a new job can use."""
PROGRESS_RATE = 0.1

THEMES = (
    ("misfire_policy", "misfire_grace_s", "misfire_window_s", "jitter_s", "exclude_calendars"),
    ("misfire_policy", "misfire_grace_s", "max_runs", "overlap_policy"),
    ("max_runs", "after_completion", "run_at", "ends_at", "jitter_s"),
    ("overlap_policy", "max_concurrent", "start_deadline_s", "run_timeout_s", "run_on"),
    ("delivery", "max_retries", "pause_on_failure", "max_runs"),
    ("keep_runs", "keep_days", "jitter_s", "run_at"),
)
"""Fields that interact. Each scenario uses one group, and some other fields."""

READS = (
    "/v1/jobs",
    "/v1/jobs?state=paused&consistency=local",
    "/v1/jobs/{JOB}/runs?state=skipped&limit=2",
    "/v1/jobs/{JOB}/backfills",
    "/v1/runs?state=dead",
    "/v1/runs/{JOB.queued}",
    "/v1/runs/{JOB.running}/nodes",
    "/v1/schedules:preview?job_id={JOB}",
    "/v1/upcoming",
    "/v1/calendars",
    "/v1/calendars/off",
    "/v1/teams",
    "/v1/teams/default",
    "/v1/secrets",
    "/v1/secrets/key",
    "/v1/audit",
    "/v1/cluster",
    "/metrics",
)

Action = tuple[str, str, Any]
"""Verb, subject and body of a step. JOB in the subject stands for the name of a job."""


def generate(seed: int) -> list[Step]:
    """Return the scenario of a seed. Deterministic."""
    return _Generator(seed).steps()


class _Generator:
    def __init__(self, seed: int) -> None:
        self.draw = draw = Draw(seed)
        self.progress_draw = Draw(seed + 1)
        self.names = draw.pick("a", "abc", "abcde")
        self.fields = ["schedule", "args", *draw.sample(list(JOB_FIELDS), draw.pick(0, 3, 6, 15))]
        theme = draw.choice(THEMES)
        self.fields += 2 * theme
        if draw.random() < ALL_NODES_RATE:
            self.fields += 3 * ["all_nodes"]
        self.long_gap_rate = 0.05 if "keep_runs" in theme else 0.002

    def steps(self) -> list[Step]:
        draw = self.draw
        optional = [self.replace, self.create_or_delete, self.run_now, self.cancel, self.redrive, self.complete]
        optional += [self.backfill, self.calendar, self.team, self.secret, self.read, self.fault, self.latency]
        operations = [self.patch, self.patch, self.pause_or_resume, self.pause_or_resume]
        operations += draw.sample(optional, draw.randint(2, 8)) + [self.fault] * draw.pick(0, 0, 1)
        setup = [self.calendar(), self.secret(), *(("POST", "/v1/jobs", self.job(name)) for name in self.names)]
        steps = [Step(START_S, *action) for action in setup]
        # Idle nodes cost more than requests do, so several jobs share the same stretch of time.
        for _ in range(draw.randint(10, 40) * len(self.names)):
            if draw.random() < 1 / len(self.names):
                draw.now_s += LONG_GAP_S if draw.random() < self.long_gap_rate else draw.choice(GAPS_S)
            verb, subject, body = draw.choice(operations)()
            if "{" not in subject and draw.random() > 1 / len(self.names):
                continue
            at_s = max(round(draw.now_s + draw.choice(OFFSETS_S), 3), START_S)
            steps.append(Step(at_s, verb, subject.replace("JOB", draw.choice(self.names)), body))
        return sorted(steps, key=lambda step: step.at_s)

    def job(self, name: str) -> Json:
        chosen = ["schedule", "max_retries", "backoff_base_s", *(f for f in self.fields if self.draw.random() < 0.4)]
        body = {"tz": "UTC", "target": {"type": "http", "url": "http://target.test/"}, **self.values(chosen)}
        draw = self.progress_draw
        body |= {field: value(draw) for field, value in PROGRESS_FIELDS.items() if draw.random() < PROGRESS_RATE}
        return {field: value for field, value in body.items() if value is not None} | {"name": name}

    def values(self, fields: list[str]) -> Json:
        """Return values for these fields, and null for the fields that they exclude."""
        body = {field: JOB_FIELDS[field](self.draw) for field in fields}
        if "run_at" in body:
            return body | {"schedule": None, "starts_at": None, "ends_at": None}
        return body | {"run_at": None} if "schedule" in body else body

    def patch(self) -> Action:
        fields = self.draw.sample(self.fields, self.draw.pick(1, 1, 2, 3))
        return "PATCH", "/v1/jobs/{JOB}", {fields[0]: None} if self.draw.random() < 0.15 else self.values(fields)

    def replace(self) -> Action:
        name = self.draw.choice(self.names)
        return "PUT", f"/v1/jobs/{{{name}}}", self.job(name)

    def pause_or_resume(self) -> Action:
        if self.draw.random() < 0.4:
            return "POST", "/v1/jobs/{JOB}:pause", None
        return "POST", "/v1/jobs/{JOB}:resume", {"from": self.draw.pick("now", "paused_at")}

    def create_or_delete(self) -> Action:
        if self.draw.random() < 0.3:
            return "DELETE", "/v1/jobs/{JOB}", None
        return "POST", "/v1/jobs", self.job(self.draw.choice(self.names))

    def overrides(self) -> Json:
        return self.values(self.draw.sample(("args", "overlap_policy"), self.draw.pick(0, 0, 1, 2)))

    def run_now(self) -> Action:
        return "POST", "/v1/jobs/{JOB}:run", self.overrides()

    def run_path(self, state: str) -> str:
        kind = self.draw.pick("", "node_") if "all_nodes" in self.fields else ""
        return f"/v1/runs/{{JOB.{kind}{state}}}"

    def cancel(self) -> Action:
        state = self.draw.pick("scheduled", "queued", "claimed", "claimed", "running", "retrying", "succeeded")
        return "POST", f"{self.run_path(state)}:cancel", None

    def redrive(self) -> Action:
        """Redrive or dismiss dead runs."""
        choice = self.draw.random()
        if choice < 0.2:
            return "POST", "/v1/runs:redrive", {"team": "default"}
        if choice < 0.3:
            return "POST", "/v1/runs:dismiss", {"team": "default", "as_of": STAMP_MAX}
        return "POST", f"{self.run_path('dead')}:{'dismiss' if choice < 0.5 else 'redrive'}", None

    def complete(self) -> Action:
        token = {"fence_token": self.draw.pick(1, 1, 2)}
        if self.draw.random() < 0.3:
            return "POST", f"{self.run_path('running')}:heartbeat", token
        outcome = self.draw.pick("succeeded", "failed")
        return "POST", f"{self.run_path('running')}:complete", token | {"outcome": outcome}

    def backfill(self) -> Action:
        draw = self.draw
        if draw.random() < 0.25:
            return "POST", "/v1/backfills/{JOB.backfill}:cancel", None
        span = {"from": draw.timestamp(-15, -6), "to": draw.timestamp(-5, -1), "dry_run": draw.random() < 0.2}
        return "POST", "/v1/jobs/{JOB}:backfill", span | self.overrides()

    def calendar(self) -> Action:
        if self.draw.random() < 0.1:
            return "DELETE", "/v1/calendars/off", None
        days = self.draw.sample(("2026-11-30", "2026-12-01", "2026-12-25"), self.draw.pick(1, 2))
        return "PUT", "/v1/calendars/off", {"days": days, "tz": self.draw.pick(None, "UTC")}

    def team(self) -> Action:
        draw = self.draw
        path = f"/v1/teams/{draw.pick('default', *TEAMS)}"
        if draw.random() < 0.3:
            return "DELETE", path, None
        limits = {"max_concurrent": draw.pick(None, 1, 2), "max_jobs": draw.pick(None, 1), "weight": draw.pick(1, 5)}
        return "PUT", path, limits | self.values(draw.sample(("notify", "keep_runs", "keep_days"), 1))

    def secret(self) -> Action:
        if self.draw.random() < 0.3:
            return "DELETE", "/v1/secrets/key", None
        return "PUT", "/v1/secrets/key", {"value": f"secret-value-{self.draw.randrange(100)}"}

    def read(self) -> Action:
        return "GET", self.draw.choice(READS), None

    def fault(self) -> Action:
        nodes = self.draw.pick("n1", "n2", "n3", "n1,n2", "n1,n2,n3")
        return self.draw.pick("KILL", "KILL", "STOP"), nodes, self.draw.pick(0.2, 3, 9, 20)

    def latency(self) -> Action:
        return "LATENCY", "log", self.draw.pick(0.002, 0.01, 0.04)
