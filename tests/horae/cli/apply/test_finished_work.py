"""Applying files does not repeat work that is done, on the same cluster or on a new one."""

import json
from collections.abc import Iterator
from typing import Any

import pytest

from node.base.clock import rfc3339
from tests.support.horae.cli import Horae, create, shown_job
from tests.support.httpapi.backend import JOB, NOW_MS, TICK_MS
from tests.support.httpapi.threaded import Server, serve_in_thread
from tests.support.marks import long_cases

ONE_OFF = {"schedule": None, "run_at": rfc3339(NOW_MS + TICK_MS)}
ENDING = {"ends_at": rfc3339(NOW_MS + TICK_MS)}


@pytest.fixture
def new() -> Iterator[Server]:
    """A second cluster, whose clock is within the misfire grace of the first tick."""
    with serve_in_thread() as server:
        server.backend.set_time(NOW_MS + 2 * TICK_MS)
        yield server


def apply(horae: Horae, manifest: Any, *flags: str) -> str:
    text = manifest if isinstance(manifest, str) else json.dumps(manifest)
    return str(json.loads(horae("job", "apply", "-f", "-", *flags, input=text).stdout)["items"][0]["result"])


def run_ticks(server: Server, count: int, *, is_last: bool = False) -> None:
    """Run ticks of the only job. With `is_last`, its schedule ends."""
    backend = server.backend
    [job] = backend.jobs()
    for _ in range(count - is_last):
        backend.finish(backend.fire(job.job_id))
    if is_last:
        backend.finish(backend.fire(job.job_id, is_last=True))
    for _ in range(3):  # The rollup deletes a completed job.
        backend.set_time(backend.clock.now_ms + 1000)


@pytest.mark.slow
def test_a_new_cluster_runs_only_the_rest_of_max_runs(horae: Horae, server: Server, new: Server) -> None:
    create(horae, "--max-runs", "3")
    run_ticks(server, 2)
    exported = horae("job", "export", "beat").stdout
    assert (apply(horae, exported), apply(horae, exported, "--server", new.address)) == ("unchanged", "created")
    run_ticks(new, 1)
    job = json.loads(horae("job", "show", "beat", "--server", new.address).stdout)
    assert (job["max_runs"], job["runs_used"], job["finished"]) == (3, 3, True)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "is_paused"),
    [("export", True), ("show -o yaml", False), *long_cases(("export", False), ("show -o yaml", True))],
)
@pytest.mark.parametrize("fields", [{"max_runs": 1}, ONE_OFF, ENDING], ids=["max_runs", "run_at", "ends_at"])
def test_a_finished_job_is_created_without_a_tick(
    horae: Horae, server: Server, new: Server, fields: Any, is_paused: bool, command: str
) -> None:
    apply(horae, JOB | fields)
    run_ticks(server, 1, is_last="max_runs" not in fields)
    if is_paused:
        horae("job", "pause", "beat")
    exported = horae("job", *command.split(), "beat").stdout
    assert (apply(horae, exported), apply(horae, exported, "--server", new.address)) == ("unchanged", "created")
    [job] = new.backend.jobs()
    assert (job.first_due_ms, job.paused_ms is not None) == (None, is_paused)
    assert apply(horae, JOB | fields, "--server", new.address) == "unchanged"
    shown = json.loads(horae("job", "show", "beat", "--server", new.address).stdout)
    assert (shown["finished"], shown["next_run_at"], shown["paused_at"] is not None) == (True, None, is_paused)


@pytest.mark.slow
def test_a_paused_one_off_that_is_due_cannot_fire_before_its_pause(horae: Horae, new: Server) -> None:
    first_ticks, service = [], new.backend.service

    async def pause(original: Any, changes: Any) -> Any:
        first_ticks.append((await service.jobs.get(changes[0].job_id))[0].next_run_ms)
        return await original(changes)

    new.backend.intercept("jobs.change_many", pause)
    apply(horae, JOB | ONE_OFF | {"state": "paused"}, "--server", new.address)
    assert first_ticks[0] > NOW_MS + 10**12 and new.backend.jobs()[0].run_at_ms == NOW_MS + TICK_MS


@pytest.mark.slow
def test_finished_does_not_suppress_a_future_tick(horae: Horae) -> None:
    apply(horae, JOB | ONE_OFF | {"finished": True})
    assert shown_job(horae, "beat")["next_run_at"] is not None


@pytest.mark.slow
@pytest.mark.parametrize("fields", [{"max_runs": 1}, ONE_OFF, ENDING], ids=["max_runs", "run_at", "ends_at"])
def test_a_job_that_deleted_itself_is_not_created_again(horae: Horae, server: Server, fields: Any) -> None:
    manifest = JOB | fields | {"after_completion": "delete"}
    apply(horae, manifest)
    run_ticks(server, 1, is_last="max_runs" not in fields)
    assert (apply(horae, manifest), apply(horae, manifest, "--diff"), server.backend.jobs()) == (*["completed"] * 2, [])
    later = rfc3339(NOW_MS + 3_600_000)
    more = {name: 3 if name == "max_runs" else later for name, value in fields.items() if value}
    assert apply(horae, manifest | more) == "created"
    assert shown_job(horae, "beat")["runs_used"] == ("max_runs" in fields)


@pytest.mark.slow
@pytest.mark.parametrize("fields", [{"max_runs": 1}, ONE_OFF, ENDING], ids=["max_runs", "run_at", "ends_at"])
@pytest.mark.parametrize("first_name", ["beat", "renamed"])
def test_a_renamed_job_stays_completed_with_and_without_renamed_from(
    horae: Horae, server: Server, fields: Any, first_name: str
) -> None:
    manifest = JOB | fields | {"after_completion": "delete", "name": "renamed"}
    apply(horae, manifest | {"name": first_name})
    run_ticks(server, 1, is_last="max_runs" not in fields)
    server.backend.set_time(NOW_MS + 3_600_000)
    assert apply(horae, manifest | {"renamed_from": "beat"}) == "completed"
    for _ in range(3):
        server.backend.set_time(server.backend.clock.now_ms + 1000)
    assert (apply(horae, manifest), server.backend.jobs()) == ("completed", [])


def test_an_ephemeral_dkron_job_is_not_imported_again(horae: Horae, server: Server) -> None:
    job = {"name": "a", "schedule": "@every 5s", "ephemeral": True, "executor": "http"}
    text = json.dumps(job | {"executor_config": {"method": "GET", "url": "http://a.example/"}})
    horae("dkron", "import", "-", "--one-node", input=text)
    run_ticks(server, 1)
    assert json.loads(horae("dkron", "import", "-", "--one-node", input=text).stdout)["summary"]["completed"] == 1
