"""Misfire policies: every tick has exactly one run or is in exactly one recorded skip."""

import datetime
from functools import partial
from itertools import pairwise
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from node.cron.schedule import Schedule, ScheduleSpec, compile_schedule
from node.policy.accounts import CATCH_UP_SLICE_MAX, Account, account_ticks
from node.policy.backlogged import is_only_backlogged
from node.policy.excluded_days import ExcludedDays, excluded_days
from node.policy.plans import Plan
from node.policy.timeline import timeline_of
from statemachine.model.job_spec import MisfirePolicy
from statemachine.model.records import Calendar, Interruption, Job, SkipReason
from statemachine.model.targets import NoopTarget
from statemachine.protocol.commands import FIRE_RUNS_MAX, FireRun, FireSkip
from tests.support.line_count import lines_executed
from tests.support.marks import example_count

BEGIN_MS = 1_796_004_000_000
"""A full hour, so that every schedule used here has a tick at it."""
HOUR_MS = 3_600_000


def job_of(
    *expressions: str,
    misfire: MisfirePolicy = "skip",
    grace_s: float = 60.0,
    jitter_s: float = 0.0,
    tz: str = "UTC",
    run_at_ms: int | None = None,
    window_s: float | None = None,
) -> Job:
    return Job(
        job_id="01JDAAAAAAAAAAAAAAAAAAAAAA",
        name="a",
        team="default",
        expressions=expressions,
        run_at_ms=run_at_ms,
        tz=tz,
        target=NoopTarget(),
        misfire_policy=misfire,
        misfire_grace_s=grace_s,
        misfire_window_s=window_s,
        jitter_s=jitter_s,
        created_ms=0,
        updated_ms=0,
    )


def account(
    job: Job,
    *,
    expected_ms: int,
    now_ms: int,
    until_ms: int,
    runs_max: int = FIRE_RUNS_MAX,
    excluded: ExcludedDays | None = None,
) -> Account:
    plan = Plan(job=job, timeline=timeline_of(job), excluded=excluded)
    return account_ticks(plan, expected_ms=expected_ms, now_ms=now_ms, until_ms=until_ms, runs_max=runs_max)


def seconds(*instants: int) -> tuple[FireRun, ...]:
    return tuple(FireRun(due_ms=BEGIN_MS + at * 1000, release_ms=BEGIN_MS + at * 1000) for at in instants)


def test_only_ticks_within_the_look_ahead_become_runs() -> None:
    result = account(job_of("@every 2s"), expected_ms=BEGIN_MS, now_ms=BEGIN_MS, until_ms=BEGIN_MS + 5000)
    assert result == Account(runs=seconds(0, 2, 4), skips=(), next_ms=BEGIN_MS + 6000)


def test_skip_records_one_range_and_runs_ticks_within_the_grace() -> None:
    job = job_of("@every 10s", grace_s=20)
    result = account(job, expected_ms=BEGIN_MS, now_ms=BEGIN_MS + 100_000, until_ms=BEGIN_MS + 105_000)
    assert result.skips == (FireSkip(from_ms=BEGIN_MS, until_ms=BEGIN_MS + 70_000, count=8, reason=SkipReason.MISFIRE),)
    assert result.runs == seconds(80, 90, 100)


def test_tick_exactly_as_old_as_the_grace_still_runs() -> None:
    job = job_of("@every 1h", grace_s=60)
    assert account(job, expected_ms=BEGIN_MS, now_ms=BEGIN_MS + 60_000, until_ms=BEGIN_MS + 65_000).skips == ()
    assert account(job, expected_ms=BEGIN_MS, now_ms=BEGIN_MS + 60_001, until_ms=BEGIN_MS + 65_000).runs == ()


