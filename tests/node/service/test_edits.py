"""An edit changes how waiting work runs, never whether it runs. The receiver is the judge."""

from asyncio import gather, sleep
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import pytest

from executor.base.interface import Outcome, OutcomeKind
from node.base.clock import rfc3339
from tests.support.marks import long_cases, slow_cases
from tests.support.node.edits import Site, play

CATCH_UP = {"schedule": "@every 1s", "misfire_policy": "catch_up", "misfire_grace_s": 1}
LABEL = {"labels": {"a": "b"}}
WEST, EAST = "Etc/GMT+12", "Etc/GMT-14"
"""Two zones that never have the same date."""
FROM_PAUSE = {"from": "paused_at"}
REFUSED = Outcome(kind=OutcomeKind.FAILED, is_unsent=True, detail="connection refused")
RATE_LIMITED = Outcome(kind=OutcomeKind.FAILED, status=429)


async def catching_up(site: Site, name: str) -> tuple[str, list[int]]:
    """Return a job that has just begun to work through its missed ticks, and those ticks."""
    first_ms = site.now_ms() // 1000 * 1000 + 3000
    job = await site.create(name, "300", starts_at=rfc3339(first_ms), **CATCH_UP)
    await site.send("POST", f"{job}:pause")
    await sleep(23)
    await site.send("POST", f"{job}:resume", FROM_PAUSE)
    await sleep(0.5)
    return job, list(range(first_ms, first_ms + 20_000, 1000))


def due_times(site: Site, job: str) -> list[int]:
    return [call.due_ms for call in site.calls(job)]


async def label_during_catch_up(site: Site) -> None:
    job, missed = await catching_up(site, "label")
    assert "dropped_runs" not in await site.send("PATCH", job, LABEL)
    await sleep(12)
    assert due_times(site, job)[:20] == missed


async def pause_during_catch_up(site: Site, until: str | None = None) -> None:
    job, missed = await catching_up(site, f"pause-{until}")
    await site.send("POST", f"{job}:pause", {"until": until})
    await sleep(2)
    assert len(site.calls(job)) < 10
    assert "waiting: the job is paused" in [run["reason"] for run in (await site.send("GET", f"{job}/runs"))["items"]]
    assert until or "dropped_runs" not in await site.send("POST", f"{job}:resume", FROM_PAUSE)
    await sleep(13)
    assert due_times(site, job)[:20] == missed


async def pause_within_the_grace(site: Site, policy: str) -> None:
    first_ms = site.now_ms() // 1000 * 1000 + 2000
    fields = CATCH_UP | {"misfire_grace_s": 60, "overlap_policy": policy, "ends_at": rfc3339(first_ms + 3000)}
    job = await site.create(f"short-{policy}", "300", starts_at=rfc3339(first_ms), **fields)
    await site.send("POST", f"{job}:pause")
    await sleep(6)
    await site.send("POST", f"{job}:resume", FROM_PAUSE)
    await sleep(3)
    assert due_times(site, job) == list(range(first_ms, first_ms + 4000, 1000))


async def cluster_pause_within_the_grace(site: Site, policy: str) -> None:
    """The first ticks are fired before the pause, and the others after it."""
    first_ms = site.now_ms() // 1000 * 1000 + 2000
    fields = CATCH_UP | {"misfire_grace_s": 60, "overlap_policy": policy, "ends_at": rfc3339(first_ms + 11_000)}
    job = await site.create(f"cluster-{policy}", "300", starts_at=rfc3339(first_ms), **fields)
    await sleep(0.8)
    await site.send("POST", "/v1/cluster:pause")
    await sleep(12)
    await site.send("POST", "/v1/cluster:resume")
    await sleep(6)
    assert due_times(site, job) == list(range(first_ms, first_ms + 12_000, 1000))


