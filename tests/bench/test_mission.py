"""The generated table of the mission benchmark."""

from collections import Counter
from contextlib import closing
from unittest.mock import Mock

import pytest

from bench.large_table.generate import TARGET, write_cluster
from bench.mission.generate import DAY_MS, DailyJobs, add_earlier_tick
from bench.mission.table import Table
from node.base.clock import SystemClock
from raftlog.process import database_path
from statemachine.reader import StateReader


@pytest.mark.slow
def test_jobs_are_spread_over_their_minutes_and_have_run_before(tmp_path):
    clock = SystemClock()
    first_s = clock.wall_ms() // 60_000 * 60 + 3600
    ticks_s = range(first_s, first_s + 600, 60)
    table = DailyJobs(ticks_s=ticks_s, measured_ticks_s=ticks_s[:2], teams=5, target=TARGET)
    write_cluster(tmp_path / "mission", 600, table.generate(600, clock, print), add_earlier_tick)
    with closing(StateReader(str(database_path(tmp_path / "mission" / "n2")))) as reader:
        reader.verify()
        with reader.read_view() as view:
            due = list(view.due_until(2**47))
            assert {tick.due_ms // 1000 for tick in due} == set(ticks_s)
            assert sorted(tick.job_id for tick in due if tick.due_ms < ticks_s[2] * 1000) == sorted(table.measured_ids)
            assert Counter(tick.team for tick in due).most_common(1)[0][0] == "team-0"
            assert view.job_index().health_counts(None)["healthy"] == len(due) == 600
            for tick in due:
                assert view.tick_index().stored_ms(view.job(tick.job_id)) == tick.due_ms
                assert view.job_stats(tick.job_id).last_success_ms == tick.due_ms - DAY_MS


@pytest.mark.slow
def test_a_kept_table_gets_new_due_jobs_among_its_idle_ones(tmp_path):
    table = Table(jobs=600, period=6, minutes=2, teams=5, first_ticks=0.25)
    env = Mock(directory=tmp_path, clock=SystemClock(), receiver=Mock(target=lambda: TARGET))
    table.write(env, tmp_path / "first", 1, tmp_path / "kept")
    [kept] = (tmp_path / "kept").iterdir()
    (kept / "mark").touch()
    due = table.write(env, tmp_path / "second", 3, tmp_path / "kept")
    assert (kept / "mark").exists()
    with closing(StateReader(str(database_path(tmp_path / "second" / "n3")))) as reader:
        reader.verify()
        with reader.read_view() as view:
            soon = {tick.job_id for tick in view.due_until(env.clock.wall_ms() + 5 * DAY_MS)}
            assert soon == set(due.measured_ids)
            job_ids = [job.job_id for job in view.jobs(limit=None)]
            assert (len(job_ids), len(soon), len(soon.intersection(job_ids[:300]))) == (600, 200, 100)
            assert view.job_index().health_counts(None)["healthy"] == 450
