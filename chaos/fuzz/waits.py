"""Generate a job whose ticks wait beyond their grace, which random jobs rarely do."""

from chaos.fuzz.definitions import JOB_FIELDS, START_S, Draw
from chaos.fuzz.scenario import Json, Step

STEPS = 8
FIELDS = ("overlap_policy", "max_concurrent", "misfire_policy", "misfire_window_s", "jitter_s", "all_nodes", "priority")
OFFSETS_S = (-0.005, 0, 0.001, 0.05, 0.5)


def wait_steps(draw: Draw, name: str, until_s: int) -> list[Step]:
    """Return the steps of a job that meets obstacles, and is meanwhile edited, paused, resumed and run by hand."""
    path, group = f"/v1/jobs/{{{name}}}", f"/v1/groups/{name}"
    job: Json = {"name": name, "target": {"type": "http", "url": f"http://{name}.test/"}, "tz": "UTC"}
    job |= {"schedule": f"@every {draw.pick(2, 3, 5)}s", "misfire_grace_s": draw.pick(0, 1, 4)}
    job |= {"max_retries": draw.pick(0, 1), "outage_retries": 2, "backoff_base_s": draw.pick(0.5, 3)}
    steps = [
        Step(START_S, "PUT", group, {"paused": True}),
        Step(START_S, "POST", "/v1/jobs", job | _settings(draw) | _obstacle(draw, name)),
    ]
    for _ in range(STEPS):
        at_s = round(draw.randint(START_S + 1, max(until_s, START_S + 1)) + draw.choice(OFFSETS_S), 3)
        resume = Step(
            round(at_s + draw.pick(0.1, 2, 7), 3), "POST", f"{path}:resume", {"from": draw.pick("now", "paused_at")}
        )
        steps += draw.pick(
            [Step(at_s, "PATCH", path, _obstacle(draw, name))],
            [Step(at_s, "PATCH", path, {"run_on": None, "group": None, "args": {}})],
            [Step(at_s, "PATCH", path, _settings(draw))],
            [Step(at_s, "POST", f"{group}:{draw.pick('pause', 'resume')}")],
            [Step(at_s, "POST", f"{path}:pause"), resume],
            [Step(at_s, "POST", f"{path}:run", {})] if draw.random() < 0.3 else [],
        )
    return steps


def _settings(draw: Draw) -> Json:
    return {field: JOB_FIELDS[field](draw) for field in draw.sample(FIELDS, draw.pick(1, 2))}


def _obstacle(draw: Draw, group: str) -> Json:
    args = draw.pick({"outcome": "limited"}, {"outcome": "crashed"}, {"takes_s": 7})
    obstacle: Json = draw.pick({"run_on": {"host": "missing"}}, {"group": group}, {"args": args})
    return obstacle