def test_run_once_runs_the_latest_missed_tick_and_records_the_others() -> None:
    """See river#791."""
    job = job_of("@every 10s", misfire="run_once", grace_s=20)
    result = account(job, expected_ms=BEGIN_MS, now_ms=BEGIN_MS + 100_000, until_ms=BEGIN_MS + 105_000)
    (skip,) = result.skips
    assert (skip.from_ms, skip.until_ms, skip.count) == (BEGIN_MS, BEGIN_MS + 60_000, 7)
    assert skip.reason.startswith(SkipReason.MISFIRE)
    assert result.runs == seconds(70, 80, 90, 100)


def test_run_once_of_a_single_missed_tick_skips_nothing() -> None:
    job = job_of("@every 1h", misfire="run_once")
    result = account(job, expected_ms=BEGIN_MS, now_ms=BEGIN_MS + 10 * 60_000, until_ms=BEGIN_MS + 10 * 60_000)
    assert (result.skips, result.runs) == ((), seconds(0))


def test_missed_one_off_runs_late_unless_the_policy_is_skip() -> None:
    """One-offs that were due during an outage must not be lost (dkron#256, dkron#460)."""
    late_ms = BEGIN_MS + HOUR_MS
    once = job_of(misfire="run_once", run_at_ms=BEGIN_MS)
    assert account(once, expected_ms=BEGIN_MS, now_ms=late_ms, until_ms=late_ms) == Account(
        runs=seconds(0), skips=(), next_ms=None
    )
    never = msgspec.structs.replace(once, misfire_policy="skip")
    result = account(never, expected_ms=BEGIN_MS, now_ms=late_ms, until_ms=late_ms)
    assert (result.runs, result.next_ms, result.skips[0].count) == ((), None, 1)


def test_year_of_every_second_ticks_is_one_skip_record() -> None:
    """See kubernetes#42649."""
    now_ms = BEGIN_MS + 365 * 24 * HOUR_MS
    result = account(job_of("@every 1s", grace_s=0), expected_ms=BEGIN_MS, now_ms=now_ms, until_ms=now_ms)
    (skip,) = result.skips
    assert skip.count == 365 * 24 * 3600
    assert result.runs == (FireRun(due_ms=now_ms, release_ms=now_ms),)


def test_catch_up_runs_missed_ticks_in_order_and_in_slices() -> None:
    """Each run keeps its own due time, and ticks that are not late follow them."""
    job = job_of("@every 1m", misfire="catch_up")
    now_ms = BEGIN_MS + HOUR_MS
    first = account(job, expected_ms=BEGIN_MS, now_ms=now_ms, until_ms=now_ms)
    assert [run.due_ms for run in first.runs] == [BEGIN_MS + 60_000 * number for number in range(CATCH_UP_SLICE_MAX)]
    assert all(run.catch_up for run in first.runs) and first.skips == ()
    assert first.next_ms is not None
    second = account(job, expected_ms=first.next_ms, now_ms=now_ms, until_ms=now_ms)
    assert [run.catch_up for run in second.runs] == [True] * (59 - CATCH_UP_SLICE_MAX) + [False, False]
    assert second.next_ms == now_ms + 60_000


def test_catch_up_skips_ticks_outside_the_misfire_window() -> None:
    job = job_of("@every 1m", misfire="catch_up", window_s=600)
    now_ms = BEGIN_MS + HOUR_MS
    result = account(job, expected_ms=BEGIN_MS, now_ms=now_ms, until_ms=now_ms)
    (skip,) = result.skips
    assert skip.count == 50 and skip.reason.startswith(SkipReason.MISFIRE) and "misfire_window_s" in skip.reason
    assert [run.catch_up for run in result.runs] == [True] * 9 + [False, False]
    later_ms = BEGIN_MS + 100 * HOUR_MS
    old = account(job, expected_ms=BEGIN_MS, now_ms=later_ms, until_ms=later_ms)
    assert old.runs[0].due_ms == later_ms - 600_000


