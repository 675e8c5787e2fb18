"""The indexes by health and label, compared with a recount."""

from collections import Counter
from itertools import product
from random import Random

import pytest
from msgspec.structs import replace

from chaos.fuzz import invariants
from statemachine.model.health import HEALTHS
from statemachine.model.records import AttemptOutcome
from statemachine.protocol import commands as c
from statemachine.queries import job_filters
from statemachine.queries.read_view import ReadView
from tests.support.marks import long_cases
from tests.support.statemachine.driver import NOW_MS, Driver, fire, scratch_driver, skipped, tick
from tests.support.statemachine.runs import finish, manual, open_node, run_now

TEAMS = ("red", "redder")
LABELS = ({}, {"env": "prod"}, {"env": "test", "é" * 256: "é" * 256}, {"env": "", "tier": "gold"}, {"tier": "prod"})
SELECTORS = ((), (("env", "prod"),), (("env", None),), (("env", None), ("tier", "gold")), (("nope", None),))
HEALTH_FILTERS = ((), ("failing",), ("late", "paused"), ("new",), ("healthy", "failing"))


def start(driver: Driver) -> None:
    open_node(driver, slots=100)
    driver.own_all()


def change_a_job(driver: Driver, random: Random, step: int) -> None:
    job_id = f"J{random.randrange(16):02}"
    with driver.read_view() as view:
        job = view.job(job_id)
    action = "put" if job is None else random.choice(("put", "run", "run", "run", "miss", "pause", "resume", "delete"))
    if action == "put":
        fields = {"team": TEAMS[int(job_id[1:]) % 2], "max_retries": step % 2, "pause_on_failure": step % 3 or None}
        version = 1 if job is None else job.version + 1
        driver.put(job_id, version=version, labels=random.choice(LABELS), first_due_ms=NOW_MS, **fields)
    elif action == "run":
        driver.apply(run_now(job_id, str(step)))
        driver.apply(
            finish(manual(job_id, str(step)), random.choice((AttemptOutcome.SUCCEEDED, AttemptOutcome.FAILED)))
        )
    elif action == "miss":
        driver.apply(
            fire(tick(NOW_MS, job_id=job_id, version=job.version, runs=(), skips=(skipped(NOW_MS, NOW_MS, 1),)))
        )
    elif action == "pause":
        driver.apply(c.PauseJob(now_ms=NOW_MS, job_id=job_id))
    elif action == "resume":
        driver.apply(
            c.ResumeJob(now_ms=NOW_MS, job_id=job_id, expected_version=job.version, first_due_ms=job.first_due_ms)
        )
    elif step % 3 == 0:
        driver.apply(c.DeleteJob(now_ms=NOW_MS, job_id=job_id))


def compare_with_recount(view: ReadView, after_id: str | None) -> None:
    index = view.job_index()
    for team in (None, *TEAMS):
        jobs = view.jobs(team, limit=None)
        health = {job.job_id: view.job_health(job) for job in jobs}
        assert Counter(index.health_counts(team)) == Counter(health.values())
        unfinished = {job.job_id for job in jobs if not view.is_finished(job)}
        assert unfinished <= {one for one in index.maybe_unfinished() if index.is_live(team, one)} <= set(health)
        assert index.unfinished_count() >= len(unfinished)
        for labels, healths in product(SELECTORS, HEALTH_FILTERS):
            expected = [
                job.job_id
                for job in jobs
                if job.job_id > (after_id or "")
                and health[job.job_id] in (healths or HEALTHS)
                and all(name in job.labels and value in (None, job.labels[name]) for name, value in labels)
            ]
            found = dict(index.matching(team, labels, healths, after_id))
            candidates = [job_id for job_id, is_candidate in found.items() if is_candidate]
            assert list(found) == sorted(found) and set(found) <= set(health)
            assert set(expected) <= set(candidates)
            if not {"new", "healthy"} & set(healths):
                assert candidates == expected
        used = {(name, value) for name in index.label_names(team) for value in index.label_values(team, name)}
        assert used == {label for job in jobs for label in job.labels.items()}


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, *long_cases(1, 2, 3)])
def test_random_changes(seed: int) -> None:
    random = Random(seed)
    with scratch_driver() as driver:
        start(driver)
        for step in range(100):
            change_a_job(driver, random, step)
            if random.random() < 0.4:
                driver.renew(renewal=step + 1)
            invariants.check_health_and_labels(driver)
            if step % 10 == 9:
                with driver.read_view() as view:
                    compare_with_recount(view, random.choice((None, "J05")))


def test_the_failure_of_a_deleted_job_is_read_from_its_run() -> None:
    with scratch_driver() as driver:
        start(driver)
        driver.put(max_retries=0)
        driver.apply(run_now("A", "x"))
        driver.apply(replace(finish(manual("A", "x"), AttemptOutcome.FAILED), detail="HTTP 503"))
        driver.renew(renewal=1)
        driver.apply(c.DeleteJob(now_ms=NOW_MS, job_id="A"))
        with driver.read_view() as view:
            error = view.last_error("A", "failing", view.job_stats("A"))
    assert error is not None and (error.run_id, error.reason, error.detail) == (manual("A", "x"), "failed", "HTTP 503")


def test_a_label_with_many_values_is_scanned_for(owned: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(job_filters, "MERGED_VALUES_MAX", 1)
    owned.renew(renewal=1)
    for job_id, labels in (("A", {"id": "1"}), ("B", {}), ("C", {"id": "2"})):
        owned.put(job_id, labels=labels)
    with owned.read_view() as view:
        assert list(view.job_index().matching(None, [("id", None)])) == [("A", True), ("B", True), ("C", True)]
        assert list(view.job_index().matching("x" * 1000, [("id", "1")], ["late"], "x" * 1000)) == []
