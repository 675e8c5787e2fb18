"""The hosts and jobs that a seed stands for. All times are seconds, counted from the first tick."""

import math
from collections import Counter
from dataclasses import dataclass, field, replace
from random import Random
from typing import Literal

Kind = Literal["large", "queue", "sync", "shed"]
TICK_EVERY_S = 2
RESPONSE_BYTES_MAX = 100_000_000
"""The approximate limit on all responses of a workload together."""
LEASE_S = 10
GROUP_TURNS_MAX = 20
"""Calls per slot of a group. Each turn needs a Raft commit, which the lower bound treats as free."""
DRIFT_S = 6
"""The time in which a drifting host reaches its final latency. Its jobs are spread over that time."""
OUTAGE_RETRIES = 7
ALWAYS = 100
"""The `errors` of a job whose every request fails."""
ALWAYS_CRASHING_MAX = 3
"""Such jobs at a host. Their refused runs may return at only ten a second."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Host:
    """A target server."""

    kind: Kind = "large"
    """`large` serves any number of requests at once, and the others `workers`. `queue` makes the excess wait, and
    `shed` rejects it with `shed_status`. A `sync` worker accepts a connection, serves one request and closes it."""
    workers: int = 0
    shed_status: int = 429
    tls: bool = False
    paths_s: tuple[float, ...] = (0.0,)
    """The mean latency of each path."""
    jitter: float = 0.0
    drift: float = 1.0
    """The factor by which every latency rises in DRIFT_S, whatever the load."""
    customer_per_s: int = 0
    """The requests of `limited` jobs that it accepts in each second. The others get 429."""
    error_share: float = 0.0
    error_status: int = 500
    """502 stands for a proxy whose handler crashes after its work."""
    response_bytes: int = 2
    down_until_s: float = -math.inf
    down_from_s: float = -math.inf
    refuses: bool = False
    """Whether the outage refuses connections instead of responding with 503. Such an outage has no start."""

    def slowdown(self, at_s: float) -> float:
        return 1 + (self.drift - 1) * min(max(at_s, 0) / DRIFT_S, 1)

    def __str__(self) -> str:
        start = f" from {self.down_from_s:g} s" if self.down_from_s > 0 else ""
        parts = {
            f"{self.kind} {'HTTPS' if self.tls else 'HTTP'}": True,
            f"{self.workers} workers": self.workers,
            f"excess gets {self.shed_status}": self.kind == "shed",
            f"{'/'.join(f'{path_s * 1000:.0f}' for path_s in self.paths_s)} ms ±{self.jitter:.0%}": True,
            f"{self.response_bytes:,} bytes": True,
            f"becomes {self.drift:.0f} times as slow": self.drift > 1,
            f"one customer gets {self.customer_per_s} calls/s": self.customer_per_s,
            f"{self.error_share:.0%} fail with {self.error_status}": self.error_share,
            f"{'refuses' if self.refuses else '503'}{start} until {self.down_until_s:g} s": self.down_until_s > 0,
        }
        return ", ".join(text for text, applies in parts.items() if applies)


@dataclass(frozen=True, kw_only=True, slots=True)
class Job:
    """A job, and how its host treats it. `team`, `host` and `path` are indexes."""

    team: int = 0
    host: int = 0
    path: int = 0
    start_s: int = 0
    """The time of its first tick. Its other times, such as its deadline, count from there."""
    latency_s: float = 0.0
    """The latency at that time."""
    limited: bool = False
    errors: int = 0
    """The number of requests of each tick that fail before one succeeds. They get `error_status`, unless `hangs`."""
    error_status: int = 500
    hangs: bool = False
    recurring: bool = False
    ticks: int = 1
    at_most_once: bool = False
    retries: int = 3
    backoff_s: float = 1.0
    timeout_s: float = 60.0
    overlap: str = "allow"
    priority: int = 5
    grouped: bool = False

    @property
    def outage_retries(self) -> int:
        """The default of the job field."""
        return OUTAGE_RETRIES if self.retries and not self.at_most_once else 0

    @property
    def attempts(self) -> int:
        """The number of requests that each tick needs."""
        is_outage = self.error_status == 502 and not self.hangs
        return min(self.errors, self.retries + is_outage * self.outage_retries) + 1

    @property
    def busy_s(self) -> float:
        """The total duration of those requests."""
        return self.timeouts * self.timeout_s + (self.attempts - self.timeouts) * self.latency_s

    @property
    def timeouts(self) -> int:
        """The number of those requests that time out. Under a lock, each keeps it for LEASE_S more."""
        return min(self.errors, self.attempts) if self.hangs else 0

    @property
    def required_ticks(self) -> list[int]:
        """The ticks that the overlap policy keeps even if the job's two runs overlap."""
        return {"replace": [self.ticks - 1], "skip": [0]}.get(self.overlap, list(range(self.ticks)))


