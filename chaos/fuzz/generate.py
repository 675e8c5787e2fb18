"""Generate a scenario from a seed.

Each seed uses a random subset of the job fields and operations (swarm testing). With fewer features per scenario, they
interact more often, and the model has to accept fewer reasons for a skipped tick. Every second scenario requires
tokens.
"""

from typing import Any

from chaos.fuzz.boundaries import boundary_scenario
from chaos.fuzz.checks.access import OUTSIDERS
from chaos.fuzz.cluster import NAMES
from chaos.fuzz.definitions import ALL_GRANTS, JOB_FIELDS, PROGRESS_FIELDS, START_S, TARGETS, TEAMS, Draw
from chaos.fuzz.scenario import EPOCH_MS, Json, Step
from chaos.fuzz.sign_on import CALLERS as SSO_CALLERS
from chaos.fuzz.target import CONFIDENTIAL
from chaos.fuzz.waits import wait_steps
from node.base.clock import unix_ms
from statemachine.model.limits import STAMP_MAX
from statemachine.model.records import ROLES

GAPS_S = (0, 0, 0, 1, 1, 1, 2, 3, 6, 9)
LONG_GAP_S = 130
"""A gap between steps that is long enough for the default misfire grace to pass and for retention to prune."""
ALL_NODES_RATE = 0.25
"""The share of scenarios that add `all_nodes` to their theme, because it interacts with every theme."""
OFFSETS_S = (-0.05, -0.009, -0.005, -0.001, 0, 0.001, 0.004, 0.05, 0.3, 0.5)
"""Offsets of steps from a whole second. Ticks are due on whole seconds, so small offsets race with them."""
PROGRESS_RATE = 0.1
SUNDAY_NIGHT = "2026-11-01T01:30:00.000Z"
"""02:30 in Berlin, which its clock changes skip and repeat."""
LONG_INTERVALS = ("@every 1d", "@every 1w", "@every 3w", "@every 24h")
DURATION_TEXT_RATE = 0.3
HISTORY_STEPS = 11
STEPS_BY_NAME = 15
GROUP_STEPS = 16

THEMES = (
    ("misfire_policy", "misfire_grace_s", "misfire_window_s", "jitter_s", "exclude_calendars"),
    ("misfire_policy", "misfire_grace_s", "max_runs", "overlap_policy"),
    ("max_runs", "after_completion", "run_at", "ends_at", "jitter_s"),
    ("overlap_policy", "max_concurrent", "start_deadline_s", "run_timeout_s", "run_on"),
    ("delivery", "max_retries", "outage_retries", "pause_on_failure", "max_runs"),
    ("keep_runs", "keep_days", "jitter_s", "run_at"),
    ("backoff_multiplier", "backoff_max_s", "backoff_jitter", "timeout_s", "notify"),
    ("priority", "labels", "source", "notify"),
)
"""Fields that interact. Each scenario uses one group, and some other fields."""

READS = (
    "/v1/jobs?state=paused&consistency=local",
    "/v1/jobs/{JOB}/runs?state=skipped&limit=2",
    "/v1/jobs/{JOB}/explain",
    "/v1/runs?state=dead",
    "/v1/runs/{JOB.queued}",
    "/v1/runs/{JOB.running}/nodes",
    "/v1/runs/{JOB.running}/log",
    "/v1/schedules:preview?job_id={JOB}",
    "/v1/upcoming",
    "/metrics",
)
"""Reads that race with ticks. A sweep sends the others."""

TOKENS: list[Json] = [{"name": role, "role": role} for role in ROLES]
TOKENS += [{"name": f"{role}_{team}", "role": role, "team": team} for role in ROLES for team in TEAMS]
WORKER_SCOPES: tuple[Json, ...] = ({}, {"team": "default"}, {"team": "other"}, {"tags": {"pool": "gpu"}})
SWEEPERS = (*ROLES, *(f"{role}_{team}" for role, team in zip(ROLES, 2 * TEAMS, strict=True)), "w1", "brief", *OUTSIDERS)
ROUND = 10
"""Number of consecutive seeds that use every job field and optional action between them."""
SWEEPS = 3
"""Callers per scenario that try every operation. Consecutive seeds take the next ones."""

