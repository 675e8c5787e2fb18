"""The conversion completes the indexes that release 0.4.0 had not built yet."""

import pytest
from msgspec.structs import replace

from chaos.fuzz import invariants
from statemachine.dead.changes import unlist_run
from statemachine.model.records import AttemptOutcome
from statemachine.protocol import commands as c
from statemachine.protocol.codec import encode
from statemachine.store.apply_context import ApplyContext
from statemachine.store.checksums import Table
from statemachine.store.job_health import index_health, read_health
from statemachine.store.keys import pair_key
from statemachine.store.tables import DEAD_LIST_KEY, FIRST_GENERATION, slot_prefix
from statemachine.upgrade.version_3 import INDEXED_UNTIL_KEY, UNINDEXED_RUN_KEY
from tests.support.statemachine.driver import NOW_MS, Driver
from tests.support.statemachine.old_rows import clear_tables, convert_from, delete_rows, put_rows
from tests.support.statemachine.runs import claims, finish, manual, run_now

JOB_INDEXES = ("names", "team_names", "paused_jobs", "label_jobs", "health_jobs", "health_counts")
RUN_INDEXES = ("runs_by_state", "run_nodes")


@pytest.fixture(autouse=True)
def small_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("statemachine.upgrade.batches.BATCH_ROWS", 2)


@pytest.fixture
def jobs(owned: Driver) -> Driver:
    """Four jobs with labels: A is new, B is failing, C is paused and D is healthy."""
    for job_id in "ABCD":
        owned.put(job_id, labels={"id": job_id}, max_retries=0, first_due_ms=None)
    owned.apply(run_now("B", "x"), run_now("D", "x"), c.PauseJob(now_ms=NOW_MS, job_id="C"))
    owned.apply(finish(manual("B", "x"), AttemptOutcome.FAILED), finish(manual("D", "x")))
    owned.renew(renewal=1)
    put_rows(owned, "meta", {DEAD_LIST_KEY: encode((NOW_MS * 1000, ""))})
    return owned


def rows_of(driver: Driver, tables: tuple[str, ...]) -> list[dict[bytes, bytes]]:
    return [driver.table(table) for table in tables]


def test_jobs_of_version_1_are_found_by_name(jobs: Driver) -> None:
    expected = rows_of(jobs, JOB_INDEXES)
    clear_tables(jobs, *JOB_INDEXES)
    with jobs.machine.begin(write=True) as state:
        name = f"{slot_prefix(FIRST_GENERATION)}job_names".encode()
        job_names = Table("job_names", jobs.environment.open_db(name, txn=state.raw), [])
        for job_id in "ABCD":
            state.put(pair_key(f"job {job_id}", "t"), job_id.encode(), db=job_names)
    convert_from(jobs, 1, 4)
    assert rows_of(jobs, JOB_INDEXES) == expected


@pytest.mark.parametrize(("indexed_until", "missing"), [(b"A", "BCD"), (b"C", "D"), (b"\xff", "")])
def test_the_index_by_label_and_health_continues_where_it_stopped(
    jobs: Driver, indexed_until: bytes, missing: str
) -> None:
    expected = rows_of(jobs, JOB_INDEXES)
    delete_rows(jobs, "label_jobs", *(key for key in jobs.table("label_jobs") if chr(key[-1]) in missing))
    with jobs.machine.begin(write=True) as state:
        ctx = ApplyContext(state, state.tables, "")
        index_health(ctx, [(job, read_health(state, state.tables, job), "new") for job in map(ctx.job, missing)])
        ctx.flush()
    put_rows(jobs, "meta", {INDEXED_UNTIL_KEY: indexed_until})
    convert_from(jobs, 3, 4)
    assert rows_of(jobs, JOB_INDEXES) == expected
    assert INDEXED_UNTIL_KEY not in jobs.table("meta")


