"""The fuzzer finds each way of breaking the rules on overdue runs and on resumes."""

from typing import Any

import pytest
from msgspec.structs import replace

from chaos.fuzz.runner import run_scenario
from chaos.fuzz.scenario import parse_scenario
from node.policy.resume_point import ResumePoint
from node.policy.skipped_ranges import skipped_range
from node.policy.timeline import timeline_of
from statemachine.model.records import Job, SkipReason

pytestmark = pytest.mark.slow

HTTP = '"target": {"type": "http", "url": "http://t.test/"}'
NO_NODE = f"""
4 POST /v1/jobs {{"name": "a", {HTTP}, "schedule": "@every 2s", "misfire_grace_s": 3, "run_on": {{"host": "none"}}}}
15 GET /v1/jobs/{{a}}
"""
KEPT = NO_NODE.replace('"run_on"', '"overlap_policy": "queue_all", "run_on"')
REFUSED = NO_NODE.replace('"run_on": {"host": "none"}', '"backoff_base_s": 8, "args": {"outcome": "limited"}')
QUOTA = f"""
4 PUT /v1/teams/default {{"max_concurrent": 1}}
4 POST /v1/jobs {{"name": "first", {HTTP}, "run_in": "2s", "args": {{"takes_s": 11}}}}
6 POST /v1/jobs {{"name": "a", {HTTP}, "schedule": "@every 5s", "misfire_grace_s": 1, "args": {{"takes_s": 2}}}}
6 POST /v1/jobs {{"name": "b", {HTTP}, "run_in": "6s", "args": {{"takes_s": 2}}}}
24 GET /v1/jobs/{{a}}
"""
HELD = f"""
4 POST /v1/jobs {{"name": "a", {HTTP}, "schedule": "@every 2s", "run_on": {{"host": "none"}}}}
11 POST /v1/jobs/{{a}}:pause
13 POST /v1/jobs/{{a}}:resume
"""
ONE_OFF = f"""
4 POST /v1/jobs {{"name": "a", {HTTP}, "run_in": "8s", "misfire_grace_s": 1}}
5 POST /v1/jobs/{{a}}:pause
18 POST /v1/jobs/{{a}}:resume
"""


def skip_the_single_time(_view: Any, job: Job, _since: str, now_ms: int) -> ResumePoint:
    """Resume a one-off job like a schedule (the planted bug)."""
    return ResumePoint(None, skipped_range(timeline_of(job).ticks, job.first_due_ms, now_ms, SkipReason.PAUSED, set()))


BUGS = {
    "no run gives way": (NO_NODE, "runs.ticks.overdue._successors", lambda *_: [], "displaced_runs_do_not_start"),
    "a refused run is called again": (
        REFUSED,
        "runs.ticks.overdue._successors",
        lambda *_: [],
        "displaced_runs_do_not_start",
    ),
    "the grace is ignored": (NO_NODE, "runs.ticks.overdue._overdue_ms", lambda *_: 0, "dropped_runs_have_a_cause"),
    "no newer tick is needed": (
        NO_NODE.replace("@every 2s", "@every 10s"),
        "runs.ticks.overdue._successors",
        lambda _ctx, _job, run: [replace(run, lane=b"other")],
        "dropped_runs_have_a_cause",
    ),
    "queue_all drops runs": (
        KEPT,
        "runs.ticks.overdue._keeps_overdue_runs",
        lambda *_: False,
        "dropped_runs_have_a_cause",
    ),
    "the place is lost": (QUOTA, "runs.ticks.overdue._pass_on_place", lambda *_: None, "dispatch-order"),
    "a held run is dropped": (
        HELD,
        "runs.ticks.withdrawals._is_settled",
        lambda *_: False,
        "dropped_runs_have_a_cause",
    ),
}


@pytest.mark.parametrize(("scenario", "name", "bug", "check"), BUGS.values(), ids=BUGS)
def test_planted_bug_is_found(monkeypatch: pytest.MonkeyPatch, scenario: str, name: str, bug: Any, check: str) -> None:
    assert run_scenario(parse_scenario(scenario)) == []
    monkeypatch.setattr(f"statemachine.{name}", bug)
    assert check in {finding.check for finding in run_scenario(parse_scenario(scenario))}


def test_a_resume_that_skips_a_single_time_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    assert run_scenario(parse_scenario(ONE_OFF)) == []
    monkeypatch.setattr("node.service.state_changes.resume_point", skip_the_single_time)
    assert "dropped_runs_have_a_cause" in {finding.check for finding in run_scenario(parse_scenario(ONE_OFF))}