def test_excluded_days_are_not_caught_up() -> None:
    job, now_ms = job_of("@every 6h", misfire="catch_up"), BEGIN_MS + 3 * DAY_MS
    result = account(
        job, expected_ms=BEGIN_MS + 4 * HOUR_MS, now_ms=now_ms, until_ms=now_ms, excluded=excluding((1, 1))
    )
    assert [skip.reason for skip in result.skips] == [SkipReason.CALENDAR]
    assert all(run.catch_up for run in result.runs[:-1])


def test_run_once_skips_ticks_outside_the_misfire_window() -> None:
    job = job_of("@every 1h", misfire="run_once", window_s=7200)
    short = account(job, expected_ms=BEGIN_MS, now_ms=BEGIN_MS + 7200_000, until_ms=BEGIN_MS + 7200_000)
    assert [run.due_ms - BEGIN_MS for run in short.runs] == [HOUR_MS, 2 * HOUR_MS]
    once = job_of(misfire="run_once", run_at_ms=BEGIN_MS, window_s=7200)
    late = account(once, expected_ms=BEGIN_MS, now_ms=BEGIN_MS + 7200_000, until_ms=BEGIN_MS + 7200_000)
    assert (late.runs, late.skips) == (seconds(0), ())
    later = account(once, expected_ms=BEGIN_MS, now_ms=BEGIN_MS + 7200_001, until_ms=BEGIN_MS + 7200_001)
    assert (later.runs, later.skips[0].reason) == ((), "misfire: older than misfire_window_s")


def test_year_of_missed_ticks_takes_bounded_work() -> None:
    """A Kubernetes CronJob stops for good after 100 missed starts (kubernetes#42649)."""
    year_ms = 365 * 24 * HOUR_MS
    for text in ("@every 1s", "* * * * *"):
        job = job_of(text, misfire="run_once")
        decide = partial(account, job, expected_ms=BEGIN_MS, now_ms=BEGIN_MS + year_ms, until_ms=BEGIN_MS + year_ms)
        assert lines_executed(decide) < 50_000
        result = decide()
        assert len(result.skips) == 1 and result.runs


DAY_MS = 24 * HOUR_MS
FIRST_DAY = datetime.date(2026, 11, 30).toordinal()
"""The day of BEGIN_MS, which is at 02:00 UTC."""


def excluding(*spans: tuple[int, int], tz: str = "UTC") -> ExcludedDays:
    """Return exclusions for (first, last) spans, given in days after FIRST_DAY."""
    days = tuple((FIRST_DAY + first, FIRST_DAY + last) for first, last in spans)
    return excluded_days((Calendar(name="x", spans=days),), tz)


def test_tick_on_an_excluded_day_is_a_recorded_skip() -> None:
    job = job_of("@every 6h")
    result = account(
        job,
        expected_ms=BEGIN_MS + 4 * HOUR_MS,
        now_ms=BEGIN_MS,
        until_ms=BEGIN_MS + 3 * DAY_MS,
        excluded=excluding((1, 1)),
    )
    tomorrow_ms = BEGIN_MS + 22 * HOUR_MS
    excluded_ms = range(tomorrow_ms, tomorrow_ms + DAY_MS, 6 * HOUR_MS)
    assert result.skips == tuple(FireSkip(from_ms=at, until_ms=at, count=1, reason="calendar") for at in excluded_ms)
    assert [run.due_ms for run in result.runs][2:4] == [BEGIN_MS + 16 * HOUR_MS, tomorrow_ms + DAY_MS]


