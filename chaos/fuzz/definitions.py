"""Generate the values of job fields and target options."""

from base64 import b64encode
from collections.abc import Callable
from random import Random
from typing import Any, get_args

from chaos.fuzz.scenario import EPOCH_MS, Json
from chaos.fuzz.target import CONFIDENTIAL, NO_RETRY_CODES, NO_RETRY_STATUSES, REFUSALS, STATUSES
from node.base.clock import rfc3339
from statemachine.model.job_spec import MisfirePolicy, NotifyEvent, OverlapPolicy
from statemachine.model.targets import TARGET_TYPES

START_S = 4
"""Start time of a scenario's steps, which gives the cluster time to become ready."""
TEAMS = ("default", "other")
SECRET, OTHER_SECRET = "${secret:key}", "${secret:cert}"
RUN_VALUES = "${run:id} ${run:attempt} ${run:due_at} ${run:fence_token} $${run:id} ${run:-x}"
INCREMENTAL = f"after=${{run:previous_success_due_at}} {RUN_VALUES}"
SIGNING_KEY = f"{CONFIDENTIAL}-literal-signing-key"
"""The only literal signing secret, because the API does not show which one a job has."""
ALL_GRANTS = {"target_types": list(TARGET_TYPES), "namespaces": ["batch", "web"]}


class Draw(Random):
    """A source of random values that knows the time of the step being generated."""

    now_s = START_S
    option_rate = 0.5

    def pick(self, *values: Any) -> Any:
        return self.choice(values)

    def some(self, **options: Any) -> Json:
        """Return a random subset of the options."""
        return {name: value for name, value in options.items() if self.random() < self.option_rate}

    def timestamp(self, earliest_s: int, latest_s: int) -> str:
        """A time relative to the current step."""
        return rfc3339(EPOCH_MS + 1000 * (self.now_s + self.randint(earliest_s, latest_s)) + self.pick(0, 0, 0, 1, 500))


def _one_of(*values: Any) -> Callable[[Draw], Any]:
    return lambda draw: draw.choice(values)


def _args(draw: Draw) -> Json:
    """Return args that script the target (see target.py). `n` lets the checks tell definitions apart."""
    outcome = draw.pick("succeeded", "succeeded", "succeeded", "failed", "failed", "busy", "busy", "flaky", "accepted")
    outcome = draw.pick(outcome, "never", "gone") if outcome == "failed" else outcome
    outcome = draw.pick("limited", *REFUSALS) if outcome == "busy" else outcome
    return {"takes_s": draw.pick(0, 0.02, 0.9, 2.5, 7), "outcome": outcome, "n": draw.randrange(100)}


def _notify(draw: Draw) -> Json:
    events = draw.sample(get_args(NotifyEvent), draw.pick(3, 5))
    url = f"http://receiver.test/{draw.randrange(100)}/{draw.pick('', 'down', SECRET)}"
    overdue = {"overdue_s": draw.pick(1, 5)} if "overdue" in events else {}
    options = draw.some(
        to=[f"ops{draw.randrange(100)}@example.test"], threshold=2, signing_secret=draw.pick(SIGNING_KEY, SECRET)
    )
    options |= {"include_output": True} if "failed" in events else {}
    return {"url": url, "on": events, "late_s": draw.pick(0, 2), "silence_s": draw.pick(0, 5)} | overdue | options


def _tls(draw: Draw) -> Json:
    client = draw.some(client_cert=OTHER_SECRET)
    return {"ca_cert": OTHER_SECRET} | client | ({"client_key": SECRET} if client else {})


def _http(draw: Draw) -> Json:
    moved = f"moved/{draw.pick(302, 303, 307, 308)}/{draw.pick('target.test', 'other.test')}"
    path = draw.pick("", "a?b=${run:id}", f"{SECRET}?key={OTHER_SECRET}", moved, moved)
    oauth2 = {"token_url": "https://login.test/token", "client_id": "cron", "client_secret": SECRET}
    oauth2 |= draw.some(client_auth="body", scopes=["read", "write"], audience="api", params={"resource": "a b"})
    aws = {"region": "eu-west-1", "access_key_id": "AKID", "secret_access_key": SECRET}
    aws |= draw.some(service="execute-api", session_token=OTHER_SECRET)
    options = draw.some(
        method=draw.pick("GET", "HEAD", "PUT", "DELETE"),
        headers={"X-Env": "test", "X-Key": SECRET} | draw.some(Accept="text/csv"),
        body=draw.pick(INCREMENTAL, f"key={SECRET}"),
        success_codes=draw.choice(list(STATUSES)),
        no_retry_codes=draw.choice(list(filter(None, NO_RETRY_STATUSES))),
        follow_redirects=True,
        signing_secret=draw.pick(SIGNING_KEY, SECRET),
        heartbeat_s=5,
    )
    tls = draw.pick({}, {"verify_tls": False}, {"tls": _tls(draw)})
    url = f"{'https' if tls else 'http'}://target.test/{path}"
    return {"type": "http", "url": url, **options, **tls, **draw.pick({}, {"oauth2": oauth2}, {"aws": aws})}


