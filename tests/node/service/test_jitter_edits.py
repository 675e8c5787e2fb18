"""An edit drops no tick that is due while its jitter holds it."""

from asyncio import sleep
from itertools import count, product
from pathlib import Path
from typing import Any

import pytest

from executor.base.interface import Outcome, OutcomeKind
from node.base.clock import rfc3339
from node.cron.hashing import stable_jitter_ms
from tests.support.marks import slow_cases
from tests.support.node.edits import Site, play

YEARLY = {"schedule": "0 3 1 6 *", "tz": "UTC"}


def jitter(job: str, offset_s: int) -> dict[str, int]:
    """Return the edit that delays the job's runs by `offset_s`, or by less than a second more."""
    job_id = job.rpartition("/")[2]
    return {"jitter_s": next(one for one in count(offset_s) if stable_jitter_ms(job_id, one) // 1000 == offset_s)}


async def create(site: Site, period_s: int, offset_s: int, **fields: Any) -> tuple[str, int]:
    """Return a job and its first tick."""
    first_ms = (site.now_ms() // 1000 // period_s + 2) * period_s * 1000
    job = await site.create("a", schedule=f"@every {period_s}s", starts_at=rfc3339(first_ms), **fields)
    await site.send("PATCH", job, jitter(job, offset_s))
    return job, first_ms


async def sleep_until(site: Site, at_ms: int) -> None:
    await sleep((at_ms - site.now_ms()) / 1000)


async def assert_verified(site: Site, job: str) -> None:
    receipt = await site.send("GET", f"/v1/verification?job_id={job.rpartition('/')[2]}")
    assert not receipt["unaccounted"]


@pytest.mark.each_value_once
@pytest.mark.parametrize("is_paused", [False, True])
@pytest.mark.parametrize("change", ["schedule", "faster", "run_at", "ends_at", "calendar", "max_runs"])
def test_due_ticks_run_after_an_edit_and_no_earlier_tick_is_added(tmp_path: Path, change: str, is_paused: bool) -> None:
    async def scenario(site: Site) -> None:
        job, first_ms = await create(site, 4, 3)
        await site.send("PUT", "/v1/calendars/c", {"days": [rfc3339(first_ms)[:10]], "tz": "UTC"})
        await sleep_until(site, first_ms + 5500)
        changes = {
            "schedule": YEARLY,
            "faster": {"schedule": "@every 1s"},
            "run_at": {"schedule": None, "starts_at": None, "run_at": rfc3339(first_ms + 600_000)},
            "ends_at": {"ends_at": rfc3339(first_ms + 8000)},
            "calendar": {"exclude_calendars": ["c"]},
            "max_runs": {"max_runs": 1},
        }
        if is_paused:
            await site.send("POST", f"{job}:pause")
        await site.send("PATCH", job, changes[change])
        if is_paused:
            await site.send("POST", f"{job}:resume", {"from": "paused_at"})
        await sleep(13)
        assert [call.due_ms - first_ms for call in site.calls(job) if call.due_ms < first_ms + 5500] == [0, 4000]

    play(tmp_path, scenario)


def test_a_longer_jitter_and_then_a_new_schedule_keep_the_ticks_of_a_pause(tmp_path: Path) -> None:
    async def scenario(site: Site) -> None:
        job, first_ms = await create(site, 10, 0)
        await site.send("POST", f"{job}:pause")
        await sleep_until(site, first_ms + 5000)
        for change in (jitter(job, 12), YEARLY):
            await site.send("PATCH", job, change)
        assert "dropped_runs" not in await site.send("POST", f"{job}:resume", {"from": "paused_at"})
        await sleep(10)
        assert [call.due_ms for call in site.calls(job)] == [first_ms]

    play(tmp_path, scenario)


@pytest.mark.slow
@pytest.mark.each_value_once
@pytest.mark.parametrize("edit_s", [5, 16])
@pytest.mark.parametrize(
    ("obstacle", "fields"),
    [*product(["destination", "node"], [{}, {"max_concurrent": 3}]), ("destination", {"all_nodes": True})],
)
def test_a_shorter_jitter_does_not_use_up_the_misfire_grace(
    tmp_path: Path, obstacle: str, fields: Any, edit_s: int
) -> None:
    async def scenario(site: Site) -> None:
        if obstacle == "destination":
            site.outage = Outcome(kind=OutcomeKind.FAILED, is_unsent=True, detail="connection refused")
        run_on = {"host": "n1" if obstacle == "destination" else "none"}
        job, first_ms = await create(site, 20, 14, misfire_grace_s=12, run_on=run_on, **fields)
        await site.send("PATCH", job, {"ends_at": rfc3339(first_ms + 20_000)})
        await sleep_until(site, first_ms + edit_s * 1000)
        await site.send("PATCH", job, {"jitter_s": 0})
        await sleep_until(site, first_ms + 23_000)
        site.outage = None
        await site.send("PATCH", job, {"run_on": {"host": "n1"}})
        await sleep(15)
        assert sorted(call.due_ms - first_ms for call in site.calls(job)) == [0, 20_000]

    play(tmp_path, scenario)


@pytest.mark.each_value_once
@pytest.mark.parametrize("offset_ms", [-1000, 1000])
@pytest.mark.parametrize("then", ["nothing", "edit", "move", "pause", "schedule"])
def test_a_waiting_tick_runs_after_the_job_becomes_a_one_off_in_the_past(
    tmp_path: Path, offset_ms: int, then: str
) -> None:
    async def scenario(site: Site) -> None:
        job, first_ms = await create(site, 20, 12)
        await sleep_until(site, first_ms + 5500)
        await site.send("PATCH", job, {"schedule": None, "starts_at": None, "run_at": rfc3339(first_ms + offset_ms)})
        await sleep(0.5)
        changes = {
            "edit": jitter(job, 13),
            "move": {"run_at": rfc3339(first_ms - 2000)},
            "schedule": {"run_at": None, **YEARLY},
        }
        if then == "pause":
            await site.send("POST", f"{job}:pause")
            await sleep(15)
            assert site.calls(job) == []
            await site.send("POST", f"{job}:resume", {"from": "paused_at"})
        elif then != "nothing":
            await site.send("PATCH", job, changes[then])
        await sleep(15)
        expected = {0, -2000 if then == "move" else offset_ms}
        assert sorted(call.due_ms - first_ms for call in site.calls(job)) == sorted(expected)

    play(tmp_path, scenario)


@pytest.mark.slow
@pytest.mark.parametrize("offset_s", [0, 30])
@pytest.mark.parametrize("run_at_ms", [-500, 2500, 5500])
def test_a_resume_runs_only_the_run_at_that_lies_among_paused_ticks(
    tmp_path: Path, run_at_ms: int, offset_s: int
) -> None:
    async def scenario(site: Site) -> None:
        job, first_ms = await create(site, 2, 0)
        await site.send("POST", f"{job}:pause")
        await sleep_until(site, first_ms + 5000)
        one_off = {"schedule": None, "starts_at": None, "run_at": rfc3339(first_ms + run_at_ms)}
        await site.send("PATCH", job, one_off | jitter(job, offset_s))
        await sleep(1)
        await site.send("POST", f"{job}:resume")
        await sleep(1)
        await assert_verified(site, job)
        await sleep(34)
        assert [call.due_ms - first_ms for call in site.calls(job)] == [run_at_ms]
        runs = (await site.send("GET", f"{job}/runs"))["items"]
        assert sum(run.get("count", 1) for run in runs) == len({0, 2000, 4000, run_at_ms})

    play(tmp_path, scenario)


@pytest.mark.slow
@pytest.mark.parametrize("then", ["edit", "resume"])
def test_a_job_can_be_changed_while_max_runs_holds_a_run_at_among_paused_ticks(tmp_path: Path, then: str) -> None:
    async def scenario(site: Site) -> None:
        job, first_ms = await create(site, 2, 0, max_runs=1, overlap_policy="queue_all", run_on={"host": "missing"})
        await sleep_until(site, first_ms + 1000)
        await site.send("POST", f"{job}:pause")
        await sleep_until(site, first_ms + 9000)
        await site.send("PATCH", job, {"schedule": None, "starts_at": None, "run_at": rfc3339(first_ms + 5000)})
        await site.send("POST", f"{job}:resume")
        await sleep(2)
        await assert_verified(site, job)

        if then == "resume":
            await site.send("POST", f"{job}:pause")
            await site.send("POST", f"{job}:resume")
        await site.send("PATCH", job, {"run_on": None, "max_runs": 2})
        await sleep(5)
        assert [call.due_ms - first_ms for call in site.calls(job)] == [0, 5000]

    play(tmp_path, scenario)


@pytest.mark.parametrize(("period_s", "offset_s", "delay_s"), [(10, 7, 7), (10, 13, 3), (4, 3601, 1)])
def test_jitter_wraps_at_the_next_tick(tmp_path: Path, period_s: int, offset_s: int, delay_s: int) -> None:
    async def scenario(site: Site) -> None:
        job, first_ms = await create(site, period_s, offset_s)
        await sleep_until(site, first_ms + delay_s * 1000 - 100)
        assert site.calls(job) == []
        assert (await site.send("GET", job))["next_run_at"][:19] == rfc3339(first_ms + delay_s * 1000)[:19]
        await sleep(period_s + 1.2)
        assert [call.due_ms - first_ms for call in site.calls(job)] == [0, period_s * 1000]

    play(tmp_path, scenario)


@pytest.mark.slow
@pytest.mark.parametrize("is_fired", [False, True])
def test_skipping_missed_ticks_spares_one_that_waits_for_its_jitter(tmp_path: Path, is_fired: bool) -> None:
    async def scenario(site: Site) -> None:
        job, first_ms = await create(site, 60, 40)
        await sleep_until(site, first_ms + (2000 if is_fired else -20_000))
        await site.send("POST", "/v1/cluster:pause")
        await sleep_until(site, first_ms + 10_000)
        assert (await site.send("POST", "/v1/cluster:resume", {"skip_missed": True}))["skipped_ticks"] == 0
        await sleep(32)
        assert [call.due_ms for call in site.calls(job)] == [first_ms]

    play(tmp_path, scenario)


@pytest.mark.slow
@pytest.mark.parametrize("first", ["pause", "calendar"])
def test_a_time_that_an_edit_takes_away_is_not_left_as_a_skipped_tick(tmp_path: Path, first: str) -> None:
    async def scenario(site: Site) -> None:
        job, first_ms = await create(site, 20, 0)
        if first == "calendar":
            await site.send("PUT", "/v1/calendars/c", {"days": [rfc3339(first_ms)[:10]], "tz": "UTC"})
            await site.send("PATCH", job, {"exclude_calendars": ["c"]})
        await sleep_until(site, first_ms - 2000)
        if first == "pause":
            await site.send("POST", f"{job}:pause")
        await site.send("PATCH", job, YEARLY)
        await sleep(5)
        assert "dropped_runs" not in await site.send("POST", f"{job}:resume")
        assert [run["reason"] for run in (await site.send("GET", f"{job}/runs"))["items"]] == ["superseded"]

    play(tmp_path, scenario)


@pytest.mark.slow
def test_a_calendar_spares_a_one_off_whose_time_has_passed_in_a_cluster_pause(tmp_path: Path) -> None:
    async def scenario(site: Site) -> None:
        at_ms = site.now_ms() + 20_000
        job = await site.create("a", schedule=None, run_at=rfc3339(at_ms))
        await site.send("PUT", "/v1/calendars/c", {"days": [rfc3339(at_ms)[:10]], "tz": "UTC"})
        await site.send("POST", "/v1/cluster:pause")
        await sleep(25)
        await site.send("POST", f"{job}:pause")
        await site.send("PATCH", job, {"exclude_calendars": ["c"]})
        assert (await site.send("POST", f"{job}:resume"))["next_run_at"] == rfc3339(at_ms)
        assert "is skipped" not in (await site.send("GET", f"{job}/explain?at={rfc3339(at_ms)}"))["summary"]
        await sleep(90)
        await site.send("POST", "/v1/cluster:resume")
        await sleep(5)
        assert [call.due_ms for call in site.calls(job)] == [at_ms]

    play(tmp_path, scenario)


def test_a_run_at_that_is_moved_behind_unfired_ticks_gets_a_record(tmp_path: Path) -> None:
    async def scenario(site: Site) -> None:
        await site.send("POST", "/v1/cluster:pause")
        job, first_ms = await create(site, 20, 0)
        await sleep_until(site, first_ms + 1000)
        await site.send("PATCH", job, {"schedule": None, "starts_at": None, "run_at": rfc3339(first_ms + 2000)})
        await sleep(3)
        await site.send("PATCH", job, {"run_at": rfc3339(first_ms + 600_000)})
        await site.send("POST", "/v1/cluster:resume")
        await sleep(5)
        runs = (await site.send("GET", f"{job}/runs"))["items"]
        assert [(run["due_at"], run["state"]) for run in runs] == [
            (rfc3339(first_ms + 2000), "skipped"),
            (rfc3339(first_ms), "succeeded"),
        ]

    play(tmp_path, scenario)


@pytest.mark.slow
def test_explain_says_when_a_tick_that_waits_for_its_jitter_starts(tmp_path: Path) -> None:
    async def scenario(site: Site) -> None:
        job, first_ms = await create(site, 120, 100)
        await sleep_until(site, first_ms + 30_000)
        summary = (await site.send("GET", f"{job}/explain"))["summary"]
        assert f"The next run starts at {rfc3339(first_ms + 100_000)[:19]}" in summary

    play(tmp_path, scenario)


@pytest.mark.slow
@pytest.mark.parametrize("change", [{"jitter_s": 0, "schedule": "@every 5s"}, {"schedule": "@every 5s"}])
def test_a_waiting_tick_is_not_overtaken_by_a_new_schedule(tmp_path: Path, change: Any) -> None:
    async def scenario(site: Site) -> None:
        job, first_ms = await create(site, 60, 41, overlap_policy="queue_all")
        await sleep_until(site, first_ms + 2000)
        await site.send("PATCH", job, change)
        await sleep(11)
        assert [call.due_ms - first_ms for call in site.calls(job)] == [0, 5000, 10_000]

    play(tmp_path, scenario)


@pytest.mark.slow
@pytest.mark.parametrize("edits", [1, 2])
def test_a_tick_that_an_edit_withdraws_in_a_cluster_pause_is_reported_as_missed(tmp_path: Path, edits: int) -> None:
    async def scenario(site: Site) -> None:
        job, first_ms = await create(site, 60, 12, misfire_grace_s=5)
        await sleep_until(site, first_ms + 2000)
        await site.send("POST", "/v1/cluster:pause")
        for offset_s in range(edits):
            await site.send("PATCH", job, jitter(job, 20 + offset_s))
        await sleep(30)
        await site.send("POST", "/v1/cluster:resume")
        await sleep(10)
        assert [run["reason"] for run in (await site.send("GET", f"{job}/runs"))["items"]] == ["misfire"]
        assert (await site.send("GET", job))["last_error"]["missed"]["count"] == 1

    play(tmp_path, scenario)


@pytest.mark.parametrize("policy", ["skip", *slow_cases("allow", "queue_all")])
def test_a_kept_tick_waits_for_its_jitter_after_a_pause(tmp_path: Path, policy: str) -> None:
    async def scenario(site: Site) -> None:
        job, first_ms = await create(site, 20, 12, overlap_policy=policy, run_on={"host": "none"})
        await sleep_until(site, first_ms + 9500)  # The tick is queued ahead of its release, and no node can claim it.
        await site.send("PATCH", job, YEARLY)
        await sleep(0.3)
        await site.send("POST", f"{job}:pause")
        await sleep(0.3)
        await site.send("POST", f"{job}:resume", {"from": "paused_at"})
        await site.send("PATCH", job, {"run_on": None})
        await sleep_until(site, first_ms + 11_500)
        assert site.calls(job) == []
        await sleep(2)
        assert [call.due_ms for call in site.calls(job)] == [first_ms]

    play(tmp_path, scenario)


@pytest.mark.parametrize("change", [{"max_runs": 2}, {"jitter_s": 1}, {"exclude_calendars": ["c"]}])
def test_a_plain_resume_runs_a_passed_run_at_after_an_edit(tmp_path: Path, change: dict[str, Any]) -> None:
    async def scenario(site: Site) -> None:
        run_at_ms = site.now_ms() // 1000 * 1000 + 20_000
        await site.send("PUT", "/v1/calendars/c", {"days": [rfc3339(run_at_ms)[:10]], "tz": "UTC"})
        job = await site.create("a", run_at=rfc3339(run_at_ms))
        await site.send("POST", f"{job}:pause")
        await sleep_until(site, run_at_ms + 3000)
        await site.send("PATCH", job, change)
        await site.send("POST", "/v1/cluster:pause", {})
        await site.send("POST", f"{job}:resume")
        await site.send("PATCH", job, {"description": "An edit finds the next tick in the timeline."})
        await site.send("POST", "/v1/cluster:resume", {})
        await sleep(3)
        assert [call.due_ms for call in site.calls(job)] == [run_at_ms]

    play(tmp_path, scenario)


@pytest.mark.parametrize("obstacle", ["jitter", "pause", "cluster pause"])
def test_run_at_cannot_take_over_a_tick_that_has_yet_to_run(tmp_path: Path, obstacle: str) -> None:
    async def scenario(site: Site) -> None:
        job, first_ms = await create(site, 20, 12 * (obstacle == "jitter"))
        paused = {"pause": job, "cluster pause": "/v1/cluster"}.get(obstacle)
        if paused:
            await site.send("POST", f"{paused}:pause")
        await sleep_until(site, first_ms + 5500)
        one_off = {"schedule": None, "starts_at": None}
        problem = await site.send("PATCH", job, one_off | {"run_at": rfc3339(first_ms)}, status=422)
        assert [error["path"] for error in problem["errors"]] == ["run_at"]
        await site.send("PATCH", job, one_off | {"run_at": rfc3339(first_ms + 8000)})
        if paused:
            await site.send("POST", f"{paused}:resume", {"from": "paused_at"} if paused == job else None)
        await sleep(20)
        assert [call.due_ms - first_ms for call in site.calls(job)] == [0, 8000]

    play(tmp_path, scenario)


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_run_at_moves_back_unless_its_run_was_cancelled(tmp_path: Path, is_cancelled: bool) -> None:
    async def scenario(site: Site) -> None:
        at_ms = site.now_ms() + 4000
        job = await site.create("a", run_at=rfc3339(at_ms))
        await sleep(1)
        [run] = (await site.send("GET", f"{job}/runs"))["items"]
        if is_cancelled:
            await site.send("POST", f"/v1/runs/{run['run_id']}:cancel")
        await site.send("PATCH", job, {"run_at": rfc3339(at_ms + 6000)})
        await site.send("PATCH", job, {"run_at": rfc3339(at_ms)}, status=422 if is_cancelled else 200)
        await sleep(12)
        assert [call.due_ms - at_ms for call in site.calls(job)] == [6000 * is_cancelled]

    play(tmp_path, scenario)
