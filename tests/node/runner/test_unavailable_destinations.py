"""Whole nodes, in virtual time, against a destination that is down, sheds load or is partly broken."""

import asyncio
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from executor.base.interface import Assignment, Outcome
from node.runner.concurrency_limit import WINDOW_INITIAL
from statemachine.model.targets import HttpTarget
from statemachine.protocol.codec import encode_command
from statemachine.protocol.commands import CancelRun
from tests.support.node.memory_cluster import three_nodes
from tests.support.node.site import DOWN, OK, Site, refusal
from tests.support.statemachine.runs import run_now


@pytest.fixture
def site(tmp_path: Path, size: int) -> Iterator[Site]:
    with closing((created := Site(tmp_path, size)).cluster):
        yield created


@three_nodes
@pytest.mark.slow
@pytest.mark.parametrize("down_s", [110, pytest.param(3600, marks=pytest.mark.long)])
def test_one_offs_arrive_within_30_s_of_the_end_of_an_outage(site: Site, down_s: int) -> None:
    site.answer = lambda _: DOWN
    site.create(50)
    site.cluster.run(20)
    first_calls = site.calls.total()
    site.cluster.crash("n1", 10)
    site.cluster.run(down_s - 20)
    assert site.calls.total() - first_calls <= down_s / 4
    site.answer = lambda _: OK
    site.cluster.run(30)
    assert len(site.delivered) == len({job_id for _, job_id in site.delivered}) == 50


@pytest.mark.slow
@pytest.mark.parametrize(
    ("failure", "limit", "window_s"),
    [(refusal(429), 10, 1), (refusal(429, retry_after_s=5), 30, 5), (refusal(503), 2, 0.2)],
)
def test_excess_of_a_burst_is_delivered(site: Site, failure: Outcome, limit: int, window_s: float) -> None:
    def answer(_: Assignment) -> Outcome:
        return OK if sum(site.cluster.now_s - at_s < window_s for at_s, _ in site.delivered) < limit else failure

    site.answer = answer
    site.create(120, backoff_base_s=1, backoff_max_s=2, outage_retries=100)
    site.cluster.run(1.5 * 120 / limit * window_s + 2)
    assert len(site.delivered) == 120
    assert site.calls.total() < 4 * 120


@three_nodes
@pytest.mark.slow
def test_refused_runs_do_not_return_at_one_instant(site: Site) -> None:
    """A server that takes one call at a time would accept one run of each round."""

    def answer(_: Assignment) -> Outcome:
        is_busy = any(site.cluster.now_s - at_s < 0.08 for at_s, _ in site.delivered)
        return refusal(429) if is_busy else OK

    site.answer, site.call_s = answer, 0.08
    site.create(40, backoff_base_s=0.2, backoff_max_s=0.2)
    site.cluster.run(14)
    assert len(site.delivered) == 40


@three_nodes
@pytest.mark.slow
@pytest.mark.parametrize(("call_s", "delivered_min"), [(0.2, 40), (1, 2 * 6)])
def test_flapping_destination_gets_calls_whenever_it_is_up(site: Site, call_s: float, delivered_min: int) -> None:
    """Only the probes get through if their answers arrive when the destination is down again."""
    site.call_s, site.answer = call_s, lambda _: OK if site.cluster.now_s % 4 < 1 else DOWN
    site.create(40)
    site.cluster.run(2 + 6 * 4)
    assert len(site.delivered) >= delivered_min


@pytest.mark.parametrize("failure", [DOWN, refusal(429)])
def test_verification_does_not_count_refused_calls_as_done(site: Site, failure: Outcome) -> None:
    site.answer = lambda _: failure
    site.create(30)
    site.create(10, "b", run_timeout_s=2)
    site.cluster.run(8)
    page, _ = site.cluster.wait_for(site.cluster.serving[0].node.service.verification.page())
    assert (page.due, page.results.succeeded, page.results.dead, page.results.waiting) == (40, 0, 10, 30)
    assert page.pending == {"destination_unavailable": 30}


def suggests_a_run(site: Site, **question: Any) -> bool:
    found, _ = site.cluster.wait_for(site.cluster.serving[0].node.service.explanations.explain("a0", **question))
    return any(command.startswith("horae job run") for finding in found.findings for command in finding.commands)


@pytest.mark.parametrize("failure", [DOWN, refusal(500)], ids=["waiting", "retrying"])
def test_explain_suggests_no_second_run_of_an_unfinished_one_off(site: Site, failure: Outcome) -> None:
    site.answer = lambda _: failure
    site.create(1, max_retries=9)
    site.cluster.run(3)
    assert not suggests_a_run(site)
    (run,), node, now_ms = site.runs(), site.cluster.serving[0], site.cluster.now_ms
    site.cluster.apply(node, encode_command(CancelRun(now_ms=now_ms, run_id=run.run_id)))
    site.cluster.run(1)
    assert suggests_a_run(site) and suggests_a_run(site, at_ms=run.due_ms)
    site.cluster.apply(node, encode_command(run_now("a0", "1", now_ms=now_ms)))
    assert not suggests_a_run(site) and not suggests_a_run(site, at_ms=run.due_ms)


@three_nodes
@pytest.mark.slow
@pytest.mark.parametrize("max_concurrent", [None, pytest.param(60, marks=pytest.mark.long)])
def test_a_group_whose_rate_exceeds_its_targets_keeps_the_target_busy(site: Site, max_concurrent: int | None) -> None:
    site.workers = asyncio.Semaphore(2)
    site.create_group("g", max_per_s=50, max_concurrent=max_concurrent)
    site.create(300, group="g")
    site.cluster.run(2 + 1.5 * 30)
    assert len(site.delivered) == 300


def test_spellings_of_a_host_share_one_limit(site: Site) -> None:
    for path, host in zip("abcd", ("h", "H:443", "h.", "h.:443"), strict=True):
        site.create(30, path, target=HttpTarget(url=f"https://{host}/"))
    site.cluster.run(3)
    before_any_answer = sum(at_s < site.delivered[0][0] + 0.19 for at_s, _ in site.delivered)
    assert before_any_answer <= WINDOW_INITIAL


@pytest.mark.slow
def test_broken_path_uses_its_retries_and_delays_no_other(site: Site) -> None:
    site.answer = lambda assignment: refusal(503) if assignment.job_id.startswith("a") else OK
    site.create(1, "b", expressions=("@every 1s",))
    site.create(8, max_retries=1, outage_retries=2, backoff_base_s=1)
    site.cluster.run(25)
    assert [(run.state, run.retries) for run in site.runs()] == [("dead", 3)] * 8
    assert max(run.started_ms - run.due_ms for run in site.runs("b") if run.started_ms) < 100


@three_nodes
@pytest.mark.slow
def test_recurring_jobs_only_probe_and_keep_their_recent_ticks(site: Site) -> None:
    site.answer = lambda _: DOWN
    site.create(8, expressions=("@every 4s",), misfire_grace_s=1)
    site.cluster.run(20)
    site.calls.clear()
    site.cluster.run(30)
    assert site.calls.total() <= 12
    site.answer = lambda _: OK
    recovered_ms = site.cluster.now_ms
    site.cluster.run(20)
    assert min(run.due_ms for run in site.runs() if run.state == "succeeded") > recovered_ms - 4000