@pytest.mark.parametrize(
    ("spans", "ran_days_ago", "reasons"),
    [
        ((), 1, ["misfire"]),
        (((9, 9),), 2, ["misfire", "calendar"]),
        (((2, 5), (6, 9)), 9, ["misfire", "calendar"]),
        (((1, 9),), 10, ["calendar"]),
        (((0, 20),), None, ["calendar"]),
    ],
)
def test_run_once_picks_the_latest_tick_that_is_not_excluded(
    spans: tuple[tuple[int, int], ...], ran_days_ago: int | None, reasons: list[str]
) -> None:
    job = job_of("@every 24h", misfire="run_once")
    first_ms = BEGIN_MS - 2 * HOUR_MS
    now_ms = first_ms + 9 * DAY_MS + HOUR_MS
    result = account(job, expected_ms=first_ms, now_ms=now_ms, until_ms=now_ms, excluded=excluding(*spans))
    ran = None if ran_days_ago is None else first_ms + (10 - ran_days_ago) * DAY_MS
    assert [run.due_ms for run in result.runs] == ([] if ran is None else [ran])
    assert [skip.reason.partition(":")[0] for skip in result.skips] == reasons
    assert sum(skip.count for skip in result.skips) + len(result.runs) == 10


def test_partly_excluded_missed_ticks_are_one_misfire_record() -> None:
    result = account(
        job_of("@every 1h"),
        expected_ms=BEGIN_MS,
        now_ms=BEGIN_MS + 3 * DAY_MS,
        until_ms=BEGIN_MS,
        excluded=excluding((1, 1)),
    )
    assert [skip.reason for skip in result.skips] == [SkipReason.MISFIRE]


def test_jitter_shifts_the_release_time_and_the_grace() -> None:
    job = job_of("@every 1h", grace_s=0, jitter_s=600)
    jitter_ms = timeline_of(job).current.offset_ms
    assert jitter_ms > 0
    result = account(job, expected_ms=BEGIN_MS, now_ms=BEGIN_MS + jitter_ms, until_ms=BEGIN_MS + jitter_ms)
    assert result.runs == (FireRun(due_ms=BEGIN_MS, release_ms=BEGIN_MS + jitter_ms),)


def test_runs_per_item_are_bounded() -> None:
    result = account(job_of("@every 1s"), expected_ms=BEGIN_MS, now_ms=BEGIN_MS, until_ms=BEGIN_MS + 60_000, runs_max=7)
    assert result == Account(runs=seconds(*range(7)), skips=(), next_ms=BEGIN_MS + 7000)


expressions = st.sampled_from(
    (
        ("@every 1s",),
        ("@every 7s",),
        ("@every 90s",),
        ("* * * * *",),
        ("*/5 * * * *",),
        ("17 3 * * *",),
        ("30 2 * * *",),
        ("0 0 29 2 *",),
        ("0 9 * * mon-fri", "30 18 * * *"),
        ("*/13 * * * *", "@every 8m"),
    )
)


@pytest.mark.slow
@settings(max_examples=example_count(200), deadline=None)
@given(
    texts=expressions,
    tz=st.sampled_from(("UTC", "Europe/Berlin", "America/New_York", "Australia/Lord_Howe")),
    misfire=st.sampled_from(("skip", "run_once", "catch_up")),
    grace_s=st.sampled_from((0.0, 1.0, 60.0, 3600.0)),
    begin_s=st.integers(0, 400 * 24 * 3600),
    jumps_s=st.lists(st.one_of(st.integers(0, 10), st.integers(0, 7200), st.integers(0, 40 * 24 * 3600)), max_size=8),
    ahead_s=st.sampled_from((0, 5, 60)),
    runs_max=st.sampled_from((1, 5, FIRE_RUNS_MAX)),
)
def test_every_tick_has_one_run_or_is_in_one_skip(
    texts: tuple[str, ...],
    tz: str,
    misfire: MisfirePolicy,
    grace_s: float,
    begin_s: int,
    jumps_s: list[int],
    ahead_s: int,
    runs_max: int,
) -> None:
    """Across outages of any length, the runs and skips have no gaps or overlaps (dkron#605)."""
    job = job_of(*texts, misfire=misfire, grace_s=grace_s, tz=tz)
    schedule = compile_schedule(ScheduleSpec(expressions=texts, tz=tz), job.job_id)
    now_ms = BEGIN_MS + begin_s * 1000
    expected_ms = schedule.next(now_ms)
    assert expected_ms is not None
    first_ms = expected_ms
    runs: list[FireRun] = []
    skips: list[FireSkip] = []
    for jump_s in jumps_s:
        now_ms += jump_s * 1000
        if expected_ms > now_ms + ahead_s * 1000:
            continue
        result = account(
            job, expected_ms=expected_ms, now_ms=now_ms, until_ms=now_ms + ahead_s * 1000, runs_max=runs_max
        )
        assert len(result.runs) <= runs_max
        assert result.next_ms is not None
        check_one(result, schedule, expected_ms, now_ms, grace_s, misfire)
        runs += result.runs
        skips += result.skips
        expected_ms = result.next_ms
    covered = [run.due_ms for run in runs]
    for skip in skips:
        inside = schedule.between(skip.from_ms - 1, skip.until_ms, 10**9)
        assert (inside[0], inside[-1], len(inside)) == (skip.from_ms, skip.until_ms, skip.count)
        covered += inside
    assert sorted(covered) == list(schedule.between(first_ms - 1, expected_ms - 1, 10**9))


