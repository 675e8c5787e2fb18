"""The grace of a tick around a conversion's downtime."""

import pytest

from statemachine.cluster.pause import begin_downtime
from statemachine.model.grace import DOWNTIME_MARGIN_MS, DOWNTIME_MS_MAX, grace_ms
from statemachine.model.records import Downtime
from statemachine.protocol.commands import PauseCluster, SetClock
from statemachine.runs.ticks.misfires import is_missed
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import run_id_of
from tests.support.statemachine.driver import NOW_MS, fire, put_job, tick

DOWNTIME = Downtime(since_ms=500_000, until_ms=600_000)
BACK_MS = 600_000 + DOWNTIME_MARGIN_MS


@pytest.mark.parametrize(
    ("policy", "release_ms", "missed_after_ms"),
    [
        ("skip", 500_000 - DOWNTIME_MARGIN_MS - 1, 500_000 - DOWNTIME_MARGIN_MS + 4_999),
        ("skip", 500_000 - DOWNTIME_MARGIN_MS, BACK_MS + 5_000),
        ("run_once", 550_000, BACK_MS + 5_000),
        ("skip", BACK_MS + 1, BACK_MS + 5_001),
        ("catch_up", 550_000, 555_000),
    ],
)
def test_grace_starts_when_the_cluster_is_back(policy, release_ms, missed_after_ms):
    job = put_job("A", misfire_policy=policy, misfire_grace_s=5).job
    assert release_ms + grace_ms(job, release_ms, DOWNTIME) == missed_after_ms


@pytest.mark.parametrize(("stopped_s", "expected"), [(50, False), (120, False), (3600, False), (3700, True)])
def test_commands_before_the_first_session_miss_no_tick(owned, stopped_s, expected):
    due_ms = NOW_MS + 1000
    owned.put("A", first_due_ms=due_ms, misfire_grace_s=5, run_on={"host": "away"})
    owned.apply(SetClock(now_ms=NOW_MS, epoch=0), fire(tick(due_ms)))
    with owned.machine.begin(write=True) as transaction:
        begin_downtime(transaction, transaction.tables)
    now_ms = NOW_MS + stopped_s * 1000
    owned.apply(SetClock(now_ms=now_ms, epoch=0))
    with owned.machine.begin(write=True) as transaction:
        ctx = ApplyContext(transaction, transaction.tables, "n1")
        ctx.observe_clock(now_ms)
        assert is_missed(ctx, ctx.job("A"), ctx.run(run_id_of("A", due_ms))) is expected


def downtime_after(driver, stopped_ms):
    with driver.machine.begin(write=True) as state:
        begin_downtime(state, state.tables)
    driver.open(incarnation=2, now_ms=NOW_MS + stopped_ms)
    driver.open("n2", now_ms=NOW_MS + stopped_ms + 1000)
    with driver.read_view() as view:
        return view.scheduling().downtime


def test_first_session_ends_the_downtime(owned):
    assert downtime_after(owned, DOWNTIME_MS_MAX) == Downtime(since_ms=NOW_MS, until_ms=NOW_MS + DOWNTIME_MS_MAX)


def test_longer_stop_is_an_ordinary_outage(owned):
    assert downtime_after(owned, DOWNTIME_MS_MAX + 1) is None


def test_paused_cluster_has_no_downtime(owned):
    owned.apply(PauseCluster(now_ms=NOW_MS))
    assert downtime_after(owned, 1000) is None
