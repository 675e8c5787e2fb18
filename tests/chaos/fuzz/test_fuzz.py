"""The fuzzer passes on the product, fails on planted bugs, and replays every scenario that once failed."""

import sys
from collections.abc import Set
from functools import partial
from itertools import count
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from chaos.fuzz.checks.reads import check_settings
from chaos.fuzz.generate import generate
from chaos.fuzz.model import Model, Span
from chaos.fuzz.runner import check_scenario, run_scenario
from chaos.fuzz.scenario import EPOCH_MS, parse_scenario
from executor.noop import NoopExecutor
from horae.cli.tools.chaos_fuzz import fuzz
from node.cron.schedule import Schedule
from node.policy.skipped_ranges import without_recorded
from statemachine.model.records import FanOut, Run
from statemachine.model.transitions import Transition
from statemachine.protocol.commands import FireSkip
from statemachine.runs.lifecycle import change
from statemachine.runs.overlap_policy import Verdict
from statemachine.store.apply_context import ApplyContext
from tests.support.paths import ROOT

pytestmark = pytest.mark.slow

SCENARIOS = ROOT / "tests" / "chaos" / "scenarios"
PAUSED_UPDATE = parse_scenario((SCENARIOS / "schedule_changed_while_paused.txt").read_text())


def test_a_printed_scenario_parses_to_the_same_steps() -> None:
    for seed in range(12):
        assert parse_scenario("\n".join(map(str, generate(seed)))) == generate(seed)


@pytest.mark.parametrize("name", ["one_off_moved_inside_a_skipped_range", "schedule_changed_while_paused"])
def test_a_range_that_counts_too_few_ticks_of_earlier_schedules_is_found(name: str) -> None:
    model = Model()
    assert run_scenario(parse_scenario((SCENARIOS / f"{name}.txt").read_text()), model) == []
    assert model.history is not None
    runs: Any = model.history.states[0].runs
    longest = max((run for run in runs.values() if run.until_ms), key=lambda run: run.count)
    runs[longest.run_id] = replace(longest, count=longest.count - 1)
    assert "every_record_has_its_ticks" in {finding.check for finding in check_scenario(model)}


def test_a_new_secret_value_without_an_audit_entry_is_found() -> None:
    model = Model()
    assert run_scenario(parse_scenario((SCENARIOS / "secret_saved_again.txt").read_text()), model) == []
    unaudited = [one.detail for one in check_settings(model, lambda _: []) if one.check == "audit"]
    assert "PUT /v1/secrets/key by other is not in the audit log" in unaudited
    assert not any("by same" in detail for detail in unaudited)


def subtract_every_record(ticks: Schedule, skip: FireSkip, recorded_ms: Set[int]) -> FireSkip:
    """Count records of another schedule as ticks of the range (the planted bug)."""
    inside = sum(skip.from_ms <= at_ms <= skip.until_ms for at_ms in recorded_ms)
    return replace(without_recorded(ticks, skip, recorded_ms), recorded=min(inside, skip.count))


def end_as_succeeded(ctx: ApplyContext, parent: Run, _counts: FanOut) -> None:
    """End a parent regardless of its node runs (the planted bug)."""
    change(ctx, parent, Transition.SUCCEED, finished_ms=ctx.now_ms)


@pytest.mark.parametrize(
    ("name", "bug", "check"),
    [
        ("statemachine.jobs.skips.create", lambda *_: None, "tables"),
        ("statemachine.jobs.pause.record_skip", lambda *_: 1 / 0, "error-log"),
        ("statemachine.runs.ticks.withdrawals._is_provisional", lambda *_: False, "dropped_runs_have_a_cause"),
        ("statemachine.runs.overlap.admission.decide", lambda *_: Verdict.SKIP, "dropped_runs_have_a_cause"),
        ("chaos.fuzz.target._NoopTarget.run", NoopExecutor.run, "unjustified-succeeded"),
    ],
)
def test_planted_bug_is_found(monkeypatch: pytest.MonkeyPatch, name: str, bug: Any, check: str) -> None:
    monkeypatch.setattr(name, bug)
    steps = PAUSED_UPDATE + parse_scenario('16 PATCH /v1/jobs/{a} {"overlap_policy": "allow"}')
    steps += parse_scenario("19 POST /v1/jobs/{a}:pause\n20 POST /v1/jobs/{a}:resume")
    assert check in {finding.check for finding in run_scenario(steps)}


