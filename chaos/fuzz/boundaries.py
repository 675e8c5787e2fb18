"""Generate the scenario in which each setting reaches its limit.

Random jobs rarely do: another setting, an update or a fault usually decides first, and excuses the result. Here each
job has only the settings of one promise, nothing disturbs it, and the seed draws the values. The checkers are the same.
"""

from collections.abc import Callable, Iterator
from typing import Any, get_args

from chaos.fuzz.definitions import INCREMENTAL, SECRET, START_S, Draw
from chaos.fuzz.scenario import EPOCH_MS, Json, Step
from chaos.fuzz.target import CONFIDENTIAL, REFUSALS, RETRY_AFTER_S
from node.base.clock import rfc3339
from statemachine.model.job_spec import OverlapPolicy

HTTP = {"type": "http", "url": "http://target.test/"}
FAILING = {"args": {"outcome": "failed"}, "backoff_base_s": 0.5, "backoff_jitter": 0}
LOCK = {"overlap_policy": "skip", "lease_s": 10}
END_S = 32
"""Just after midnight UTC, at which calendars change."""
SCANNED_S = 150
"""The time by which a retention scan must have pruned the expired runs that ended by second 15."""


def boundary_scenario(seed: int) -> list[Step]:
    """Return the scenario of a seed. Deterministic."""
    draw = Draw(seed)
    steps = [step for group in GROUPS for step in group(draw)]
    return sorted([*steps, Step(END_S, "SWEEP", "api")], key=lambda step: step.at_s)


def _at(second: float) -> str:
    return rfc3339(EPOCH_MS + round(1000 * second))


def _job(name: str, **fields: Any) -> Step:
    """Return the creation of a job, after the workers have started. Without a schedule, it runs once at second 8."""
    when = {"tz": "UTC"} if "schedule" in fields else {"run_at": _at(8)}
    return Step(START_S + 1, "POST", "/v1/jobs", {"name": name, "target": HTTP, "max_retries": 0} | when | fields)


def _every(period_s: int, first_s: int, last_s: int) -> Json:
    bounds = {"starts_at": _at(first_s), "ends_at": _at(last_s)}
    return {"schedule": f"@every {period_s}s", "interval_mode": "epoch"} | bounds


def _schedules(draw: Draw) -> Iterator[Step]:
    yield _job("bounded", **_every(2, draw.pick(8, 10), draw.pick(12, 14)))
    yield _job("wildcard", schedule=draw.pick("*/30 * * * *", "15 * * * *"), tz="Europe/Berlin")
    day = draw.pick("2026-11-30", "2026-12-01")
    for name, zone in (("zoned", "UTC"), ("zoneless", None)):
        yield Step(START_S, "PUT", f"/v1/calendars/{name}", {"days": [day], "tz": zone})
        yield _job(name, **_every(2, 26, 32), tz=draw.pick("Europe/Berlin", "Asia/Tokyo"), exclude_calendars=[name])
    # Both ticks move to midnight at the start of Tuesday, the 1st of December.
    yield _job("later", schedule=f"0 0 {draw.pick(29, 30)} 11 *", move_ticks="next", work_week=["tue", "sat"])
    yield _job("earlier", schedule=f"0 0 {draw.pick(2, 4)} 12 *", move_ticks="previous", work_week=["tue", "sat"])


def _misfires(draw: Draw) -> Iterator[Step]:
    """Miss a tick that is older than the misfire window, and one that is not."""
    for policy in ("skip", "run_once", "catch_up"):
        for age, window_s in (("old", draw.pick(2, 3)), ("new", 20)):
            name, misfire = f"{policy}_{age}", {"misfire_policy": policy, "misfire_window_s": window_s}
            yield _job(name, **_every(2, 10, 12), **misfire, misfire_grace_s=1)
            yield Step(START_S + 1, "POST", f"/v1/jobs/{{{name}}}:pause")
            yield Step(21, "POST", f"/v1/jobs/{{{name}}}:resume", {"from": "paused_at"})


def _waits(draw: Draw) -> Iterator[Step]:
    """Let ticks wait beyond their grace for a node, a group and a quota, while their jobs go on ticking."""
    hurried = {"misfire_grace_s": draw.pick(1, 3), **_every(2, 8, 22)}
    yield Step(START_S, "PUT", "/v1/groups/closed", {"paused": True})
    yield Step(draw.pick(19.9, 20.05, 21), "POST", "/v1/groups/closed:resume")
    for policy in get_args(OverlapPolicy):
        obstacle = draw.pick({"run_on": {"host": "w3"}}, {"group": "closed"})
        yield _job(f"waiting_{policy}", **hurried, **obstacle, overlap_policy=policy)
    yield _job("waiting_catch_up", **hurried, group="closed", misfire_policy="catch_up")
    # The last tick of `frequent` has the place of its first, so it starts before `single`.
    yield Step(START_S, "PUT", "/v1/teams/queued", {"max_concurrent": 1})
    yield _job("occupying", team="queued", run_at=_at(7), args={"takes_s": 14})
    yield _job("frequent", team="queued", **_every(5, 10, 20), misfire_grace_s=1, args={"takes_s": 2})
    yield _job("single", team="queued", run_at=_at(12), args={"takes_s": 2})


