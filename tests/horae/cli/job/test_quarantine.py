"""The repairs of docs/runbooks/quarantine.md lose no run and no credential."""

import json

import pytest
import yaml

from statemachine.model.records import RunState
from statemachine.protocol.commands import ReportStall
from tests.support.horae.cli import shown_job
from tests.support.httpapi.backend import NOW_MS, TICK_MS

pytestmark = pytest.mark.slow

TARGET = {"type": "http", "url": "http://a.example/", "headers": {"Authorization": "Bearer 0123456789abcdef"}}
JOB = {"name": "sync", "schedule": "@every 5s", "target": TARGET, "misfire_policy": "catch_up"}
NEXT_MS = NOW_MS + 2 * TICK_MS


@pytest.fixture
def dead_run(horae, server):
    """A dead run of a job that was quarantined a minute ago, before its second tick."""
    backend = server.backend
    horae("job", "apply", "-f", "-", input=json.dumps(JOB))
    job_id = backend.jobs()[0].job_id
    run_id = backend.exhaust(backend.fire(job_id))
    backend.set_time(NEXT_MS - 1000)
    backend.apply(ReportStall(now_ms=NEXT_MS - 1000, run_id=job_id, reason="stalled node n1"))
    backend.set_time(NEXT_MS + 60_000)
    return run_id


@pytest.mark.parametrize("edit", ["update", "apply", "rollback"])
def test_an_edit_keeps_the_quarantine_the_credential_the_dead_run_and_the_due_ticks(horae, server, dead_run, edit):
    if edit == "apply":
        changed = horae("job", "export", "sync").stdout + "timeout_s: 300\n"
        horae("job", "apply", "-f", "-", input=changed)
    else:
        horae("job", "update", "sync", "--timeout", "5m")
    if edit == "rollback":
        horae("job", "rollback", "sync", "1")
    job = shown_job(horae, "sync")
    assert (job["state"], job["timeout_s"]) == ("quarantined", 60 if edit == "rollback" else 300)
    # The cluster compares the file's credential with the stored one.
    applied = horae("job", "apply", "-f", "-", input=json.dumps(JOB | {"timeout_s": job["timeout_s"]}))
    assert json.loads(applied.stdout)["summary"]["unchanged"] == 1
    horae("job", "release", "sync")
    horae("run", "redrive", dead_run)
    assert server.backend.run(dead_run).state is not RunState.DEAD
    assert server.backend.jobs()[0].first_due_ms == NEXT_MS


def test_a_copy_starts_at_the_quarantine_and_the_export_names_the_rest(horae, server, dead_run):
    exported = horae("job", "export", "sync")
    assert "sync: 1 dead run" in exported.stderr and "sync: target.headers.Authorization" in exported.stderr
    copy = yaml.safe_load(exported.stdout) | {"name": "sync-2"}
    horae("job", "apply", "-f", "-", input=json.dumps(copy), exit_code=1)
    horae("job", "apply", "-f", "-", input=json.dumps(copy | {"target": TARGET}))
    assert [job.first_due_ms for job in server.backend.jobs() if job.name == "sync-2"] == [NEXT_MS]
