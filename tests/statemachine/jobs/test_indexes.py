"""The job indexes."""

import pytest
from msgspec.structs import replace

from statemachine.model.job_spec import JobSource
from statemachine.model.targets import TaskTarget
from statemachine.protocol.commands import DeleteJob, PauseJob, ResumeJob
from statemachine.store.deleted_names import index_deleted, unindex_deleted
from tests.support.statemachine.driver import NOW_MS, Driver


def create_jobs(driver: Driver) -> None:
    for job_id in "ABCDE":
        driver.put(job_id)
    driver.apply(PauseJob(now_ms=NOW_MS, job_id="A"), PauseJob(now_ms=NOW_MS, job_id="B"))


def change_jobs(driver: Driver) -> None:
    assert driver.put("F", name="job E").code == "name_taken"
    assert driver.put("B", version=3, name="renamed").code == "ok"
    assert driver.put("G", name="job B").code == "ok"
    resume = ResumeJob(now_ms=NOW_MS, job_id="A", expected_version=2, first_due_ms=NOW_MS + 1000)
    changes = driver.apply(resume, PauseJob(now_ms=NOW_MS, job_id="C"), DeleteJob(now_ms=NOW_MS, job_id="D"))
    assert [reply.code for reply in changes.replies] == ["ok"] * 3


def test_indexes_follow_renames_pauses_and_deletes(driver: Driver) -> None:
    create_jobs(driver)
    change_jobs(driver)
    with driver.read_view() as view:
        index = view.job_index()
        assert [index.named(team, "job B") for team in ("t", None, "u")] == [["G"], ["G"], []]
        assert [job_id for _, job_id in index.by_name(None)] == ["A", "G", "C", "E", "B"]
        assert (list(index.paused()), index.paused_count()) == (["B", "C"], 2)


def test_names_that_sort_alike_are_distinct(driver: Driver) -> None:
    names = ["ab", "AB", "Ab", "😀" * 199 + "x", "😀" * 199 + "y"]
    for number, name in enumerate(names):
        assert driver.put(f"J{number}", name=name, team="😀" * 64).code == "ok"
        assert driver.put("again", name=name, team="😀" * 64).code == "name_taken"
    with driver.read_view() as view:
        assert [view.job_index().named(None, name) for name in names] == [[f"J{number}"] for number in range(5)]


@pytest.mark.parametrize("team", [None, "red"])
def test_name_order_in_both_directions(driver: Driver, team: str | None) -> None:
    for job_id, name in {"D": "b", "B": "a-b", "A": "a", "C": "AB"}.items():
        driver.put(job_id, name=name, team="red")
    with driver.read_view() as view:
        index = view.job_index()
        entries = list(index.by_name(team))
        assert entries == [index.name_entry(team, job_id) for job_id in "ABCD"]
        assert index.name_entry("blue", "A") is None
        assert list(index.by_name(team, descending=True)) == entries[::-1]
        assert list(index.by_name(team, b"a", entries[0][0])) == entries[1:3]
        assert list(index.by_name(team, b"a", descending=True)) == entries[2::-1]
        assert list(index.by_name(team, b"", entries[1][0], descending=True)) == entries[:1]
        assert list(index.by_name("re")) == list(index.by_name("x" * 1000, descending=True)) == []


def test_source_index_follows_updates_and_deletes(driver: Driver) -> None:
    def listed(source: str) -> list[str]:
        with driver.read_view() as view:
            return list(view.job_index().by_source(source))

    for job_id, name in (("A", "cron.d/a"), ("B", "cron.d/b"), ("C", "dkron")):
        assert driver.put(job_id, source=JobSource(name=name, keys=("k",))).code == "ok"
    assert (listed("cron.d/a"), listed("cron.d/"), listed("dkron"), listed("cron.d")) == (["A"], ["A", "B"], ["C"], [])
    driver.put("A", version=2, source=JobSource(name="dkron", keys=("k",)))
    driver.apply(DeleteJob(now_ms=NOW_MS, job_id="B"))
    assert (listed("dkron"), len(driver.table("source_jobs"))) == (["A", "C"], 2)


def test_deleted_jobs_are_found_by_name_newest_first(driver: Driver) -> None:
    for number, (job_id, team) in enumerate({"A": "t", "B": "u", "C": "t"}.items()):
        driver.put(job_id, name="report", team=team)
        driver.apply(DeleteJob(now_ms=NOW_MS + number, job_id=job_id))
    driver.put("D", name="report")
    with driver.read_view() as view:
        found = [[job.job_id for job in view.deleted_jobs(team, "report")] for team in ("t", None, "v")]
        assert found == [["C", "A"], ["C", "A", "B"], []]
        assert not list(view.deleted_jobs(None, "Report"))


def test_finished_calls_of_tasks_are_not_indexed_by_name(driver: Driver) -> None:
    driver.put("A", target=TaskTarget(application="shop", task="a"))
    driver.apply(DeleteJob(now_ms=NOW_MS, job_id="A"))
    with driver.read_view() as view:
        [deleted] = view.deleted_jobs("t", "job A")
    with driver.machine.begin(write=True) as state:
        unindex_deleted(state, state.tables, finished := replace(deleted, job_id="B", is_completed=True))
        index_deleted(state, state.tables, finished)
    assert list(driver.table("deleted_names").values()) == [b"A"]