@dataclass(frozen=True, kw_only=True, slots=True)
class Workload:
    """Jobs and their hosts. `workers` cluster workers join the three nodes."""

    hosts: list[Host]
    jobs: list[Job]
    workers: int = 0
    groups: dict[int, int] = field(default_factory=dict)
    """The `max_concurrent` of each team's concurrency group."""

    @property
    def lead_s(self) -> float:
        """The time from the start of job creation to the first tick."""
        return 6 + len(self.jobs) / 800

    def locks(self, job: Job) -> bool:
        """Return whether the job's group is a lock, which an attempt keeps while its end is unconfirmed."""
        return job.grouped and self.groups[job.team] == 1

    @property
    def calls(self) -> int:
        return sum(job.ticks for job in self.jobs)

    def __str__(self) -> str:
        jobs, per_host = self.jobs, Counter(job.host for job in self.jobs)
        policies = {
            "recurring": sum(job.recurring for job in jobs),
            "two ticks": sum(job.ticks > 1 for job in jobs),
            "at_most_once": sum(job.at_most_once for job in jobs),
            "no retries": sum(not job.retries for job in jobs),
            "overlap policy": sum(job.overlap != "allow" for job in jobs),
            "priority": sum(job.priority != 5 for job in jobs),
            "short timeout": sum(job.timeout_s < 60 for job in jobs),
            f"in {len(self.groups)} groups": sum(job.grouped for job in jobs),
        }
        teams = len({job.team for job in jobs})
        lines = [
            f"{self.calls:,} calls of {len(jobs):,} jobs, {teams} teams, {self.workers} cluster workers",
            "policies: " + (", ".join(f"{name}: {count:,}" for name, count in policies.items() if count) or "default"),
            *(f"host {index}: {per_host[index]:,} jobs, {host}" for index, host in enumerate(self.hosts)),
        ]
        return "\n  ".join(lines)


def draw_workload(seed: int) -> Workload:
    """Return the workload of a seed. A host or group gets no more work than it can do in a few seconds."""
    rng = Random(seed)
    calls, span_s = rng.randint(*rng.choice([(50, 1_000), (1_000, 8_000), (8_000, 10_000)])), rng.uniform(2, 5)
    tls_share = rng.choice([0, 0.5, 1, 1])
    hosts = [_draw_host(rng, tls_share) for _ in range(round(_log_uniform(rng, 1, 20)))]
    teams = [rng.paretovariate(1) for _ in range(rng.choice([1, rng.randint(2, 20), rng.randint(21, 100)]))]
    policies = ("recurring", "ticks", "at_most_once", "no retries", "timeout", "overlap", "priority", "group")
    shares = {policy: rng.choice([0, 0, 0, 0.1, 0.5, 1]) for policy in policies}
    weights, used = [rng.paretovariate(1) for _ in hosts], [0.0] * len(hosts)
    jobs: list[Job] = []
    limited, crashing = Counter[int](), Counter[int]()
    while calls > 0 and any(weights):
        [index], [team] = rng.choices(range(len(hosts)), weights), rng.choices(range(len(teams)), teams)
        host = hosts[index]
        job = _draw_job(rng, host, {policy for policy, share in shares.items() if rng.random() < share})
        if rng.random() < 0.5 and limited[index] + job.ticks * job.attempts <= host.customer_per_s * span_s:
            job = replace(job, limited=True)
            limited[index] += job.ticks * job.attempts
        elif (
            job.errors > 1 and job.error_status == 502 and job.latency_s < 0.1 and crashing[index] < ALWAYS_CRASHING_MAX
        ):
            job = replace(job, errors=ALWAYS, backoff_s=0.2)
            crashing[index] += 1
        jobs.append(replace(job, host=index, team=team))
        calls -= job.ticks
        of_time = job.busy_s / host.workers / span_s if host.workers else 0
        used[index] += job.ticks * max(of_time, host.response_bytes * len(hosts) / RESPONSE_BYTES_MAX)
        if used[index] >= 1:
            weights[index] = 0
    slots = [0.0] * len(teams)
    for job in jobs:
        slots[job.team] += job.grouped * job.ticks * max(job.busy_s / span_s, 1 / GROUP_TURNS_MAX)
    groups = {team: math.ceil(count) for team, count in enumerate(slots) if count}
    return Workload(hosts=hosts, jobs=jobs, workers=rng.choice([0, 0, 0, 1, 2, 3]), groups=groups)


