"""`horae run dead`, `redrive` and `dismiss` for a cause that many jobs have."""

from types import SimpleNamespace

import pytest

from node.interface.errors import Conflict
from node.service.runs import Runs
from tests.support.horae.cli import Horae
from tests.support.httpapi.threaded import Server


def die(server: Server, name: str, detail: str = "HTTP 503 Busy") -> str:
    job_id = server.backend.create_job(name=name, max_retries=0)
    return str(server.backend.finish(server.backend.fire(job_id, is_last=True), outcome="failed", detail=detail))


def test_a_cause_is_one_row_and_is_dismissed_across_jobs(horae: Horae, server: Server) -> None:
    for name in ("a", "b", "c"):
        die(server, name, f"HTTP 503 {name}")
    die(server, "d", "exit code 2")
    row = horae("run", "dead", "-o", "table").stdout.splitlines()[2]
    assert row.split()[:6] == ["3", "jobs", "default", "HTTP", "503", "3"]
    jobs = horae("run", "dead", "--cause", "HTTP 503", "--by", "job", "-o", "table").stdout.splitlines()[1:]
    assert [line.split()[0] for line in jobs] == ["c", "b", "a"]
    done = horae("run", "dismiss", "--team", "default", "--cause", "HTTP 503", "-y", "-o", "table")
    assert done.stdout == "3 dismissed\n"


def test_redrive_leaves_a_run_that_dies_during_the_question(
    horae: Horae, server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    die(server, "seen")
    later: list[str] = []
    monkeypatch.setattr("horae.cli.run.dead.sys", SimpleNamespace(stdin=SimpleNamespace(isatty=lambda: True)))
    monkeypatch.setattr("click.confirm", lambda *_, **__: later.append(die(server, "unseen")))
    assert horae("run", "redrive", "--team", "default", "-o", "table").stdout == "1 redriven\n"
    assert server.backend.run(later[0]).state == "dead"


def test_failed_redrive_says_how_far_it_came(horae: Horae, server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("a", "b", "c"):
        die(server, name)
    redrive_dead = Runs.redrive_dead

    async def fail_after_first_page(self, *, cursor, **selection):
        if cursor is not None:
            raise Conflict("The second page failed.")
        return await redrive_dead(self, **selection)

    monkeypatch.setattr("node.service.runs.REDRIVE_MAX", 2)
    monkeypatch.setattr(Runs, "redrive_dead", fail_after_first_page)
    assert "at least 2 of 3 runs redriven" in horae("run", "redrive", "--team", "default", exit_code=1).stderr


def test_a_lost_at_most_once_run_is_redriven_only_by_its_id(horae: Horae, server: Server) -> None:
    die(server, "failed")
    lost = server.backend.fire(server.backend.create_job(name="payout", delivery="at_most_once"))
    server.backend.start(lost)
    server.backend.abandon(lost)
    done = horae("run", "redrive", "--team", "default", "-o", "table")
    assert done.stdout == "1 redriven, 1 left out\n"
    assert "horae run redrive RUN_ID" in done.stderr and "already left" not in done.stderr
    assert horae("run", "redrive", lost, "-o", "table").stdout == "1 redriven\n"