async def new_schedule_during_a_pause(site: Site, old_s: int, new_s: int, since: str = "paused_at") -> None:
    first_ms = site.now_ms() // 1000 * 1000 + 2000
    period = {"starts_at": rfc3339(first_ms), "ends_at": rfc3339(first_ms + 12_000)}
    job = await site.create(f"edited-{old_s}-{since}", **CATCH_UP | period | {"schedule": f"@every {old_s}s"})
    await sleep(0.8)
    await site.send("POST", f"{job}:pause")
    await sleep((first_ms + 8500 - site.now_ms()) / 1000)
    for edit in ({"schedule": f"@every {new_s}s"}, LABEL):
        await site.send("PATCH", job, edit)
        await sleep(2)
    dropped = (await site.send("POST", f"{job}:resume", {"from": since})).get("dropped_runs", 0)
    await sleep(3)
    ticks = [first_ms + 1000 * at_s for at_s in range(13) if at_s % (old_s if at_s < 9 else new_s) == 0]
    assert (due_times(site, job), dropped) == (([], len(ticks)) if since == "now" else (ticks, 0))
    receipt = await site.send("GET", f"/v1/verification?job_id={job.rpartition('/')[2]}")
    assert (receipt["due"], bool(receipt["unaccounted"])) == (len(ticks), False)


async def new_schedules_before_due_ticks_are_fired(site: Site, policy: str = "catch_up") -> None:
    first_ms = site.now_ms() // 1000 * 1000 + 2000
    await site.send("POST", "/v1/cluster:pause")
    job = await site.create(
        f"unfired-{policy}", starts_at=rfc3339(first_ms), ends_at=rfc3339(first_ms + 4000), **CATCH_UP
    )
    await sleep(8)
    yearly = {"schedule": "0 0 1 6 *", "tz": "UTC", "starts_at": None, "ends_at": None}
    for edit in (yearly, LABEL, {"schedule": None, "run_at": rfc3339(first_ms + 9500)}):
        assert "dropped_runs" not in await site.send("PATCH", job, edit)
    dropped = (await site.send("PATCH", job, {"misfire_policy": policy})).get("dropped_runs", 0)
    await site.send("POST", "/v1/cluster:resume")
    await sleep(6)
    assert dropped == (5 if policy == "skip" else 0)
    assert due_times(site, job) == [*range(first_ms, first_ms + 5000, 1000), first_ms + 9500][dropped:]
    receipt = await site.send("GET", f"/v1/verification?job_id={job.rpartition('/')[2]}")
    assert (receipt["due"], bool(receipt["unaccounted"])) == (6, False)


async def label_behind_a_paused_group(site: Site) -> None:
    await site.send("PUT", "/v1/groups/g", {"paused": True})
    first_ms = site.now_ms() // 1000 * 1000 + 3000
    fields = {"schedule": "@every 1s", "starts_at": rfc3339(first_ms), "overlap_policy": "queue_all", "group": "g"}
    job = await site.create("grouped", **fields)
    await sleep(9)
    await site.send("PATCH", job, LABEL)
    await site.send("POST", "/v1/groups/g:resume")
    await sleep(4)
    assert due_times(site, job)[:8] == list(range(first_ms, first_ms + 8000, 1000))


async def corrected_url(site: Site, is_rollback: bool = False) -> None:
    fields = {"schedule": "@every 5s", "overlap_policy": "skip", "pause_on_failure": 1}
    job = await site.create(f"url-{is_rollback}", **fields)
    await site.send("PATCH", job, {"target": site.target("fail")})
    await sleep(6)
    fix = ("POST", f"{job}:rollback") if is_rollback else ("PATCH", job, {"target": site.target("0")})
    assert (await site.send(*fix))["effective"]
    await sleep(12)
    assert [call.path for call in site.calls(job)].count("fail") == 1
    [run] = [run for run in (await site.send("GET", f"{job}/runs"))["items"] if run["attempt"] > 1]
    assert [(one["job_version"], one["status"]) for one in run["attempts"]] == [(2, 500), (3, 200)]
    assert (await site.send("GET", job))["state"] == "active"