def _draw_host(rng: Random, tls_share: float) -> Host:
    kind: Kind = rng.choice(["large", "large", "queue", "sync", "shed"])
    slowest_s = 3 if kind == "large" else 1
    host = Host(
        kind=kind,
        workers=0 if kind == "large" else round(_log_uniform(rng, 2, 16 if kind == "sync" else 256)),
        shed_status=rng.choice([429, 503]),
        tls=rng.random() < tls_share,
        paths_s=tuple(sorted(_log_uniform(rng, 0.01, slowest_s) for _ in range(rng.choice([1, 1, 2, 4])))),
        jitter=rng.choice([0, 0.1, 0.5]),
        customer_per_s=rng.choice([0, 0, 0, round(_log_uniform(rng, 5, 100))]),
        error_share=rng.choice([0, 0, 0, 0.01, 0.1]),
        error_status=rng.choice([500, 502]),
        response_bytes=rng.choices([2, 1_000, 30_000, 1_000_000], [8, 8, 3, 1])[0],
    )
    if kind == "large" and rng.random() < 0.25:
        paths_s = tuple(path_s / 30 for path_s in host.paths_s)
        return replace(host, paths_s=paths_s, drift=rng.uniform(1, slowest_s) / paths_s[-1])
    down = replace(host, down_until_s=rng.randint(10, 40) / 10, refuses=rng.random() < 0.6)
    interrupted = replace(host, down_from_s=rng.randint(2, 10) / 10, down_until_s=rng.randint(15, 30) / 10)
    return rng.choices([host, down, interrupted], [16, 3, 1])[0]


def _draw_job(rng: Random, host: Host, policies: set[str]) -> Job:
    path = rng.randrange(len(host.paths_s))
    start_s = rng.randint(0, DRIFT_S) if host.drift > 1 else 0
    latency_s = round(host.paths_s[path] * host.slowdown(start_s) * (1 + rng.uniform(-host.jitter, host.jitter)), 3)
    # Only quick calls fail, and backoffs are short. One long series of retries would relax the deadline for all.
    errors = rng.choice([1, 1, 4]) if rng.random() < host.error_share and latency_s * host.drift < 0.5 else 0
    hangs = errors == 1 and host.kind == "large" and "timeout" in policies
    return Job(
        path=path,
        start_s=start_s,
        latency_s=latency_s,
        errors=errors,
        error_status=host.error_status,
        hangs=hangs,
        recurring=bool(policies & {"recurring", "ticks"}),
        ticks=2 if "ticks" in policies else 1,
        at_most_once="at_most_once" in policies,
        retries=0 if policies & {"at_most_once", "no retries"} else 3,
        backoff_s=rng.choice([0.2, 0.5]),
        timeout_s=3 if hangs else round(3 + 5 * host.paths_s[-1] * host.drift) if "timeout" in policies else 60,
        overlap=rng.choice(["skip", "queue_one", "queue_all", "replace"]) if "overlap" in policies else "allow",
        priority=rng.randrange(10) if "priority" in policies else 5,
        grouped="group" in policies,
    )


def _log_uniform(rng: Random, low: float, high: float) -> float:
    return math.exp(rng.uniform(math.log(low), math.log(high)))