@pytest.mark.parametrize(
    ("name", "bug", "check"),
    [
        ("statemachine.dispatch.fan_out._nodes", lambda *_: iter(["n1", "n3"]), "node-runs"),
        ("statemachine.dispatch.fan_out._end", end_as_succeeded, "parent-result"),
        ("statemachine.runs.overlap.admission.decide", lambda *_: Verdict.START, "runs_stay_within_the_limit"),
        ("statemachine.model.records.Run.has_executed", False, "max_runs_is_not_exceeded"),
    ],
)
def test_planted_all_nodes_bug_is_found(monkeypatch: pytest.MonkeyPatch, name: str, bug: Any, check: str) -> None:
    monkeypatch.setattr(name, bug)
    steps = parse_scenario(
        '4 POST /v1/jobs {"name": "a", "target": {"type": "command", "argv": ["/bin/true"]}, "schedule": "@every 1s", '
        '"all_nodes": true, "max_runs": 2, "max_concurrent": 1, "max_retries": 0, '
        '"args": {"takes_s": 1.5, "outcome": "failed"}}'
    )
    assert check in {finding.check for finding in run_scenario(steps)}


@pytest.mark.parametrize(
    "name", ["statemachine.runs.overlap.admission.stop_for", "node.runner.attempts.Attempts._stop_now"]
)
def test_a_call_that_is_not_replaced_is_found(monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    """Its run is never stopped, or the call outlasts its grace."""
    monkeypatch.setattr(name, lambda *_: None)
    steps = parse_scenario(
        '4 POST /v1/jobs {"name": "a", "target": {"type": "http", "url": "http://target.test/"}, "max_runs": 2, '
        '"schedule": "@every 1s", "overlap_policy": "replace", "args": {"takes_s": 7}, '
        f'"kill_grace_s": {10 if "overlap" in name else 1}}}'
    )
    assert "overlapped_calls_are_replaced" in {finding.check for finding in run_scenario(steps)}


def test_a_dry_run_that_misses_a_rejection_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.service.dry_run._Jobs.create_many", AsyncMock(return_value=[{}]))
    job = '{"name": "a", "target": {"type": "noop"}, "schedule": "@every 1s", "exclude_calendars": ["none"]}'
    assert [finding.check for finding in run_scenario(parse_scenario(f"4 POST /v1/jobs {job}"))] == ["dry-run"]


def test_a_redelivery_that_an_edit_drops_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("statemachine.runs.supersede.has_moved", lambda *_: True)
    create, update, _pause, kill = parse_scenario((SCENARIOS / "node_lost_while_paused.txt").read_text())
    findings = run_scenario([create, update, kill])
    assert any(check == "dropped_runs_have_a_cause" and "(5.000 s)" in detail for check, detail in findings)


def test_a_loss_is_excused_only_by_a_fault_before_it_is_recorded() -> None:
    model = Model()
    run_scenario(parse_scenario((SCENARIOS / "attempts_lost_in_a_long_outage.txt").read_text()), model)
    model.faults = [Span(EPOCH_MS + 32_000, fault.last_ms) for fault in model.faults]  # The outage ends at 30.
    assert "unjustified-dead" in {finding.check for finding in check_scenario(model)}


@pytest.mark.parametrize("error", [-1, 2])
def test_a_wrong_count_is_found_although_one_tick_races_with_an_edit(
    monkeypatch: pytest.MonkeyPatch, error: int
) -> None:
    def miscount(ticks: Schedule, skip: FireSkip, recorded_ms: Set[int]) -> FireSkip:
        return replace(without_recorded(ticks, skip, recorded_ms), count=skip.count + error)

    monkeypatch.setattr("node.policy.skipped_ranges.without_recorded", miscount)
    steps = parse_scenario((SCENARIOS / "schedule_changes_at_a_tick_in_a_pause.txt").read_text())
    assert "every_record_has_its_ticks" in {finding.check for finding in run_scenario(steps)}


def test_a_failure_is_shrunk_and_its_output_can_be_replayed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.policy.skipped_ranges.without_recorded", subtract_every_record)
    for module in ("chaos.fuzz.runner", "horae.cli.tools.chaos_fuzz"):
        monkeypatch.setattr(f"{module}.generate", lambda seed: PAUSED_UPDATE)
    found = CliRunner().invoke(fuzz, ["--seeds", "1"])
    assert found.exit_code == 1 and "every_tick_has_one_record" in found.stdout
    assert 0 < len(parse_scenario(found.stdout)) < len(PAUSED_UPDATE)
    replayed = CliRunner().invoke(fuzz, ["--replay", "-"], input=found.stdout)
    assert replayed.exit_code == 1 and replayed.stdout and found.stdout.endswith(replayed.stdout)
    monkeypatch.undo()
    assert CliRunner().invoke(fuzz, ["--replay", "-"], input=found.stdout).exit_code == 0


@pytest.mark.parametrize("line", ["nonsense", "1 KILL n9 3", "1 POST /v1/jobs {"])
def test_an_invalid_scenario_is_a_usage_error(line: str) -> None:
    result = CliRunner().invoke(fuzz, ["--replay", "-"], input=f"# comment\n{line}")
    assert result.exit_code == 2 and "line 2" in result.stderr


@pytest.mark.parametrize(
    ("options", "last_seed"), [([], 7), (["--seeds", "3"], 9), (["--seeds", "3", "--duration", "1ms"], 7)]
)
def test_a_count_of_seeds_replaces_the_default_duration(
    monkeypatch: pytest.MonkeyPatch, options: list[str], last_seed: int
) -> None:
    monkeypatch.setattr("horae.cli.tools.chaos_fuzz.DURATION_S", 0)
    monkeypatch.setattr("chaos.fuzz.runner.generate", lambda seed: PAUSED_UPDATE)
    result = CliRunner().invoke(fuzz, ["--seed", "7", "--jobs", "1", *options])
    assert result.stdout == f"passed: seeds 7 to {last_seed}\n"


def test_a_missing_extra_is_a_usage_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "awscrt", None)
    result = CliRunner().invoke(fuzz, ["--seeds", "1"])
    assert result.exit_code == 2 and "pip install '.[aws]'" in result.stderr