async def replaced_one_off(site: Site, max_retries: int = 3) -> None:
    """Its run waits for a retry, or is dead."""
    name = f"replaced-{max_retries}"
    job = await site.create(name, "fail", run_in=0, args="old", max_retries=max_retries)
    await sleep(3)
    [run] = (await site.send("GET", f"{job}/runs"))["items"]
    new = {"name": name, "target": site.target("0"), "run_in": 12, "args": "new"}
    assert "already_started" not in await site.send("PUT", job, new)
    await site.send("POST", f"/v1/runs/{run['run_id']}:redrive", status=409)
    await sleep(15)
    assert [call.args for call in site.calls(job)] == ["old", "new"]


async def one_offs_moved_around_their_time(site: Site, count: int = 13) -> list[bool]:
    due_ms = site.now_ms() + 5000

    async def move(number: int) -> bool:
        job = await site.create(f"moved-{number}", "300", run_at=rfc3339(due_ms))
        await sleep((due_ms - site.now_ms()) / 1000 - 1.5 + 3 * number / (count - 1))
        is_told = "already_started" in await site.send("PATCH", job, {"run_at": rfc3339(due_ms + 5000)})
        await sleep(9)
        assert due_times(site, job) == [due_ms] * is_told + [due_ms + 5000]
        return is_told

    told = await gather(*map(move, range(count)))
    assert set(told) == {True, False}
    return told


async def dropped_runs_are_counted(site: Site, operation: str = "delete_job") -> None:
    first_ms = site.now_ms() // 1000 * 1000 + 3000
    period = {"starts_at": rfc3339(first_ms), "ends_at": rfc3339(first_ms + 4000)}
    job = await site.create(operation, schedule="@every 1s", run_on={"zone": "none"}, **period)
    await sleep(5)
    if operation == "resume_job":
        await site.send("POST", f"{job}:pause")
    await sleep(3)
    tried = await site.send("POST", "/v1/changes:validate", {"changes": [{"operation": operation, "name": operation}]})
    done = await site.send(*(("DELETE", job) if operation == "delete_job" else ("POST", f"{job}:resume")))
    skipped = [run for run in (await site.send("GET", f"{job}/runs"))["items"] if run["state"] == "skipped"]
    dropped = 5 if operation == "delete_job" else 2  # A resume keeps the three runs that were due before the pause.
    assert tried["results"][0]["dropped_runs"] == done["dropped_runs"] == dropped
    assert sum(run.get("count", 1) for run in skipped) == dropped


async def calendar_added_during_a_pause(site: Site, policy: str = "catch_up") -> None:
    first_ms = site.now_ms() // 1000 * 1000 + 2000
    days = [rfc3339(first_ms + offset_ms)[:10] for offset_ms in (0, 86_400_000)]
    await site.send("PUT", f"/v1/calendars/{policy}", {"days": days, "tz": "UTC"})
    job = await site.create(f"calendar-{policy}", starts_at=rfc3339(first_ms), **CATCH_UP | {"misfire_policy": policy})
    await site.send("POST", f"{job}:pause")
    await sleep((first_ms + 2200 - site.now_ms()) / 1000)
    for edit in ({"exclude_calendars": [policy]}, LABEL):
        await site.send("PATCH", job, edit)
        await sleep(2)
    await site.send("POST", f"{job}:resume", FROM_PAUSE)
    await sleep(3)
    assert [due_ms - first_ms for due_ms in due_times(site, job)] == (
        [0, 1000, 2000] if policy == "catch_up" else [2000]
    )