Action = tuple[str, str, Any]
"""Verb, subject and body of a step. JOB in the subject stands for the name of a job."""


def generate(seed: int) -> list[Step]:
    """Return the scenario of a seed. One with the settings at their limits follows each round. Deterministic."""
    rounds, place = divmod(seed, ROUND + 1)
    return boundary_scenario(seed) if place == ROUND else _Generator(rounds * ROUND + place).steps()


class _Generator:
    def __init__(self, seed: int) -> None:
        self.draw = draw = Draw(seed)
        self.progress_draw = Draw(seed + 1)
        self.form_draw = Draw(seed + 2)
        self.seed = seed
        self.uses_tokens = seed % 2 == 1
        self.names = draw.pick("ab" if self.uses_tokens else "a", "abc", "abcde")
        self.fields = ["schedule", "args", "target", *draw.sample(list(JOB_FIELDS), draw.pick(0, 3, 6, 15))]
        self.theme = THEMES[(seed + seed // len(THEMES)) % len(THEMES)]
        self.fields += 2 * self.theme
        self.featured = [name for name in list(JOB_FIELDS)[seed % ROUND :: ROUND] if name != "team"]
        """The fields that this seed uses in any case."""
        if draw.random() < ALL_NODES_RATE:
            self.fields += 3 * ["all_nodes"]
        self.workers = ["w1", "w2"][: draw.pick(1, 2)] if seed % 3 == 0 else []
        self.fields += len(self.workers) * ["run_on"]
        self.long_gap_rate = 0.05 if "keep_runs" in self.theme else 0.002
        self.later: list[Step] = []
        """Steps that follow up on an action."""

    def steps(self) -> list[Step]:
        draw = self.draw
        optional = [self.replace, self.create_or_delete, self.run_now, self.cancel, self.redrive, self.complete]
        optional += [self.backfill, self.calendar, self.team, self.secret, self.read, self.fault, self.latency]
        optional += [self.pause_cluster, self.drain, self.purge, self.token, self.try_out, self.report_later]
        optional += [self.redrive_team, self.dismiss_team, self.cancel_backfill, self.batch, self.cancel_one_off]
        operations = [self.patch, self.patch, self.pause_or_resume, self.pause_or_resume]
        operations += draw.sample(optional, draw.randint(3, 10)) + [self.fault] * draw.pick(0, 0, 1)
        featured = optional[self.seed % ROUND :: ROUND]
        operations += featured
        steps = [Step(START_S, *action) for action in self.setup()]
        # Idle nodes cost more than requests do, so several jobs share the same stretch of time.
        for _ in range(draw.randint(10, 40) * len(self.names)):
            if draw.random() < 1 / len(self.names):
                draw.now_s += LONG_GAP_S if draw.random() < self.long_gap_rate else draw.choice(GAPS_S)
            self.later = []
            is_featured = bool(featured)
            verb, subject, body = (featured.pop() if is_featured else draw.choice(operations))()
            if "{" not in subject and not is_featured and draw.random() > max(1 / len(self.names), 0.5):
                continue
            at_s = max(round(draw.now_s + draw.choice(OFFSETS_S), 3), START_S)
            caller = self.caller(subject) if subject.startswith("/") and not is_featured else None
            steps += [Step(at_s, verb, subject.replace("JOB", draw.choice(self.names)), body, caller), *self.later]
        first = self.seed // 2 * SWEEPS
        sweepers = [SWEEPERS[(first + n) % len(SWEEPERS)] for n in range(SWEEPS)] if self.uses_tokens else [None]
        steps += [
            Step(draw.randint(draw.now_s // 2, draw.now_s) + START_S, "SWEEP", "api", None, one) for one in sweepers
        ]
        steps += self.steps_by_name() if self.seed % 3 == 1 else []
        steps += self.history_steps() if self.seed % 3 == 2 else []
        # A group excuses late starts, so the first round, which must catch the mutants, has none.
        steps += self.group_steps() if self.seed >= ROUND and self.seed % 7 < 2 else []
        steps += wait_steps(Draw(-self.seed), "waiting", draw.now_s) if self.seed >= ROUND else []
        if self.uses_tokens:
            caller = list(SSO_CALLERS)[self.seed // 2 % len(SSO_CALLERS)]
            steps.append(Step(max(step.at_s for step in steps), "SWEEP", "api", None, caller))
        return sorted(steps, key=lambda step: step.at_s)

    def steps_by_name(self) -> list[Step]:
        """Write two more jobs by name. Each has two definitions, so that many of the puts change nothing."""
        draw, team = Draw(-self.seed), TEAMS[self.seed // 3 % 2]
        fields = ("schedule", "args", "max_retries", "backoff_base_s", "jitter_s")
        versions = [{field: JOB_FIELDS[field](draw) for field in fields} for _ in range(2)]
        versions[1] |= {"schedule": None, "run_at": draw.timestamp(10, 30)}
        common = {"team": team, "tz": "UTC", "target": {"type": "http", "url": "http://target.test/"}}
        steps = []
        for number in range(STEPS_BY_NAME):
            p, q = (draw.choice(versions) | common | {"name": name} for name in "pq")
            actions: list[Action] = [
                ("PUT", f"/v1/jobs/p?team={team}", p),
                ("PUT", "/v1/jobs:batch", [p, q]),
                ("PUT", f"/v1/jobs/q?team={team}", q),
                ("POST", "/v1/jobs:batchDelete", {"team": team, "names": [draw.choice("pq"), "z"]}),
                ("POST", "/v1/jobs:batchGet", {"team": team, "names": ["p", "q", "a", "b"]}),
            ]
            at_s = START_S + 1 + number * self.draw.now_s // STEPS_BY_NAME + draw.choice(OFFSETS_S)
            caller = f"editor_{draw.pick(team, team, *TEAMS)}" if self.uses_tokens else None
            steps.append(Step(round(at_s, 3), *actions[number % len(actions)], caller))
        return steps

    def history_steps(self) -> list[Step]:
        """Edit one more job, roll it back, and pause it for a time, among the scenario's faults."""
        draw, path = Draw(-self.seed), "/v1/jobs/{edited}"
        fields = ("schedule", "args", "jitter_s", "description", "overlap_policy", "misfire_grace_s")
        job = {"name": "edited", "tz": "UTC", "schedule": "@every 1s", "target": TARGETS[0](draw)}
        steps = [Step(START_S, "POST", "/v1/jobs", job)]
        for number in range(HISTORY_STEPS):
            actions: list[Action] = [
                ("PATCH", path, {field: JOB_FIELDS[field](draw) for field in draw.sample(fields, draw.pick(1, 2))}),
                ("POST", f"{path}:pause", {"until": draw.pick("300ms", "2s", "7s", "15s")}),
                ("POST", f"{path}:rollback", draw.pick({}, {"to_version": draw.randint(1, 3)})),
                ("GET", f"{path}/diff", None),
            ]
            at_s = START_S + 1 + number * self.draw.now_s // HISTORY_STEPS + draw.choice(OFFSETS_S)
            steps.append(Step(round(at_s, 3), *actions[number % len(actions)], "editor" if self.uses_tokens else None))
        return steps

    def group_steps(self) -> list[Step]:
        """Move the jobs in and out of their team's concurrency group, while that is changed, paused and deleted."""
        draw, path = Draw(-self.seed), "/v1/groups/shared"
        steps = [Step(START_S, "PUT", path, {"team": team, "max_concurrent": 1}) for team in TEAMS]
        steps += [Step(START_S, "PATCH", f"/v1/jobs/{{{name}}}", {"group": "shared"}) for name in self.names]
        for _ in range(GROUP_STEPS):
            team = draw.choice(TEAMS)
            limits = draw.some(max_concurrent=draw.pick(1, 2), max_per_s=draw.pick(0.5, 3))
            action: Action = draw.pick(
                ("PUT", path, limits | {"team": team}),
                ("POST", f"{path}:pause?team={team}", None),
                ("POST", f"{path}:resume?team={team}", None),
                ("DELETE", f"{path}?team={team}", None),
                ("PATCH", f"/v1/jobs/{{{draw.choice(self.names)}}}", {"group": draw.pick("shared", None)}),
            )
            at_s = draw.randint(START_S, self.draw.now_s) + 1 + draw.choice(OFFSETS_S)
            caller = draw.pick(None, draw.choice(TOKENS)["name"]) if self.uses_tokens else None
            steps.append(Step(round(at_s, 3), *action, caller))
        return steps

    def setup(self) -> list[Action]:
        draw = self.draw
        actions = [self.calendar(), *(self.put_secret(name, team) for name in ("key", "cert") for team in TEAMS)]
        for number, name in enumerate(self.workers or ["w1"]):
            scope = WORKER_SCOPES[(self.seed // 3 + number) % len(WORKER_SCOPES)]
            actions.append(("POST", "/v1/tokens", {"name": name, "role": "worker"} | scope))
        actions += [("WORKER", name, None) for name in self.workers]
        # Priorities matter only while runs wait.
        settings: Json = {"max_concurrent": 1} if "priority" in self.theme else {}
        if self.uses_tokens:
            settings |= ALL_GRANTS
            actions += [("POST", "/v1/tokens", token) for token in (*TOKENS, self.brief_token())]
        actions += [("PUT", f"/v1/teams/{team}", settings) for team in TEAMS if settings]
        actions += [("POST", "/v1/jobs", self.job(name)) for name in self.names]
        complete = Draw(self.seed)
        complete.option_rate = 1
        target = TARGETS[self.seed % len(TARGETS)](complete)
        once = {"name": "once", "run_at": draw.timestamp(1, 1), "target": target}
        actions.append(("POST", "/v1/jobs", self.with_durations(once, rate=0.5)))
        moved = {"url": f"https://target.test/moved/{complete.pick(302, 303, 307)}/other.test", "body": "text"}
        fleet = {"name": "fleet", "run_at": complete.timestamp(2, 2), "all_nodes": True}
        fleet |= {"max_retries": 2, "backoff_base_s": 0.5, "backoff_multiplier": 3}
        fleet |= {
            "target": TARGETS[0](complete) | moved,
            "args": {"outcome": complete.pick("uneven", "uneven", "busy", "limited")},
        }
        actions.append(("POST", "/v1/jobs", fleet))
        # A scenario is too short for a change of the clocks, so this job is checked only through its preview.
        nightly = {"name": "nightly", "schedule": "30 2 * * *", "tz": "Europe/Berlin", "target": {"type": "noop"}}
        nightly |= self.form_draw.pick({}, *({"schedule": one, "starts_at": SUNDAY_NIGHT} for one in LONG_INTERVALS))
        span = {"from": "2026-11-01T00:00:00Z", "to": "2026-11-03T00:00:00Z"}
        fields = [name for name in self.featured if name not in ("run_at", "starts_at", "ends_at")]
        actions.append(("POST", "/v1/jobs", self.values(["team", "dst_gap", "dst_fold", "labels", *fields]) | nightly))
        return [*actions, ("POST", "/v1/jobs/{nightly}:backfill", span)]

    def caller(self, subject: str) -> str | None:
        draw = self.draw
        if self.uses_tokens and subject.endswith((":complete", ":heartbeat")):
            return str(draw.pick("target", "target", "stranger", "operator"))
        if self.uses_tokens and draw.random() < 0.4:
            return str(draw.pick("brief", *(token["name"] for token in TOKENS)))
        return None

    def job(self, name: str) -> Json:
        chosen = ["schedule", "max_retries", "backoff_base_s", *(f for f in self.fields if self.draw.random() < 0.4)]
        chosen += self.featured if name == "a" else []
        body = {"tz": "UTC", "team": TEAMS[self.names.index(name) % 2], **self.values(["target", *chosen])}
        draw = self.progress_draw
        body |= {field: value(draw) for field, value in PROGRESS_FIELDS.items() if draw.random() < PROGRESS_RATE}
        return {field: value for field, value in body.items() if value is not None} | {"name": name}

    def values(self, fields: list[str]) -> Json:
        """Return values for these fields, and null for the fields that they exclude."""
        body = {field: JOB_FIELDS[field](self.draw) for field in fields}
        if "starts_at" in body or "schedule" in body:
            body |= self.form_draw.pick({}, {}, {}, {"interval_mode": "epoch"}, {"interval_mode": "anchored"})
        if "run_at" in body:
            return self.with_durations(body) | {"schedule": None, "starts_at": None, "ends_at": None}
        return self.with_durations(body) | ({"run_at": None} if "schedule" in body else {})

    def with_durations(self, body: Json, rate: float = DURATION_TEXT_RATE) -> Json:
        """Return the body or, at this rate, one with its durations as text and `run_in` instead of `run_at`."""
        if self.form_draw.random() >= rate:
            return body
        body = body | {name: f"{round(value * 1000)}ms" for name, value in body.items() if name.endswith("_s")}
        if "run_at" in body:
            delay_ms = max(0, unix_ms(body["run_at"]) - EPOCH_MS - 1000 * self.draw.now_s)
            body |= {"run_at": None, "run_in": f"{delay_ms // 1000}s{delay_ms % 1000}ms"}
        return body

    def patch(self) -> Action:
        if self.draw.random() < 0.1:
            return "PATCH", "/v1/jobs/{JOB}", self.values(["description", "runbook_url"])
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

    def batch(self) -> Action:
        return "POST", "/v1/jobs:batch", [self.job(self.draw.choice(self.names)) for _ in range(2)]

    def try_out(self) -> Action:
        """Send the writes that have no effect on jobs and runs."""
        draw = self.draw
        actions: list[Action] = [
            ("POST", "/v1/jobs:validate", self.job(self.names[0]) | {"name": "unused"}),
            ("POST", "/v1/jobs:validate", {"name": "unused", "schedule": "@every 1h", "target": {"type": "noop"}}),
            ("POST", "/v1/notifications:test", {"team": draw.choice(TEAMS), "to": ["test@example.test"]}),
            ("POST", "/v1/cluster/history:forget", {"dry_run": draw.pick(True, False)}),
            ("PUT", "/v1/calendars/unused", {"days": ["2026-12-01"]}),
            ("DELETE", "/v1/calendars/unused", None),
        ]
        self.later = [Step(draw.now_s, *action, self.caller(action[1])) for action in actions]
        return "POST", "/v1/jobs/{JOB}:release", None

    def report_later(self) -> Action:
        """Create a one-off job whose target accepts the attempt, report on it, and revive it if it dies."""
        draw, name = self.draw, f"async{self.draw.now_s}"
        token = {"fence_token": 1}
        for after_s, state, action, body in (
            (1, "running", "heartbeat", token),
            (
                draw.pick(2, 2, 2, 9),
                "running",
                "complete",
                token | {"outcome": draw.pick("succeeded", "failed", "failed")} | draw.some(retry=False),
            ),
            (10, "dead", "dismiss", None),
            (11, "dead", "redrive", None),
        ):
            path = f"/v1/runs/{{{name}.{state}}}:{action}"
            self.later.append(Step(draw.now_s + after_s, "POST", path, body, self.caller(path)))
        target = {"type": "http", "url": "http://target.test/", "heartbeat_s": 5}
        job = {"name": name, "run_at": draw.timestamp(0, 0), "target": target, "args": {"outcome": "accepted"}}
        return "POST", "/v1/jobs", job | {"max_retries": 0, "timeout_s": 8}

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

    def cancel_one_off(self) -> Action:
        """Create a slow one-off job, and cancel its attempt."""
        draw, name = self.draw, f"slow{self.draw.now_s}"
        self.later = [Step(draw.now_s + 3, "POST", f"/v1/runs/{{{name}.running}}:cancel")]
        job = {"name": name, "run_at": draw.timestamp(0, 0), "args": {"takes_s": 7}}
        return "POST", "/v1/jobs", job | {"target": {"type": "http", "url": "http://target.test/"}}

    def redrive(self) -> Action:
        return "POST", f"{self.run_path('dead')}:{self.draw.pick('dismiss', 'redrive', 'redrive')}", None

    def redrive_team(self) -> Action:
        return "POST", "/v1/runs:redrive", {"team": self.draw.choice(TEAMS)}

    def dismiss_team(self) -> Action:
        return "POST", "/v1/runs:dismiss", {"team": self.draw.choice(TEAMS), "as_of": STAMP_MAX}

    def complete(self) -> Action:
        token = {"fence_token": self.draw.pick(1, 1, 2)}
        if self.draw.random() < 0.3:
            return "POST", f"{self.run_path('running')}:heartbeat", token
        outcome = self.draw.pick("succeeded", "failed")
        return (
            "POST",
            f"{self.run_path('running')}:complete",
            token | {"outcome": outcome} | self.draw.some(retry=False),
        )

    def backfill(self) -> Action:
        draw = self.draw
        span = {"from": draw.timestamp(-15, -6), "to": draw.timestamp(-5, -1), "dry_run": draw.random() < 0.2}
        return "POST", "/v1/jobs/{JOB}:backfill", span | self.overrides()

    def cancel_backfill(self) -> Action:
        name, at_s = self.draw.choice(self.names), self.draw.now_s + self.draw.pick(1, 2)
        self.later = [Step(at_s, "POST", f"/v1/backfills/{{{name}.backfill}}:cancel")]
        span = {"from": self.draw.timestamp(-30, -20), "to": self.draw.timestamp(-5, -1)}
        return "POST", f"/v1/jobs/{{{name}}}:backfill", span | {"args": {"takes_s": 0.9}, "overlap_policy": "queue_all"}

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
        limits |= ALL_GRANTS | draw.pick({}, {}, {"target_types": ["http", "grpc"]}, {"namespaces": ["batch"]})
        return "PUT", path, limits | self.values(draw.sample(("notify", "keep_runs", "keep_days"), 1))

    def secret(self) -> Action:
        team = self.draw.choice(TEAMS)
        if self.draw.random() < 0.3:
            return "DELETE", f"/v1/secrets/key?team={team}&force=true", None
        return self.put_secret("key", team)

    def put_secret(self, name: str, team: str) -> Action:
        value = f"{CONFIDENTIAL}-{name}-of-{team}-{self.draw.randrange(100)}"
        return "PUT", f"/v1/secrets/{name}", {"value": value, "team": team}

    def brief_token(self) -> Json:
        expiry: Json = self.form_draw.pick({"expires_at": self.draw.timestamp(5, 20)}, {"expires_in": "0.2m"})
        return {"name": "brief", "role": "editor"} | expiry

    def token(self) -> Action:
        if self.draw.random() < 0.5:
            return "DELETE", "/v1/tokens/{brief.token}", None
        return "POST", "/v1/tokens", self.brief_token() | self.draw.some(team=self.draw.choice(TEAMS))

    def pause_cluster(self) -> Action:
        self.later = [Step(self.draw.now_s + self.draw.pick(2, 9), "POST", "/v1/cluster:resume")]
        return "POST", "/v1/cluster:pause", None

    def drain(self) -> Action:
        node = {"node": self.draw.choice(NAMES)}
        self.later = [Step(self.draw.now_s + self.draw.pick(2, 9), "POST", "/v1/cluster:drain", node | {"undo": True})]
        return "POST", "/v1/cluster:drain", node

    def purge(self) -> Action:
        node = self.draw.choice(NAMES)
        self.later = [Step(self.draw.now_s + 12, "POST", "/v1/cluster:purge", {"node": node})]
        return "KILL", node, 16

    def read(self) -> Action:
        return "GET", self.draw.choice(READS), None

    def fault(self) -> Action:
        nodes = self.draw.pick("n1", "n2", "n3", "n1,n2", "n1,n2,n3")
        return self.draw.pick("KILL", "KILL", "STOP"), nodes, self.draw.pick(0.2, 3, 9, 20)

    def latency(self) -> Action:
        return "LATENCY", "log", self.draw.pick(0.002, 0.01, 0.04)
