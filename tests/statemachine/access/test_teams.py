"""Team settings. See also testdata/teams.txt."""

from typing import Any

import pytest

from statemachine.access import teams
from statemachine.model import limits
from statemachine.model.records import Team
from statemachine.protocol.commands import DeleteJob, DeleteTeam, PutTeam
from tests.support.statemachine.driver import NOW_MS, Driver


def put_team(driver: Driver, name: str = "red", *, expected_version: int | None = None, **fields: Any) -> Any:
    team = Team(team=name, **fields)
    return driver.apply(PutTeam(now_ms=NOW_MS, team=team, expected_version=expected_version)).reply


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("team", ""),
        ("team", "a\0b"),
        ("team", "x" * (limits.TEAM_LENGTH_MAX + 1)),
        ("max_concurrent", -1),
        ("max_concurrent", limits.INT_MAX + 1),
        ("weight", 0),
        ("weight", limits.WEIGHT_MAX + 1),
        ("max_jobs", -1),
    ],
)
def test_a_limit_error_names_the_field(driver: Driver, field: str, value: Any) -> None:
    reply = put_team(driver, **({"name": "red"} | {("name" if field == "team" else field): value}))
    assert (reply.code, reply.detail.split()[0]) == ("malformed", f"team.{field}")


def test_the_machine_sets_version_and_timestamp(driver: Driver) -> None:
    put_team(driver, version=7, updated_ms=3)
    assert put_team(driver, weight=5).version == 2
    with driver.read_view() as view:
        assert view.team("red") == Team(team="red", weight=5, version=2, updated_ms=NOW_MS)


def test_teams_with_settings_are_limited(driver: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(teams, "TEAMS_MAX", 2)
    codes = [put_team(driver, name).code for name in ("a", "b", "c", "a")]
    assert codes == ["ok", "ok", "teams_limit", "ok"]
    driver.apply(DeleteTeam(now_ms=NOW_MS, team="a"))
    assert put_team(driver, "c").code == "ok"


def test_teams_with_settings_or_jobs_are_listed_once(driver: Driver) -> None:
    for name in ("b", "d"):
        put_team(driver, name)
    for job_id, team in (("A", "a"), ("B", "b"), ("C", "c")):
        driver.put(job_id, team=team)
    with driver.read_view() as view:
        assert list(view.team_names()) == ["a", "b", "c", "d"]
        assert list(view.team_names(after="b")) == ["c", "d"]
        assert (view.team("a"), view.team(""), view.team("x" * 600)) == (None, None, None)
        assert (view.team_use("a").jobs, view.team_use("").jobs, view.team_use("x" * 600).jobs) == (1, 0, 0)


def test_a_team_without_jobs_has_no_usage_row(driver: Driver) -> None:
    driver.put("A", team="red")
    assert driver.table("team_use")
    driver.apply(DeleteJob(now_ms=NOW_MS, job_id="A"))
    assert not driver.table("team_use")
