"""With a team's token, commands default to that team."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from httpapi.middleware.authorization import Access
from tests.support.horae.cli import Horae
from tests.support.horae.kubernetes import cron_job
from tests.support.httpapi.backend import JOB
from tests.support.httpapi.threaded import Server, serve_in_thread


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Iterator[Server]:
    with serve_in_thread(lambda backend: backend.app(access=Access(requires_tokens=True))) as server:
        monkeypatch.setenv("HORAE_TOKEN", server.backend.create_token("editor", "red"))
        yield server


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "text"),
    [
        ("job create -f -", json.dumps(JOB)),
        ("job apply -f -", json.dumps(JOB)),
        ("job batch -", json.dumps(JOB)),
        ("crontab import - --tz UTC", "@daily /bin/true\n"),
        ("k8s import - --tz UTC", json.dumps(cron_job())),
        (
            "dkron import -",
            json.dumps([{"name": "a", "schedule": "@daily", "executor": "shell", "executor_config": {"command": "x"}}]),
        ),
    ],
)
def test_new_job_belongs_to_the_tokens_team(horae: Horae, server: Server, command: str, text: str) -> None:
    horae(*command.split(), input=text)
    assert [job.team for job in server.backend.jobs()] == ["red"]


def test_apply_finds_and_prunes_the_teams_jobs(horae: Horae, server: Server, tmp_path: Path) -> None:
    file = tmp_path / "jobs.json"

    def apply(*names: str) -> list[str]:
        file.write_text(json.dumps([JOB | {"name": name} for name in names]))
        items = json.loads(horae("job", "apply", "-f", str(file), "--prune", "--yes").stdout)["items"]
        return [item["result"] for item in items]

    assert apply("a", "b") == ["created", "created"]
    assert apply("a") == ["unchanged", "pruned"]
    assert apply() == ["pruned"]


def test_a_team_with_a_token_is_no_misspelling(horae: Horae, server: Server) -> None:
    server.backend.create_token("viewer", "redis")
    server.backend.create_job(team="reds")
    horae("job", "create", "-f", "-", input=json.dumps(JOB))
    admin = {"HORAE_TOKEN": server.backend.create_token("admin")}
    horae("job", "create", "-f", "-", input=json.dumps(JOB | {"team": "redis"}), env=admin)