def _resumes(draw: Draw) -> Iterator[Step]:
    """Pause jobs before their only time, and while their run waits for a node. A plain resume runs both."""
    yield _job("postponed", run_at=_at(12), misfire_grace_s=draw.pick(1, 60))
    yield _job("held", **_every(2, 8, 8), run_on={"host": "w3"}, misfire_grace_s=draw.pick(1, 60))
    for name in ("postponed", "held"):
        yield Step(10, "POST", f"/v1/jobs/{{{name}}}:pause")
        yield Step(18, "POST", f"/v1/jobs/{{{name}}}:resume")


def _moves(draw: Draw) -> Iterator[Step]:
    """Move one-off jobs again and again: during a call, and behind a quota, where `rival` must stay behind."""
    for policy in ("allow", "skip"):
        yield _job(f"moved_{policy}", args={"takes_s": draw.pick(7, 9)}, overlap_policy=policy)
    yield Step(START_S, "PUT", "/v1/teams/keys", {"max_concurrent": 1})
    yield _job("blocker", team="keys", run_at=_at(7), args={"takes_s": 10})
    yield _job("debounced", team="keys", args={"takes_s": 2})
    yield _job("rival", team="keys", run_at=_at(9), args={"takes_s": 2})
    # The order is judged only for a run whose last edit clearly precedes its time.
    for at_s, delays_s in ((10, (0, 1)), (12, (2, 3))):
        for name in ("moved_allow", "moved_skip", "debounced"):
            yield Step(at_s, "PATCH", f"/v1/jobs/{{{name}}}", {"run_at": _at(at_s + draw.pick(*delays_s))})


def _overlaps(draw: Draw) -> Iterator[Step]:
    for policy in get_args(OverlapPolicy):
        yield _job(policy, **_every(2, 8, 12), overlap_policy=policy, args={"takes_s": draw.pick(4.5, 5.5)})
    yield _job("limited", **_every(1, 8, 20), overlap_policy="skip", max_runs=draw.pick(2, 3), args={"takes_s": 2.5})
    yield _job("refilled", **_every(2, 0, 8), overlap_policy=draw.pick("skip", "queue_one"), args={"takes_s": 0.9})
    yield Step(10, "POST", "/v1/jobs/{refilled}:backfill", {"from": _at(0), "to": _at(5)})


def _failures(draw: Draw) -> Iterator[Step]:
    timed = FAILING | {"max_retries": 3, "team": "timed"}  # In the default team, many calls excuse a late retry.
    yield _job("capped", **timed, backoff_multiplier=draw.pick(3, 4), backoff_max_s=draw.pick(1, 2))
    yield _job("growing", **timed, backoff_multiplier=3)
    yield _job("deadline", **FAILING, max_retries=14, backoff_multiplier=1, run_timeout_s=draw.pick(3, 4))
    yield _job("redriven", **FAILING, max_retries=draw.pick(1, 2))
    yield Step(15, "POST", "/v1/runs/{redriven.dead}:redrive")
    yield _job("pausing", **FAILING, **_every(2, 8, 30), pause_on_failure=draw.pick(2, 3))
    yield Step(19, "POST", "/v1/jobs/{pausing}:resume")
    notify = {"url": "http://receiver.test/", "on": ["dead", "failed"], "threshold": draw.pick(2, 3)}
    yield _job("notifying", **FAILING, **_every(4, 8, 20), max_retries=2, notify=notify)
    yield _job("uneven", all_nodes=True, args={"outcome": "uneven"}, run_at=_at(22))  # Every worker has joined.
    beating = {"target": HTTP | {"heartbeat_s": 5}, "args": {"outcome": "accepted"}}
    yield _job("beating", **beating, run_at=_at(20), timeout_s=draw.pick(8, 9))
    for at_s in (22, 24, 27):  # Before that, the impostor holds up the client for five seconds.
        yield Step(at_s, "POST", "/v1/runs/{beating.running}:heartbeat", {"fence_token": 1})