@pytest.mark.parametrize(("old", "new", "is_kept"), [(WEST, EAST, True), (EAST, WEST, False)])
def test_a_new_zone_moves_a_calendars_days_only_for_future_ticks(tmp_path: Path, old, new, is_kept) -> None:
    async def scenario(site: Site) -> None:
        first_ms = site.now_ms() // 1000 * 1000 + 2000
        days = [rfc3339(first_ms + hours * 3_600_000)[:10] for hours in (14, 38)]  # today and tomorrow in the east
        await site.send("PUT", "/v1/calendars/c", {"days": days})
        job = await site.create("a", starts_at=rfc3339(first_ms), **CATCH_UP | {"tz": old, "exclude_calendars": ["c"]})
        await site.send("POST", f"{job}:pause")
        await sleep((first_ms + 2200 - site.now_ms()) / 1000)
        await site.send("PATCH", job, {"tz": new})
        await sleep(1)
        await site.send("POST", f"{job}:resume", FROM_PAUSE)
        await sleep(1.5)
        assert [due_ms - first_ms for due_ms in due_times(site, job)] == ([0, 1000, 2000] if is_kept else [3000, 4000])

    play(tmp_path, scenario)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("outage", "path", "fields"),
    [
        (REFUSED, "0", {}),
        (RATE_LIMITED, "0", {}),
        (REFUSED, "0", {"overlap_policy": "skip"}),
        (REFUSED, "0", {"overlap_policy": "replace"}),
        (RATE_LIMITED, "2500", {"overlap_policy": "replace"}),
        (REFUSED, "0", {"start_deadline_s": 1}),
        (RATE_LIMITED, "0", {"all_nodes": True}),
    ],
)
def test_an_outage_does_not_use_up_max_runs(tmp_path: Path, outage: Outcome, path: str, fields: Any) -> None:
    async def scenario(site: Site) -> int:
        site.outage = outage
        job = await site.create("a", path, schedule="@every 2s", max_runs=3, misfire_grace_s=1, **fields)
        await sleep(16)
        site.outage = None
        await sleep(40)
        return len(set(due_times(site, job)))

    assert play(tmp_path, scenario, size=2 if "all_nodes" in fields else 1) == 3


@pytest.mark.each_value_once
@pytest.mark.parametrize(
    ("limits", "due", "later"),
    [((None, 2), 9, 2), ((7, 2), 7, 0), ((2, 11), 9, 2), ((None, 3, 1), 9, 1), ((7, None, 2), 9, 2), ((7, 3, 8), 8, 0)],
)
@pytest.mark.parametrize("paused", ["job", "cluster"])
def test_max_runs_drops_no_tick_that_was_due(tmp_path: Path, paused: str, limits: Any, due: int, later: int) -> None:
    """Nine ticks are due but unfired when the limit changes."""

    async def scenario(site: Site) -> None:
        first_ms = site.now_ms() // 1000 * 1000 + 2000
        await site.send("POST", "/v1/cluster:pause")
        job = await site.create("a", starts_at=rfc3339(first_ms), max_runs=limits[0], **CATCH_UP)
        if paused == "job":
            await site.send("POST", f"{job}:pause")
        await sleep((first_ms + 8100 - site.now_ms()) / 1000)
        for edit in (*({"max_runs": limit} for limit in limits[1:]), LABEL):
            await site.send("PATCH", job, edit)
        await site.send("POST", "/v1/cluster:resume")
        await site.send("POST", f"{job}:resume", FROM_PAUSE)
        await sleep(12)
        assert due_times(site, job) == [first_ms + 1000 * number for number in range(due + later)]
        receipt = await site.send("GET", f"/v1/verification?job_id={job.rpartition('/')[2]}")
        assert (receipt["due"], receipt["unaccounted"]) == (due + later, 0)

    play(tmp_path, scenario)


@pytest.mark.slow
@pytest.mark.each_value_once
@pytest.mark.parametrize(
    "changes",
    [
        [LABEL],
        [LABEL, {"priority": 9}],
        [{"schedule": "@every 1h", "ends_at": None}],
        [{"max_runs": 1}],
        ["pause"],
        ["pause", LABEL],
    ],
    ids=str,
)
@pytest.mark.parametrize("fields", [{}, {"all_nodes": True}], ids=str)
def test_a_change_keeps_the_ticks_behind_runs_that_give_back_max_runs(
    tmp_path: Path, fields: Any, changes: Any
) -> None:
    """The first two ticks hold the limit during the change, and then die without having reached their destination."""

    async def scenario(site: Site) -> None:
        first_ms, site.outage = site.now_ms() // 20_000 * 20_000 + 20_000, REFUSED
        times = {"schedule": "@every 20s", "starts_at": rfc3339(first_ms), "ends_at": rfc3339(first_ms + 60_000)}
        job = await site.create("a", max_runs=2, misfire_policy="catch_up", start_deadline_s=70, **times, **fields)
        await sleep((first_ms + 65_000 - site.now_ms()) / 1000)
        for change in changes:
            await (site.send("POST", f"{job}:pause") if change == "pause" else site.send("PATCH", job, change))
        await site.send("POST", f"{job}:resume", FROM_PAUSE)
        await sleep(27)
        site.outage = None
        await sleep(40)
        assert sorted(set(due_times(site, job))) == [first_ms + 40_000, first_ms + 60_000]
        receipt = await site.send("GET", f"/v1/verification?job_id={job.rpartition('/')[2]}")
        assert (receipt["due"], receipt["unaccounted"]) == (4, 0)

    play(tmp_path, scenario, size=2 if "all_nodes" in fields else 1)