def test_progress_is_shown_between_scenarios(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("horae.cli.tools.chaos_fuzz.PROGRESS_EVERY_S", 0)
    monkeypatch.setattr("chaos.fuzz.runner.run_seed", lambda seed: [])
    result = CliRunner().invoke(fuzz, ["--seed", "7", "--seeds", "3", "--jobs", "1"])
    assert [line.split()[:3] for line in result.stderr.splitlines()[1:]] == [["1", "of", "3"], ["2", "of", "3"]]


BURST_AND_EDIT = parse_scenario("""
4 PUT /v1/groups/g {"paused": true, "max_concurrent": 100}
4 POST /v1/jobs {"name": "a", "schedule": "@every 1s", "overlap_policy": "allow", "max_retries": 0, "group": "g", \
"target": {"type": "http", "url": "https://t.test/"}, "args": {"takes_s": 1}}
14.3 POST /v1/groups/g:resume
14.35 PATCH /v1/jobs/{a} {"priority": 3}
""")


def test_an_attempt_that_is_withdrawn_before_it_has_a_connection_is_no_call(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("executor.http.connector.CONNECT_COST_S", 0.1)
    model = Model()
    assert run_scenario(BURST_AND_EDIT, model) == []
    assert all(call.requests for call in model.calls)
    assert any(call.assignment.fence_token > 1 for call in model.calls)


def test_the_speed_of_the_machine_does_not_change_a_scenario(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("executor.http.connector.CONNECT_COST_S", 0.1)
    fast, slow = Model(), Model()
    for model, cpu_step_s in ((fast, 0), (slow, 1000)):
        clock = SimpleNamespace(thread_time=partial(next, count(0, cpu_step_s)))
        monkeypatch.setattr("executor.http.connector.time", clock)
        assert run_scenario(BURST_AND_EDIT, model) == []
    (fast_job,), (slow_job,) = fast.jobs.values(), slow.jobs.values()
    assert fast_job.runs == slow_job.runs


MANUAL_RUN_BEFORE_A_TICK = parse_scenario("""
4 PUT /v1/teams/default {"max_concurrent": 1}
4.1 POST /v1/jobs {"name": "a", "schedule": "@every 20s", "target": {"type": "http", "url": "https://t.test/"}}
25.6 POST /v1/jobs/{a}:run {}
31 GET /v1/jobs/{a}
""")


def test_early_claims_that_fill_an_unchanged_quota_are_found(monkeypatch: pytest.MonkeyPatch) -> None:
    assert run_scenario(MANUAL_RUN_BEFORE_A_TICK) == []
    monkeypatch.setattr(
        "statemachine.dispatch.dispatcher._Team.is_full",
        lambda team, ahead: team.quota is not None and team.use.held >= team.quota,
    )
    assert [finding.check for finding in run_scenario(MANUAL_RUN_BEFORE_A_TICK)] == ["late-start"]
