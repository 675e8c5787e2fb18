"""Jobs move to another cluster or team with their times, their unfinished work and what they depend on."""

import json
from collections.abc import Iterator
from typing import Any

import pytest
import yaml

from horae.cli.apply.handover import Handover
from node.base.clock import rfc3339
from tests.support.horae.cli import Horae, create, shown_job
from tests.support.httpapi.backend import NOW_MS, TICK_MS
from tests.support.httpapi.threaded import Server, serve_in_thread

pytestmark = pytest.mark.slow

DUE_MS = NOW_MS + TICK_MS
LATER_MS = NOW_MS + 3_600_000
INVOICE = {"name": "invoice", "run_at": rfc3339(DUE_MS), "target": {"type": "http", "url": "http://a.example/"}}
TASK = {"target": {"type": "task", "application": "shop", "task": "send"}, "after_completion": "delete"}
SPREAD = [
    {"schedule": "H H H * *", "tz": "UTC"},
    {"schedule": ["0 0 1 1 *", "H(0-29)/10 H * * *"], "tz": "Asia/Tokyo"},
    {"schedule": "0 2 * * *", "tz": "UTC", "jitter_s": 7200},
    {"run_at": "2040-01-01T00:00:00Z", "jitter_s": 7200},
]


@pytest.fixture
def new() -> Iterator[Server]:
    """A second cluster, an hour later."""
    with serve_in_thread() as server:
        server.backend.set_time(LATER_MS)
        yield server


def apply(horae: Horae, *manifests: Any) -> None:
    horae("job", "apply", "-f", "-", input=json.dumps(manifests))


def move(horae: Horae, new: Server) -> str:
    """Follow "Move jobs to another cluster", and return the export's warnings."""
    horae("cluster", "pause")
    exported = horae("job", "export", "--all")
    for _ in range(2):
        horae("job", "apply", "-f", "-", "--server", new.address, input=exported.stdout)
    return exported.stderr


def first_ticks(server: Server) -> list[int | None]:
    return [job.first_due_ms for job in server.backend.jobs()]


def fire(server: Server, *, is_last: bool = True) -> str:
    return server.backend.fire(server.backend.jobs()[0].job_id, is_last=is_last)


def fail(server: Server, run_id: str) -> None:
    server.backend.finish(run_id, outcome="failed", status=503, retry_at_ms=LATER_MS)


@pytest.mark.parametrize(
    ("fields", "stage"),
    [({}, "retrying"), ({"max_runs": 1}, "retrying"), (TASK, "fired"), ({}, "unfired"), ({"jitter_s": 60}, "unfired")],
)
def test_a_one_off_that_is_not_done_runs_on_the_new_cluster(horae, server, new, fields, stage):
    apply(horae, INVOICE | fields)
    if stage != "unfired":
        run_id = fire(server)
    if stage == "retrying":
        fail(server, run_id)
    assert move(horae, new) == ""
    assert first_ticks(new) == [DUE_MS]


@pytest.mark.parametrize(
    ("fields", "act", "warning"),
    [
        ({}, lambda server, run_id: server.backend.finish(run_id), None),
        ({}, lambda server, run_id: server.backend.start(run_id), "1 unfinished scheduled run"),
        ({}, lambda server, run_id: server.backend.exhaust(run_id), "1 dead run"),
        ({"misfire_policy": "skip"}, fail, "1 unfinished scheduled run"),
    ],
    ids=["succeeded", "running", "dead", "too late to run"],
)
def test_any_other_fired_one_off_is_not_repeated_and_is_named_unless_it_is_done(
    horae, server, new, fields, act, warning
):
    apply(horae, INVOICE | fields)
    act(server, fire(server))
    warnings = move(horae, new)
    assert f"default/invoice: {warning}" in warnings if warning else warnings == ""
    assert first_ticks(new) == [None]


def test_a_one_off_whose_time_passed_in_its_pause_is_named(horae, new):
    apply(horae, INVOICE | {"state": "paused"})
    assert f"default/invoice: its run at {rfc3339(DUE_MS)}" in move(horae, new)
    assert first_ticks(new) == [None]


def test_a_recurring_job_continues_at_its_next_tick_and_its_unfinished_runs_are_named(horae, server, new):
    create(horae)
    fail(server, fire(server, is_last=False))
    horae("job", "run", "beat")
    warnings = move(horae, new)
    assert f"default/beat: 1 unfinished scheduled run, due {rfc3339(DUE_MS)}" in warnings
    assert "default/beat: 1 unfinished manual run" in warnings
    assert first_ticks(new) == [DUE_MS + TICK_MS]