@pytest.mark.parametrize(
    "fields", [{}, *slow_cases({"misfire_policy": "run_once"}, {"misfire_policy": "catch_up"})], ids=str
)
def test_the_ticks_after_the_last_of_max_runs_get_no_record(tmp_path: Path, fields: Any) -> None:
    async def scenario(site: Site) -> None:
        waiting = {"max_runs": 1, "misfire_grace_s": 2, "run_on": {"host": "none"}}
        job = await site.create("a", schedule="@every 4s", **waiting, **fields)
        await sleep(18)
        await site.send("PATCH", job, {"run_on": None})
        await sleep(10)
        assert [run["state"] for run in (await site.send("GET", f"{job}/runs"))["items"]] == ["succeeded"]

    play(tmp_path, scenario)


@pytest.mark.slow
def test_a_timeline_has_at_most_100_replaced_schedules_with_unfired_ticks(tmp_path: Path) -> None:
    async def scenario(site: Site) -> None:
        job = await site.create("a", **CATCH_UP)
        await site.send("POST", f"{job}:pause")
        for limit in range(1000, 900, -1):
            await sleep(1)
            await site.send("PATCH", job, {"max_runs": limit})
        await sleep(1)
        assert "too many earlier schedules" in str(await site.send("PATCH", job, {"max_runs": 899}, status=409))
        await site.send("PATCH", job, {"priority": 9})

    play(tmp_path, scenario)


@pytest.mark.slow
@pytest.mark.parametrize("policy", ["skip", "run_once"])
@pytest.mark.parametrize("cause", ["destination", "node"])
def test_overdue_runs_give_way_once_the_job_no_longer_catches_up(tmp_path: Path, cause: str, policy: str) -> None:
    async def scenario(site: Site) -> None:
        first_ms, site.outage = site.now_ms() // 1000 * 1000 + 2000, REFUSED
        fields = CATCH_UP | {"starts_at": rfc3339(first_ms), "ends_at": rfc3339(first_ms + 5000)}
        job = await site.create("a", **fields, run_on={"zone": "none"} if cause == "node" else {})
        await sleep(12)
        await site.send("PATCH", job, {"misfire_policy": policy})
        await sleep(30)
        site.outage = None
        await site.send("PATCH", job, {"run_on": None})
        await sleep(30)
        assert due_times(site, job)[0] > first_ms
        assert due_times(site, job)[-1] == first_ms + 5000

    play(tmp_path, scenario)


@pytest.mark.slow
@pytest.mark.parametrize("fields", [{}, {"max_concurrent": 2}, {"all_nodes": True}], ids=str)
def test_a_tick_replaces_no_run_of_a_backfill(tmp_path: Path, fields: Any) -> None:
    async def scenario(site: Site) -> None:
        job = await site.create("a", "1500", schedule="@every 2s", overlap_policy="replace", **fields)
        end_ms = site.now_ms() // 2000 * 2000
        period = {"from": rfc3339(end_ms - 12_000), "to": rfc3339(end_ms)}
        await site.send("POST", f"{job}:backfill", period, status=201)
        await sleep(16)
        runs = (await site.send("GET", f"{job}/runs?limit=200"))["items"]
        assert [run["state"] for run in runs if run["kind"] == "backfill"] == ["succeeded"] * 6
        assert due_times(site, job)[-1] > site.now_ms() - 4000

    play(tmp_path, scenario, size=2 if "all_nodes" in fields else 1)