def check_one(result: Account, schedule: Schedule, expected_ms: int, now_ms: int, grace_s: float, misfire: str) -> None:
    """Check the state machine's rules for a Fire item, and that only ticks beyond the grace are skipped."""
    parts = [(skip.from_ms, skip.until_ms) for skip in result.skips] + [(run.due_ms, run.due_ms) for run in result.runs]
    assert parts[0][0] == expected_ms
    assert all(before[1] < after[0] for before, after in pairwise(parts))
    assert result.next_ms == schedule.next(parts[-1][1])
    late = [run for run in result.runs if run.due_ms < now_ms - grace_s * 1000]
    assert misfire == "catch_up" or len(late) <= (misfire == "run_once")
    assert [run for run in result.runs if run.catch_up] == (late if misfire == "catch_up" else [])
    assert all(skip.until_ms < now_ms - grace_s * 1000 for skip in result.skips)


def outage(since_s: int, until_s: int) -> Interruption:
    return Interruption(kind="outage", since_ms=BEGIN_MS + since_s * 1000, until_ms=BEGIN_MS + until_s * 1000)


def earlier_run(*starts_s: int, finished_s: int | None = None) -> SimpleNamespace:
    attempts = [SimpleNamespace(started_ms=BEGIN_MS + start_s * 1000) for start_s in starts_s]
    return SimpleNamespace(
        reason=None, attempts=attempts, started_ms=None, finished_ms=finished_s and BEGIN_MS + finished_s * 1000
    )


@pytest.mark.parametrize(
    ("evidence", "expected"),
    [
        ({}, True),
        ({"late_s": 4000}, False),
        ({"interruptions": [outage(-900, -20), outage(100, 130)]}, True),
        ({"interruptions": [outage(-900, 55)]}, False),
        ({"interruptions": [outage(10, 40), outage(100, 130)]}, False),
        ({"job": {"interruptions": (outage(-10, 290),)}}, False),
        ({"job": {"updated_ms": BEGIN_MS + 59_000}}, True),
        ({"job": {"updated_ms": BEGIN_MS + 61_000}}, False),
        ({"previous": earlier_run()}, False),
        ({"previous": earlier_run(61)}, False),
        ({"previous": earlier_run(-60, 200)}, True),
        ({"previous": earlier_run(finished_s=-60)}, True),
    ],
)
def test_a_late_tick_is_only_backlogged_if_nothing_else_used_up_its_grace(
    evidence: dict[str, Any], expected: bool
) -> None:
    is_backlogged = is_only_backlogged(
        msgspec.structs.replace(job_of("@hourly"), **evidence.get("job", {})),
        release_ms=BEGIN_MS,
        now_ms=BEGIN_MS + evidence.get("late_s", 300) * 1000,
        interruptions=evidence.get("interruptions", ()),
        previous=evidence.get("previous"),
    )
    assert is_backlogged is expected