def _refusals(draw: Draw) -> Iterator[Step]:
    """Refuse runs that have too few retries to outlast it, while another job of their group and host must go on."""
    backoff = {"backoff_base_s": 0.5, "backoff_jitter": 0, "team": "refused"}
    for outcome in REFUSALS:
        retries = {"max_retries": draw.pick(0, 1), "outage_retries": draw.pick(1, 2)}
        yield _job(outcome, **backoff, **retries, args={"outcome": outcome})
    crashing = backoff | {"args": {"outcome": "crashed"}}
    yield _job("impatient", **crashing)
    yield _job("patient", **crashing, max_retries=1)
    yield _job("outdated", **crashing, **_every(2, 8, 12), outage_retries=9, misfire_grace_s=1)
    yield _job("once", **backoff, args={"outcome": "limited"}, delivery="at_most_once")
    yield _job("locked", **backoff, args={"outcome": "stalled"}, outage_retries=1, **LOCK, timeout_s=draw.pick(13, 14))
    yield Step(START_S, "PUT", "/v1/groups/customers", {"team": "refused", "max_concurrent": 1})
    yield _job("customer_a", **backoff, group="customers", args={"outcome": "limited"})
    yield _job("customer_b", **backoff, **_every(2, 10, 16), group="customers", start_deadline_s=1)


def _requests(draw: Draw) -> Iterator[Step]:
    for at_s in (START_S, draw.pick(11, 13)):
        yield Step(at_s, "PUT", "/v1/secrets/key", {"value": f"{CONFIDENTIAL}-{at_s}"})
    private = HTTP | {"headers": {"X-Key": SECRET}}
    yield _job("rotated", **_every(1, 8, 17), target=private, run_on={"host": "n2"})
    for number, origin in enumerate(("target.test", "target.test:8080", "other.test")):
        url = f"http://target.test/moved/{draw.pick(302, 307)}/{origin}"
        yield _job(f"moved{number}", target=private | {"url": url, "follow_redirects": True})
    for name, text in (("found", " 1 "), ("missing", "absent")):  # A response has the attempt's number.
        yield _job(f"text_{name}", target=HTTP | {"success_text": text})
    for outcome in ("succeeded", "failed"):
        yield _job(
            f"after_{outcome}", **_every(4, 8, 16), target=HTTP | {"body": INCREMENTAL}, args={"outcome": outcome}
        )
    lines = [_job("keyed", idempotency_key="line").body, _job("unkeyed").body]
    yield Step(START_S + 1, "POST", "/v1/jobs:batch", lines)
    yield Step(END_S, "POST", "/v1/jobs:preview", _job("previewed", schedule="0 2 * * *").body)
    yield Step(END_S, "GET", "/v1/times:parse?text=2030-01-31")


def _workers(draw: Draw) -> Iterator[Step]:
    """Start workers of two teams with the same name, and let a third team's worker report their runs."""
    scopes: list[tuple[str, Json]] = [("w1", {"team": "default"}), ("w1", {"team": "other"})]
    for name, scope in (*scopes, ("w2", {"tags": {"pool": "gpu"}})):
        yield Step(START_S, "POST", "/v1/tokens", {"name": name, "role": "worker"} | scope)
        yield Step(START_S, "WORKER", name)
    for host in ("w2", "n1"):
        yield _job(f"gpu_{host}", run_on={"host": host, "pool": "gpu"})
    yield _job("slow", run_on={"host": "w1"}, args={"takes_s": 7})
    yield _job("detached", run_on={"host": "w1"}, team="other", args={"outcome": "accepted"}, timeout_s=8)
    yield Step(9, "POST", "/v1/tokens", {"name": "w1", "role": "worker", "team": "hostile"})
    yield Step(draw.pick(10.5, 12.5), "IMPOSTOR", "w1")


def _stalls(draw: Draw) -> Iterator[Step]:
    yield _job("stalling", **_every(2, 8, 30), overlap_policy=draw.pick("allow", "queue_all"), args={"takes_s": 0.9})
    yield Step(draw.pick(8.5, 9.5), "STALL", "stalling")
    yield Step(26, "POST", "/v1/jobs/{stalling}:release")