@pytest.mark.parametrize(
    "fields",
    [
        {"overlap_policy": "queue_all"},
        {"group": "g"},
        {"all_nodes": True},
        {"target": {"type": "task", "application": "shop", "task": "t"}},
    ],
    ids=",".join,
)
def test_the_preview_of_a_cluster_resume_counts_ticks_in_every_queue(tmp_path: Path, fields: Any) -> None:
    async def scenario(site: Site) -> int:
        first_ms = site.now_ms() // 1000 * 1000 + 2000
        await site.send("PUT", "/v1/groups/g", {})
        period = {"schedule": "@every 1s", "starts_at": rfc3339(first_ms), "ends_at": rfc3339(first_ms + 2000)}
        await site.create("a", **period, **fields)
        await sleep(1)
        await site.send("POST", "/v1/cluster:pause")
        await sleep(4)
        return (await site.cluster.serving[0].node.service.pause.preview(limit=1)).due_ticks

    assert play(tmp_path, scenario, size=2 if "all_nodes" in fields else 1) == 3


INPUTS = [
    calendar_added_during_a_pause,
    label_during_catch_up,
    pause_during_catch_up,
    partial(pause_within_the_grace, policy="skip"),
    partial(new_schedule_during_a_pause, old_s=1, new_s=3),
    new_schedules_before_due_ticks_are_fired,
    label_behind_a_paused_group,
    corrected_url,
    replaced_one_off,
    dropped_runs_are_counted,
    *slow_cases(
        partial(calendar_added_during_a_pause, policy="run_once"),
        *(partial(pause_within_the_grace, policy=policy) for policy in ("replace", "queue_one")),
        *(partial(cluster_pause_within_the_grace, policy=policy) for policy in ("skip", "replace", "queue_one")),
        partial(new_schedule_during_a_pause, old_s=30, new_s=1),
        partial(new_schedule_during_a_pause, old_s=2, new_s=3, since="now"),
        partial(pause_during_catch_up, until="4s"),
        partial(new_schedules_before_due_ticks_are_fired, policy="skip"),
        partial(corrected_url, is_rollback=True),
        partial(replaced_one_off, max_retries=0),
        partial(dropped_runs_are_counted, operation="resume_job"),
    ),
]


@pytest.mark.parametrize("scenario", INPUTS, ids=lambda one: getattr(one, "func", one).__name__)
def test_input(tmp_path: Path, scenario: Any) -> None:
    play(tmp_path, scenario)


@pytest.mark.slow
@pytest.mark.parametrize("scenario", [label_during_catch_up, corrected_url, one_offs_moved_around_their_time])
def test_an_edit_reaches_the_other_nodes(tmp_path: Path, scenario: Any) -> None:
    play(tmp_path, scenario, size=3)


