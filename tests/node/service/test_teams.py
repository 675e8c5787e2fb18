"""Team settings and usage in the service."""

import pytest

from node.interface.errors import Conflict, NotFound, PreconditionFailed
from node.policy.resources import TeamRequest
from node.service import teams
from tests.support.node.fixtures import LiveNode
from tests.support.node.jobs import job_request


async def test_team_reports_its_jobs_and_claims(live: LiveNode) -> None:
    await live.wait_for_session()
    created = await live.service.jobs.create(job_request(team="red"))
    view, _ = await live.service.teams.get("red")
    assert (view.jobs, view.held, view.team.version) == (1, 0, 0)
    await live.service.jobs.delete(created.job_id)
    with pytest.raises(NotFound):
        await live.service.teams.get("red")


async def test_team_settings_support_expected_version(idle: LiveNode) -> None:
    assert (await idle.service.teams.put("red", TeamRequest(weight=2), expected_version=0)).team.version == 1
    with pytest.raises(PreconditionFailed):
        await idle.service.teams.put("red", TeamRequest(), expected_version=0)
    with pytest.raises(PreconditionFailed):
        await idle.service.teams.delete("red", expected_version=2)
    await idle.service.teams.delete("red", expected_version=1)
    with pytest.raises(NotFound):
        await idle.service.teams.delete("red")


async def test_team_limit_is_reported(idle: LiveNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("statemachine.access.teams.TEAMS_MAX", 1)
    monkeypatch.setattr(teams, "TEAMS_MAX", 1)
    await idle.service.teams.put("red", TeamRequest())
    with pytest.raises(Conflict, match="1 teams with settings"):
        await idle.service.teams.put("blue", TeamRequest())