def _command(draw: Draw) -> Json:
    limits = draw.some(
        memory_mb=64, cpu_s=5, open_files=32, user="batch", allow_daemons=True, no_retry_codes=NO_RETRY_CODES
    )
    return (
        {"type": "command", "argv": ["/bin/true", RUN_VALUES]}
        | limits
        | draw.some(env={"KEY": SECRET}, cwd="/srv", stdin=f"{SECRET} {INCREMENTAL}")
    )


def _container(draw: Draw) -> Json:
    image = draw.some(
        pull="always", registry_auth=f"robot:{SECRET}", entrypoint=["/bin/sh"], command=["-c", INCREMENTAL]
    )
    limits = draw.some(cpu=0.5, memory_mb=64, network="none", user="1000", workdir="/srv", mounts=["data:/data:ro"])
    return (
        {"type": "container", "image": "busybox:1"}
        | image
        | limits
        | draw.some(env={"KEY": SECRET}, no_retry_codes=NO_RETRY_CODES)
    )


def _grpc(draw: Draw) -> Json:
    descriptors = b64encode(b"\n\x09\n\x07a.proto").decode()
    options = draw.some(
        request=f'{{"key": "{SECRET}"}}', metadata={"key": SECRET, "run": RUN_VALUES}, descriptor_set=descriptors
    )
    security = draw.some(tls=_tls(draw)) or {"plaintext": True}
    return (
        {"type": "grpc", "address": "target.test:443", "rpc": "a.Jobs/Run"}
        | options
        | security
        | draw.some(no_retry_codes=NO_RETRY_CODES)
    )


def _kubernetes(draw: Draw) -> Json:
    pod = {"restartPolicy": "Never", "containers": [{"name": "main", "image": "busybox:1", "args": [RUN_VALUES]}]}
    template = {"spec": {"template": {"spec": pod}}}
    target = {"type": "kubernetes", "namespace": draw.pick("batch", "batch", "web"), "job_template": template}
    return target | draw.some(no_retry_codes=NO_RETRY_CODES)


TARGETS = (_http, _command, _container, _grpc, _kubernetes, _one_of({"type": "noop"}))


JOB_FIELDS: dict[str, Callable[[Draw], Any]] = {
    "name": _one_of("a", "b", "renamed"),
    "team": _one_of(*TEAMS),
    "schedule": _one_of(*(f"@every {s}s" for s in (1, 2, 2, 3, 3, 5, 11)), ["@every 2s", "@every 3s"], "* * * * *"),
    "run_at": lambda draw: draw.timestamp(-6, 9),
    "tz": _one_of("UTC", "Europe/Berlin", "America/New_York"),
    "target": lambda draw: draw.pick(*TARGETS, _grpc, *5 * [_http])(draw),
    "args": _args,
    "timeout_s": _one_of(0.001, 1, 5),
    "max_retries": _one_of(0, 0, 1, 2),
    "outage_retries": _one_of(0, 1, 2),
    "delivery": _one_of("at_least_once", "at_most_once", "at_most_once"),
    "backoff_base_s": _one_of(0, 0.5, 0.5, 3, 3, 40),
    "backoff_multiplier": _one_of(1, 3),
    "backoff_max_s": _one_of(0, 2),
    "backoff_jitter": _one_of(0, 1),
    "priority": _one_of(0, 5, 9, "low", "high"),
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
    "description": _one_of("Sends the report.", "Two\nlines for <!channel>"),
    "runbook_url": _one_of("https://wiki.test/a?b=c", "http://wiki.test/@ops"),
    "labels": _one_of({"env": "test"}, {"env": "prod"}),
    "run_on": _one_of({"host": "n1"}, {"host": "n3"}, {"host": "missing"}, {"host": "w1"}, {"pool": "gpu"}),
    "all_nodes": _one_of(True, True, True, False),
    "source": _one_of(
        {
            "name": "crontab:n1:/etc/crontab",
            "keys": ["a"],
            "digests": {"name": "2"},
            "file": {"name": "files:shop", "keys": ["jobs.yaml"], "digests": {"state": "active"}},
        },
        {"name": "dkron", "keys": ["a", "b"], "digests": {"tz": "1"}},
    ),
    "notify": _notify,
    "pause_on_failure": _one_of(1, 3),
    "after_completion": _one_of("keep", "delete", "delete"),
    "keep_runs": _one_of(1, 3),
    "keep_days": _one_of(0.00001, 1),
    "idempotency_key": _one_of("k1", "k2"),
}
"""A value generator for each job field."""
POSITION = "2020-01-01T00:00:00.000Z"
PROGRESS_FIELDS: dict[str, Callable[[Draw], Any]] = {
    "runs_used": _one_of(1, 2),
    "finished": _one_of(True),
    "previous_success_due_at": _one_of(POSITION),
    "hash_seed": _one_of("moved"),
}
"""The generators of the fields that only a new job can use."""