@pytest.mark.parametrize(("last_nonce", "found"), [(None, "abcd"), ("d", "abcd"), ("b", "ab")])
def test_runs_are_indexed_up_to_the_marker(owned: Driver, last_nonce: str | None, found: str) -> None:
    """The test also removes the rows after the marker, to show that those runs are not read."""
    owned.put("A", run_on={"zone": "moon"})
    for nonce in "abcd":
        owned.apply(run_now("A", nonce), c.CancelRun(now_ms=NOW_MS, run_id=manual("A", nonce)))
    clear_tables(owned, *RUN_INDEXES)
    markers = {} if last_nonce is None else {UNINDEXED_RUN_KEY: manual("A", last_nonce).encode()}
    put_rows(owned, "meta", {INDEXED_UNTIL_KEY: b"\xff", **markers})
    convert_from(owned, 1, 4, 5, 6)
    assert list(owned.table("runs_by_state")) == [f"cancelled\0{manual('A', nonce)}".encode() for nonce in found]
    assert UNINDEXED_RUN_KEY not in owned.table("meta")


def test_runs_are_found_by_node(jobs: Driver) -> None:
    expected = rows_of(jobs, RUN_INDEXES)
    clear_tables(jobs, *RUN_INDEXES)
    put_rows(jobs, "meta", {INDEXED_UNTIL_KEY: b"\xff"})
    convert_from(jobs, 1, 4)
    assert rows_of(jobs, RUN_INDEXES) == expected != [{}, {}]


@pytest.mark.parametrize(
    ("listed_from", "unstamped", "listed"),
    [(None, "abc", "abc"), ("c", "ab", "abc"), ("c", "a", "abc"), ("b", "abc", "a")],
    ids=["not begun", "half done", "a later death", "dismissed since"],
)
def test_dead_runs_join_the_dead_list_once(owned: Driver, listed_from: str | None, unstamped: str, listed: str) -> None:
    """All three runs die in the same millisecond."""
    owned.put("A", max_retries=0)
    run_ids = {nonce: manual("A", nonce) for nonce in "abc"}
    for nonce, run_id in run_ids.items():
        owned.apply(run_now("A", nonce))
        owned.apply(finish(run_id, AttemptOutcome.FAILED))
    stamp = owned.run(run_ids["c"]).death.stamp
    for run in [owned.run(run_ids[nonce]) for nonce in unstamped]:
        with owned.machine.begin(write=True) as state:
            unlist_run(ApplyContext(state, state.tables, ""), run)
        put_rows(owned, "runs", {run.run_id.encode(): encode(replace(run, death=None))})
    delete_rows(owned, "meta", DEAD_LIST_KEY)
    status = {} if listed_from is None else {DEAD_LIST_KEY: encode((stamp, run_ids[listed_from]))}
    put_rows(owned, "meta", {INDEXED_UNTIL_KEY: b"\xff", **status})
    convert_from(owned, 3, 4)
    with owned.read_view() as view:
        assert view.dead_list.count() == len(listed)
        assert all(view.dead_list.is_listed(view.run(run_ids[nonce])) for nonce in listed)
    assert owned.table("meta")[DEAD_LIST_KEY] == encode((stamp,))
    assert owned.apply(c.Redrive(now_ms=NOW_MS, run_id=run_ids["a"])).reply.code == "ok"
    with owned.read_view() as view:
        assert view.dead_list.count() == len(listed) - 1


def test_a_parent_is_not_listed_beside_its_node_runs(owned: Driver) -> None:
    owned.put("A", all_nodes=True, max_retries=0)
    [(_, node_run_id)] = claims(owned.apply(run_now("A", "x")))
    owned.apply(finish(node_run_id, AttemptOutcome.FAILED))
    put_rows(owned, "meta", {INDEXED_UNTIL_KEY: b"\xff", DEAD_LIST_KEY: encode((NOW_MS * 1000, "g"))})
    convert_from(owned, 3, 4)
    invariants.check(owned)
    with owned.read_view() as view:
        assert (view.run(manual("A", "x")).state, view.dead_list.count()) == ("dead", 1)