def test_a_tick_that_was_fired_ahead_of_the_pause_moves_and_counts_once(horae):
    create(horae, "--max-runs", "1")
    job = shown_job(horae, "beat") | {"runs_used": 1, "finished": True, "next_tick_at": None}
    run = {"kind": "scheduled", "state": "claimed", "due_at": rfc3339(DUE_MS), "release_at": rfc3339(DUE_MS)}
    handover = Handover(job=job, runs=[run | {"attempts": []}], is_final=True, paused_at=rfc3339(NOW_MS))
    assert (handover.progress(), list(handover.left_behind())) == ({"first_tick_at": rfc3339(DUE_MS)}, [])


def test_settings_groups_and_calendars_move_with_all(horae, new):
    resources = [
        {"kind": "Team", "name": "billing", "weight": 3, "max_jobs": 0, "target_types": []},
        {"kind": "Team", "name": "shop", "weight": 1, "notify": {"url": "https://a.example/${secret:hook}"}},
        {"kind": "Calendar", "name": "freeze", "days": ["2040-12-24/2040-12-26"], "tz": "Asia/Tokyo"},
        {"kind": "Calendar", "name": "unused", "days": []},
        {"kind": "Group", "name": "ledger", "team": "shop", "max_concurrent": 1, "paused": True},
    ]
    job = INVOICE | {"team": "shop", "group": "ledger", "exclude_calendars": ["freeze"]}
    apply(horae, *resources, job)
    move(horae, new)
    compared = horae("job", "apply", "-f", "-", "--diff", "--server", new.address, input=json.dumps(resources))
    assert json.loads(compared.stdout)["summary"]["unchanged"] == len(resources)

    def exported(*flags):
        return [one["name"] for one in yaml.safe_load_all(horae("job", "export", *flags).stdout)]

    assert exported("--all", "--team", "shop") == ["shop", "freeze", "ledger", "invoice"]
    assert exported("--team", "shop") == ["invoice"]


def test_a_teams_masked_destination_is_named(horae):
    apply(horae, {"kind": "Team", "name": "shop", "notify": {"url": "https://a.example/hook?token=0123456789abcdef"}})
    assert "team shop: notify.url" in horae("job", "export", "--all").stderr


def spread_jobs(**fields: Any) -> list[dict[str, Any]]:
    return [{"name": f"job-{n}", "target": {"type": "noop"}} | one | fields for n, one in enumerate(SPREAD)]


def times(horae: Horae, *flags: str) -> list[Any]:
    previews = [
        json.loads(horae("job", "ticks", job["name"], "--from", "2030-01-01T00:00:00Z", *flags).stdout)
        for job in spread_jobs()
    ]
    return [(preview["ticks"], preview["jitter_s"]) for preview in previews]


def test_hashed_times_survive_a_move_to_another_cluster_and_later_applies(horae, new):
    apply(horae, *spread_jobs())
    move(horae, new)
    horae("job", "apply", "-f", "-", "--server", new.address, input=json.dumps(spread_jobs(description="from git")))
    assert times(horae, "--server", new.address) == times(horae)


def test_hashed_times_survive_two_moves_to_another_team(horae, tmp_path):
    seen = []
    for team in ("red", "blue", "green"):
        (tmp_path / "jobs.yaml").write_text(json.dumps(spread_jobs(team=team)))
        horae("job", "apply", "-f", str(tmp_path), "--prune", "--yes")
        seen.append(times(horae, "--team", team))
    assert seen[0] == seen[1] == seen[2]


@pytest.mark.parametrize(("flags", "expected"), [(("--prune", "--yes"), DUE_MS), ((), None)])
def test_a_retry_moves_to_another_team_only_if_the_old_job_is_pruned(horae, server, tmp_path, flags, expected):
    file = tmp_path / "jobs.yaml"
    file.write_text(json.dumps(INVOICE | {"team": "red"}))
    horae("job", "apply", "-f", str(file))
    fail(server, fire(server))
    server.backend.set_time(LATER_MS - 1)
    file.write_text(json.dumps(INVOICE | {"team": "blue"}))
    horae("job", "apply", "-f", str(file), *flags)
    assert [job.first_due_ms for job in server.backend.jobs() if job.team == "blue"] == [expected]
