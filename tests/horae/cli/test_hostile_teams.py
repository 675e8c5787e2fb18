"""Attacks on an admin's CLI through the names and output of a team's jobs."""

import json
import shlex

import pytest

from horae.cli.run.logs import TerminalFilter
from tests.support.horae.cli import Horae, shown_job
from tests.support.httpapi.threaded import Server

LOG = "\x1b]52;c;eA==\x07\x1b[2J\x1b[?1049h\x9b2J\x1bc\x1b[31mcafé\r\x1b[K\tend\n".encode()
FILTERED = "]52;c;eA==2Jc\x1b[31mcafé\r\x1b[K\tend\n".encode()


@pytest.mark.slow
def test_name_that_is_another_teams_id_never_selects_that_job(horae: Horae, server: Server) -> None:
    backend = server.backend
    victim = backend.create_job(team="blue", max_retries=0)
    backend.finish(backend.fire(victim), outcome="failed")
    commands = (("job", "delete"), ("run", "list"), ("run", "redrive", "--job"), ("run", "dismiss", "--yes", "--job"))
    for command in commands:
        assert "not found in team red" in horae(*command, victim, "--team", "red", exit_code=1).stderr
    decoy = backend.create_job(name=victim, team="red")
    for command in commands:
        assert "(blue, red). Select one with --team" in horae(*command, victim, exit_code=1).stderr
    for command in reversed(commands):
        assert victim not in horae(*command, victim, "--team", "red").stdout
    assert decoy not in [job["job_id"] for job in json.loads(horae("job", "list").stdout)["items"]]
    horae("job", "delete", victim)
    of_decoy = horae("run", "dismiss", "--yes", "--job", victim, "--team", "red")
    assert json.loads(of_decoy.stdout) == {"dismissed": 0} and decoy in of_decoy.stderr
    assert json.loads(horae("run", "dismiss", "--yes", "--job", victim, "--team", "blue").stdout) == {"dismissed": 1}


@pytest.mark.slow
@pytest.mark.parametrize("team", ["blue", "red"])
def test_remedy_for_a_job_named_after_an_id_changes_that_job(horae: Horae, server: Server, team: str) -> None:
    victim = server.backend.create_job(team="blue")
    decoy = server.backend.create_job(name=victim, team=team)
    horae("job", "pause", "--all")
    findings = json.loads(horae("job", "explain", decoy).stdout)["findings"]
    (finding,) = (one for one in findings if one["code"] == "job_paused")
    horae(*shlex.split(finding["commands"][0])[1:])
    assert (shown_job(horae, decoy)["state"], shown_job(horae, "beat")["state"]) == ("active", "paused")


@pytest.mark.slow
@pytest.mark.parametrize("name", ["$(id)", "--server=attacker.example"])
def test_hints_do_not_contain_a_name_that_is_a_command_or_an_option(horae: Horae, server: Server, name: str) -> None:
    job = server.backend.create_job(name=name, team="red", max_retries=0)
    assert f"`horae run list {job} --team red`" in horae("job", "logs", job, exit_code=1).stderr
    server.backend.finish(server.backend.fire(job), outcome="failed")
    assert f"horae job explain {job} --team red" in horae("status", "-o", "table").stdout


@pytest.mark.parametrize("size", [1, 2, 3, len(LOG)])
def test_terminal_filter_does_not_depend_on_chunk_boundaries(size: int) -> None:
    terminal = TerminalFilter()
    assert b"".join(terminal.feed(LOG[start : start + size]) for start in range(0, len(LOG), size)) == FILTERED


def test_log_is_filtered_only_on_a_terminal(horae: Horae, server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    server.backend.finish(server.backend.fire(server.backend.create_job()), LOG)
    assert horae("job", "logs", "beat").stdout_bytes == LOG
    monkeypatch.setattr("click.testing._NamedTextIOWrapper.isatty", lambda _: True)
    for flags in ((), ("--follow",)):
        assert horae("job", "logs", "beat", *flags).stdout_bytes == FILTERED + b"\x1b[0m"
