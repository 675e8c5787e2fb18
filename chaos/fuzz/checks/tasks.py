"""Run an application's tasks through a worker that fails at random, on the cluster that a scenario has left."""

from collections.abc import Callable, Iterator
from random import Random
from typing import Any

from chaos.fuzz.model import Finding

PATH, TEAM = "/v1/applications/fuzzed", "applications"
KEYS = 4
POLLS_MAX = 60
Send = Callable[[str, str, Any], Any]
"""Sends a verb, a path and a body, and returns the body of a successful response."""


def check_tasks(send: Send, random: Random) -> Iterator[Finding]:
    """Check that each run gets exactly the attempts that its outcomes call for, within the task's limit."""
    limit = random.randint(1, 3)
    send("PUT", PATH, {"team": TEAM, "release": "1", "tasks": [{"name": "work", "max_concurrent": limit}]})
    scripts = [[*random.choices(("failed", "timed_out", "interrupted", "lost"), k=2), "succeeded"] for _ in range(KEYS)]
    send("POST", f"{PATH}/tasks/work:pause", {"team": TEAM})
    for key, script in enumerate(scripts):
        target = {"type": "task", "application": "fuzzed", "task": "work", "queue": "bulk"}
        job = {"run_in": 0, "target": target, "args": key}
        retries = {"max_retries": script.count("failed") + script.count("timed_out"), "backoff_base_s": 0}
        send("PUT", f"/v1/jobs/fuzzed.work.{key}?team={TEAM}", job | retries)
    poll = {"team": TEAM, "worker": "early", "tasks": ["work"], "sequence": 1, "wait_s": 1, "capacity": KEYS}
    if runs := send("POST", f"{PATH}:poll", poll)["runs"]:
        yield Finding("tasks", f"a paused task handed out {runs}")
    send("POST", f"{PATH}/tasks/work:resume", {"team": TEAM})
    yield from _work(send, random, scripts, limit)
    send("POST", f"{PATH}/tasks/work:purge", {"team": TEAM})  # It must leave the finished runs alone.
    for key, script in enumerate(scripts):
        run = send("GET", f"{PATH}/tasks/work/status?key={key}&team={TEAM}", None)["run"]
        if script or run.get("result") != key:
            yield Finding("tasks", f"key {key} has the run {run}, and never had the attempts {script}")
        send("DELETE", f"/v1/jobs/fuzzed.work.{key}?team={TEAM}", None)
    shown = [send("GET", f"{PATH}?team={TEAM}", None), *send("GET", f"/v1/applications?team={TEAM}", None)["items"]]
    if any(task[name] for one in shown for task in one["tasks"] for name in ("jobs", "waiting", "running", "dead")):
        yield Finding("tasks", f"an application without work is shown as {shown}")
    send("DELETE", f"{PATH}?team={TEAM}", None)


def _work(send: Send, random: Random, scripts: list[list[str]], limit: int) -> Iterator[Finding]:
    """Poll until every script is used up. Some polls are sent twice, as after a lost response."""
    held: list[dict[str, Any]] = []
    for sequence in range(1, POLLS_MAX):
        results = [held.pop(random.randrange(len(held)))] if held else []
        poll = {"team": TEAM, "worker": "w", "tasks": ["work"], "sequence": sequence, "wait_s": 2, "results": results}
        poll["capacity"] = random.randint(1, KEYS)
        responses = [send("POST", f"{PATH}:poll", poll) for _ in range(random.randint(1, 2))]
        runs = responses[-1]["runs"]
        is_repeatable = responses[0]["runs"] in ([], runs) and not responses[-1]["fenced"]
        if not is_repeatable or len(held) + len(runs) > limit or not all(scripts[run["args"]] for run in runs):
            yield Finding("tasks", f"with a limit of {limit} and {len(held)} runs held, {poll} returned {responses}")
            return
        for run in runs:
            end = {"outcome": scripts[run["args"]].pop(0), "result": run["args"]}
            held.append({"run_id": run["run_id"], "fence_token": run["fence_token"], **end})
        if not (held or any(scripts)):
            return
