"""The history of job pauses, cluster pauses and outages, and the caller of each pause."""

from itertools import pairwise

import pytest

from statemachine.model.limits import (
    INTERRUPTION_REASON_LENGTH_MAX,
    INTERRUPTIONS_KEPT_MAX,
    OUTAGE_MIN_MS,
    OUTAGES_KEPT_MAX,
)
from statemachine.model.records import Interruption
from statemachine.protocol import commands as c
from statemachine.protocol.codec import encode_command
from tests.support.statemachine.driver import NOW_MS, Driver, put_job, scratch_driver


def by_alice(command: c.Command) -> c.Audited:
    return c.Audited(now_ms=command.now_ms, caller_id="T", caller="alice", address="", command=encode_command(command))


def test_pauses_are_recorded() -> None:
    with scratch_driver() as driver:
        driver.put("A", first_due_ms=None)
        pauses = (c.PauseJob(now_ms=NOW_MS, job_id="A", reason="x"), c.PauseCluster(now_ms=NOW_MS, reason="y"))
        driver.apply(*map(by_alice, pauses))
        with driver.read_view() as view:
            assert view.job("A").paused_by == view.scheduling().pause.by == "token:*/alice"
        driver.apply(
            c.ResumeJob(now_ms=NOW_MS + 1, job_id="A", expected_version=2, first_due_ms=None),
            c.ResumeCluster(now_ms=NOW_MS + 1),
        )
        assert driver.apply(put_job("A", version=4, first_due_ms=None)).reply.code == "ok"
        with driver.read_view() as view:
            assert view.job("A").paused_by is None
            kept = (*view.job("A").interruptions, *view.cluster_pauses())
    period = {"since_ms": NOW_MS, "until_ms": NOW_MS + 1, "by": "token:*/alice"}
    both = (
        Interruption(kind="job_paused", reason="x", **period),
        Interruption(kind="cluster_paused", reason="y", **period),
    )
    assert kept == both


def test_a_caller_does_not_carry_over_to_the_next_command(driver: Driver) -> None:
    driver.put("A")
    driver.apply(by_alice(c.PauseCluster(now_ms=NOW_MS)), c.PauseJob(now_ms=NOW_MS, job_id="A"))
    with driver.read_view() as view:
        assert view.job("A").paused_by is None


def test_only_the_last_pauses_are_kept(driver: Driver) -> None:
    for now_ms in range(NOW_MS, NOW_MS + INTERRUPTIONS_KEPT_MAX + 1):
        driver.apply(c.PauseCluster(now_ms=now_ms, reason="x" * 250), c.ResumeCluster(now_ms=now_ms))
    with driver.read_view() as view:
        kept = view.cluster_pauses()
    assert (len(kept), kept[0].since_ms) == (INTERRUPTIONS_KEPT_MAX, NOW_MS + 1)
    assert len(kept[0].reason) == INTERRUPTION_REASON_LENGTH_MAX


def test_a_new_job_cannot_claim_a_pause(driver: Driver) -> None:
    assert driver.put("A", paused_by="alice").code == "malformed"
    assert driver.put("A", interruptions=(Interruption(kind="job_paused", since_ms=0),)).code == "malformed"


def test_the_last_long_steps_of_the_clock_are_kept_as_outages() -> None:
    times_ms = [NOW_MS + number * OUTAGE_MIN_MS for number in range(OUTAGES_KEPT_MAX + 2)]
    with scratch_driver() as driver:
        driver.open()
        for renewal, now_ms in enumerate([*times_ms, times_ms[-1] + OUTAGE_MIN_MS - 1], 1):
            driver.renew(renewal=renewal, now_ms=now_ms)
        with driver.read_view() as view:
            kept = [(outage.since_ms, outage.until_ms) for outage in view.outages()]
    assert kept == list(pairwise(times_ms[1:]))


@pytest.mark.parametrize(("pause_ms", "is_outage"), [(2000, True), (60_000, False)])
def test_a_short_outage_is_recorded_if_a_timed_pause_ends_in_it(owned: Driver, pause_ms: int, is_outage: bool) -> None:
    """The job's ticks from then on are missed, although it had none in the `due` index."""
    owned.put("A")
    owned.apply(c.SetClock(now_ms=NOW_MS), c.PauseJob(now_ms=NOW_MS, job_id="A", until_ms=NOW_MS + pause_ms))
    owned.apply(c.SetClock(now_ms=NOW_MS + OUTAGE_MIN_MS))
    with owned.read_view() as view:
        assert bool(view.outages()) is is_outage
