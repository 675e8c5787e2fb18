"""A run's fate depends only on its own attempts. Whole nodes run in virtual time, with the default backoff."""

from collections import Counter
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from executor.base.interface import Outcome, OutcomeKind
from statemachine.model.targets import HttpTarget
from tests.support.marks import example_count
from tests.support.node.memory_cluster import three_nodes
from tests.support.node.site import DOWN, OK, RESET, Site, refusal

pytestmark = pytest.mark.slow

OUTAGE_ANSWERS = (refusal(502), refusal(503), refusal(504), RESET)
TIMEOUT = Outcome(kind=OutcomeKind.TIMED_OUT, detail="no response", is_unconfirmed=True)
FAILURES = (DOWN, refusal(429), refusal(429, retry_after_s=3), refusal(500), TIMEOUT, *OUTAGE_ANSWERS)
QUICK = {"backoff_base_s": 0.2, "backoff_max_s": 0.5, "lease_s": 10, "timeout_s": 1}


@pytest.fixture
def site(tmp_path, size):
    with closing((created := Site(tmp_path, size)).cluster):
        yield created


def test_handler_that_crashes_after_its_work_executes_once(site):
    site.answer = lambda _: refusal(502)
    site.create(1, max_retries=0)
    site.cluster.run(200)
    assert site.calls.total() == 1


def test_router_that_gives_up_on_long_work_causes_one_execution_for_each_run(site):
    site.answer, site.failure_s = lambda _: refusal(503), 5
    site.create(1, expressions=("@every 30s",), overlap_policy="skip", max_retries=0)
    site.cluster.run(100)
    assert list(site.executions.values()) == [1, 1, 1, 1]


def test_rate_limit_of_one_customer_delays_no_other(site):
    site.answer = lambda call: refusal(429, retry_after_s=3600) if call.job_id.startswith("a") else OK
    site.create(5, target=HttpTarget(url="http://api.test/sync?customer=a"))
    site.cluster.run(5)
    site.create(10, "b", target=HttpTarget(url="http://api.test/sync?customer=b"))
    site.cluster.run(60)
    assert [run.started_ms - run.due_ms < 100 for run in site.runs("b")] == [True] * 10
    assert [site.executions[run.run_id] for run in site.runs("a")] == [1] * 5


def test_outage_of_one_path_is_outlasted_while_another_is_called(site):
    site.answer = lambda call: refusal(503) if call.job_id.startswith("billing") and site.cluster.now_s < 135 else OK
    site.create(1, "search", expressions=("@every 2s",))
    site.create(20, "billing", max_retries=3)
    site.cluster.run(180)
    assert [run.state for run in site.runs("billing")] == ["succeeded"] * 20


@pytest.mark.parametrize("failure", [RESET, refusal(504)], ids=["reset", "504"])
def test_outage_that_shows_as_unconfirmed_calls_is_outlasted(site, failure):
    site.answer = lambda _: failure if site.cluster.now_s < 115 else OK
    site.create(10, max_retries=3)
    site.cluster.run(180)
    assert [run.state for run in site.runs()] == ["succeeded"] * 10


@pytest.mark.parametrize("failure", [RESET, refusal(500)], ids=["reset", "500"])
def test_resets_do_not_use_up_the_places_of_a_group(site, failure):
    site.call_s, site.answer = 0.1, lambda _: OK if site.calls.total() % 50 else failure
    site.create_group("g", max_concurrent=4)
    site.create(600, group="g", max_retries=3)
    site.cluster.run(35)
    assert len(site.delivered) == 600


@three_nodes
def test_locked_call_whose_node_is_lost_is_not_repeated_before_its_timeout(site):
    site.call_s = 100
    site.create(1, overlap_policy="skip", timeout_s=200)
    site.cluster.run(10)
    site.cluster.crash(site.runs()[0].node, 5)
    site.cluster.run(200)
    (first_s, _), (second_s, _) = site.delivered
    assert second_s - first_s >= 200


scripts = st.lists(st.sampled_from(FAILURES), min_size=1, max_size=8)
jobs = st.fixed_dictionaries(
    {
        "max_retries": st.integers(0, 2),
        "outage_retries": st.none() | st.integers(0, 3),
        "delivery": st.sampled_from(["at_least_once", "at_most_once"]),
        "group": st.sampled_from([None, "throttle"]),
    }
)


def outage_retries_of(job):
    default = 7 if job["max_retries"] and job["delivery"] == "at_least_once" else 0
    return default if job["outage_retries"] is None else job["outage_retries"]


def is_free(job, failure):
    return failure.is_unsent or (failure.status == 429 and job["delivery"] == "at_least_once")


def survives(job, script):
    """Return whether the rules let a run outlast these failures."""
    counted = [failure for failure in script if not is_free(job, failure)]
    beyond_retries = counted[job["max_retries"] :]
    return len(beyond_retries) <= outage_retries_of(job) and all(
        any(failure is answer for answer in OUTAGE_ANSWERS) for failure in beyond_retries
    )


def run_beside(subject, script, neighbours):
    """Run a one-off whose target recovers after `script`, beside jobs on the same host that fail for ever.

    Return the run, and for each job ID its calls that the rules count.
    """
    counted = Counter()
    definitions = {"subject0": subject} | {f"other{number}-0": job for number, (job, _) in enumerate(neighbours)}
    loops = {f"other{number}-0": loop for number, (_, loop) in enumerate(neighbours)}
    with TemporaryDirectory() as root, closing((site := Site(Path(root), size=3)).cluster):

        def answer(call):
            position = site.calls[call.job_id] - 1
            if loop := loops.get(call.job_id):
                outcome = loop[position % len(loop)]
            else:
                outcome = script[position] if position < len(script) else OK
            counted[call.job_id] += not is_free(definitions[call.job_id], outcome)
            return outcome

        site.answer = answer
        site.create_group("throttle", max_concurrent=2)
        for job_id, job in definitions.items():
            site.create(1, job_id.removesuffix("0"), **job, **QUICK)
        for _ in range(60):
            site.cluster.run(5)
            if site.runs("subject")[0].finished_ms and site.runs("subject")[0].state != "retrying":
                break
        return site.runs("subject")[0], counted, definitions


@settings(max_examples=example_count(15), deadline=None, derandomize=True)
@given(jobs, scripts, st.lists(st.tuples(jobs, scripts), max_size=6))
def test_no_run_is_executed_more_often_than_the_rules_allow(subject, script, neighbours):
    _, counted, definitions = run_beside(subject, script, neighbours)
    for job_id, job in definitions.items():
        assert counted[job_id] <= job["max_retries"] + outage_retries_of(job) + 1


@settings(max_examples=example_count(15), deadline=None, derandomize=True)
@given(jobs, scripts, st.lists(st.tuples(jobs, scripts), min_size=1, max_size=12))
def test_other_jobs_never_change_whether_a_one_off_succeeds(subject, script, neighbours):
    run, _, _ = run_beside(subject, script, neighbours)
    assert run.state == ("succeeded" if survives(subject, script) else "dead")