async def deliveries(site: Site, seed: int, is_edited: bool) -> list[tuple[bool, list[int]]]:
    """Play a generated scenario. Return, for each job, whether it runs in order, and the ticks that were delivered.

    No job has a policy that skips by timing, so the deliveries do not depend on the milliseconds that an edit takes.
    """
    draw, first_ms = Random(seed), site.now_ms() // 1000 * 1000 + 2000
    period = {"schedule": "@every 1s", "starts_at": rfc3339(first_ms), "ends_at": rfc3339(first_ms + 7000)}
    await site.send("PUT", "/v1/groups/g", {"max_concurrent": 3})
    await site.send("PUT", "/v1/teams/default", {"max_concurrent": draw.choice([None, 4])})
    jobs = {}
    for name in "abcd":
        times = draw.choice([period, period, period | {"max_runs": 5}, {"run_at": rfc3339(first_ms + 2000)}])
        policy = draw.choice([{}, {"overlap_policy": "queue_all"}, {"max_concurrent": 2}])
        misfire = draw.choice([{}, {"misfire_policy": "catch_up", "misfire_grace_s": 1}])
        others = {"group": draw.choice([None, "g"]), "jitter_s": draw.choice([0, 0, 2]), "backoff_base_s": 1}
        job = await site.create(name, draw.choice(["0", "1700", "flaky"]), **times, **policy, **misfire, **others)
        jobs[job] = "overlap_policy" in policy

    async def interrupt(path: str, at_s: float, for_s: float) -> None:
        await sleep(at_s)
        if path == "n3":
            site.cluster.crash(path, for_s)
            return
        await site.send("POST", f"{path}:pause")
        await sleep(for_s)
        await site.send("POST", f"{path}:resume", FROM_PAUSE if path in jobs else None)

    async def edit(job: str, at_ms: int, number: int) -> None:
        await sleep((at_ms - site.now_ms()) / 1000)
        harmless = [{"labels": {"at": str(at_ms)}}, {"priority": at_ms % 9}, {"timeout_s": 99}, {"args": at_ms}]
        assert "dropped_runs" not in await site.send("PATCH", job, harmless[number])

    paths = draw.sample(["/v1/groups/g", "/v1/cluster", "n3", *jobs], 3)
    steps = [interrupt(path, draw.uniform(0, 8), draw.uniform(0.1, 5)) for path in paths]
    for job in [*jobs] * 3 * is_edited:
        at_ms = first_ms + 1000 * draw.randrange(14) + draw.choice([draw.randrange(-9, 9), draw.randrange(1000)])
        steps.append(edit(job, at_ms, draw.randrange(4)))
    await gather(sleep(170 if "n3" in paths else 50), *steps)  # A lost call keeps its lock until its timeout.
    return [(is_ordered, list(dict.fromkeys(due_times(site, job)))) for job, is_ordered in jobs.items()]


def compare(root: Path, seed: int) -> None:
    plain, edited = (play(root / str(one), partial(deliveries, seed=seed, is_edited=one), size=3) for one in (0, 1))
    for (is_ordered, expected), (_, found) in zip(plain, edited, strict=True):
        assert sorted(found) == sorted(expected), "a delivery was lost or added"
        assert found == expected or not is_ordered


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, *long_cases(*range(1, 200))])
def test_harmless_edits_lose_no_delivery(tmp_path: Path, seed: int) -> None:
    compare(tmp_path, seed)


async def edit_between_pauses(site: Site, seed: int, since: str) -> None:
    """Change the jitter and the schedule's text, but not its ticks, between and during short pauses."""
    draw, schedules = Random(seed), ["@every 1s", ["@every 1s", "@every 2s"]]
    job = await site.create("a", schedule=schedules[0], jitter_s=draw.choice([0, 20]))
    first_ms = (site.now_ms() // 1000 + 1) * 1000
    is_paused, resumed_ms = False, 0
    for _ in range(12):
        await sleep(draw.choice([0.1, 0.3, 1, 3]))
        if draw.random() < 0.5:
            await site.send("PATCH", job, {"schedule": draw.choice(schedules), "jitter_s": draw.choice([0, 5, 20])})
        elif is_paused := not is_paused:
            await site.send("POST", f"{job}:pause")
        else:
            await site.send("POST", f"{job}:resume", {"from": since})
            resumed_ms = site.now_ms()
    if is_paused:
        await site.send("POST", f"{job}:resume", {"from": since})
        resumed_ms = site.now_ms()
    until_ms = site.now_ms() + 10_000
    await sleep(32)
    received = due_times(site, job)
    owed = {at_ms for at_ms in range(first_ms, until_ms, 1000) if since == "paused_at" or at_ms > resumed_ms}
    assert sorted(owed - set(received)) == []
    assert len(received) == len(set(received))


@pytest.mark.slow
@pytest.mark.parametrize("since", ["now", "paused_at"])
@pytest.mark.parametrize("seed", [14, *long_cases(*range(15, 100))])
def test_a_resume_after_edits_loses_no_tick(tmp_path: Path, seed: int, since: str) -> None:
    play(tmp_path, partial(edit_between_pauses, seed=seed, since=since), size=3)