def _concurrency_groups(draw: Draw) -> Iterator[Step]:
    for name, limits in (("lock", {"max_concurrent": 1}), ("paced", {"max_per_s": draw.pick(0.5, 1)})):
        yield Step(START_S, "PUT", f"/v1/groups/{name}", limits)
        yield _job(f"{name}_slow", **_every(1, 8, 15), group=name, args={"takes_s": 1.5})
        yield _job(f"{name}_failing", **FAILING, group=name, max_retries=2)
        yield Step(9, "POST", f"/v1/groups/{name}:pause")
        yield Step(10, "PUT", f"/v1/groups/{name}", limits)
        yield Step(18, "POST", f"/v1/groups/{name}:resume")
    yield Step(START_S, "PUT", "/v1/groups/pool", {"max_concurrent": 4})
    yield _job("pooled", **_every(1, 8, 12), group="pool", args={"takes_s": 4.5})
    # The group offers all of these runs while no node can take them, so only the check of each claim limits them.
    yield Step(START_S, "PUT", "/v1/groups/stranded", {"max_concurrent": 1})
    yield _job("stranded", **_every(1, 8, 10), group="stranded", run_on={"host": "w3"}, args={"takes_s": 1.5})
    yield Step(14, "POST", "/v1/tokens", {"name": "w3", "role": "worker"})
    yield Step(14, "WORKER", "w3")
    yield Step(START_S, "PUT", "/v1/groups/shared", {})
    yield Step(END_S + 1, "DELETE", "/v1/groups/shared")


def _timed_pauses(draw: Draw) -> Iterator[Step]:
    """End a pause exactly at a tick that has no grace, so that any resume is late."""
    yield Step(7, "POST", "/v1/jobs", _job("snoozed", **_every(2, 8, 22), misfire_grace_s=0).body)
    yield Step(9, "POST", "/v1/jobs/{snoozed}:pause", {"until": _at(draw.pick(18, 20))})


def _placement(draw: Draw) -> Iterator[Step]:
    """Give jobs tags and a target type that only some nodes have. Every worker has joined by second 22."""
    command = {"target": {"type": "command", "argv": ["/bin/true"]}}
    yield Step(0, "DISABLE", "n3", "command")
    yield _job("unsupported", **command, run_on={"host": "n3"})
    everywhere = {"all_nodes": True, "run_at": _at(22)}
    yield _job("all_with_type", **everywhere, **command)
    yield _job("all_with_tag", **everywhere, run_on={"host": draw.pick("n1", "n2")})
    yield _job("all_unmatched", **everywhere, run_on={"host": "missing"})
    yield _job("all_retried", **everywhere, args={"outcome": "uneven"}, max_retries=1, backoff_base_s=0.5)


def _backoffs(draw: Draw) -> Iterator[Step]:
    """Let a redrive, a timeout, jitter and a shorter Retry-After each decide a backoff."""
    calm = FAILING | {"max_retries": 2, "team": "calm"}
    yield _job("restarted", **calm, backoff_multiplier=3)
    yield Step(15, "POST", "/v1/runs/{restarted.dead}:redrive")
    yield _job("timing_out", **calm | {"args": {"takes_s": 3}, "backoff_base_s": draw.pick(2, 3)}, timeout_s=1)
    spread = {"max_retries": 4, "backoff_base_s": 20, "backoff_multiplier": 1, "backoff_jitter": draw.pick(0.05, 0.1)}
    yield _job("spread", **calm | spread)
    slow = {"backoff_base_s": RETRY_AFTER_S + draw.pick(1, 2), "backoff_multiplier": 1}
    yield _job("slower_than_asked", **slow, team="asked", args={"outcome": "limited"})


def _retention(draw: Draw) -> Iterator[Step]:
    """Let runs expire by each setting of a job and of its team. The scans are at seconds 60 and 120."""
    ticks = _every(1, 8, 14)
    yield _job("counted", **ticks, keep_runs=draw.pick(2, 3))
    yield _job("counted_parents", **ticks, keep_runs=draw.pick(3, 4), all_nodes=True, run_on={"host": "n1"})
    yield _job("young", **ticks, keep_days=_days(draw.pick(150, 180)))
    yield _job("ended_late", **_every(2, 8, 10), keep_days=_days(90), args={"takes_s": 40}, team="lasting")
    yield Step(START_S, "PUT", "/v1/teams/counting", {"keep_runs": 2})
    yield _job("counted_by_team", **ticks, team="counting")
    yield _job("counted_despite_team", **ticks, team="counting", keep_runs=draw.pick(4, 5))
    yield Step(START_S, "PUT", "/v1/teams/aging", {"keep_days": _days(10)})
    yield _job("aged_by_team", **ticks, team="aging")
    yield _job("young_despite_team", **ticks, team="aging", keep_days=_days(200))
    yield Step(SCANNED_S, "GET", "/v1/jobs/{counted}/runs")


def _days(seconds: float) -> float:
    return seconds / 86_400


GROUPS: tuple[Callable[[Draw], Iterator[Step]], ...] = (
    _schedules,
    _misfires,
    _overlaps,
    _failures,
    _refusals,
    _requests,
    _workers,
    _stalls,
    _concurrency_groups,
    _timed_pauses,
    _waits,
    _resumes,
    _moves,
    _placement,
    _backoffs,
    _retention,
)
