"""The conversion of the state from before cluster versions: a stored cluster, and rows that it does not have."""

from contextlib import closing
from typing import Any

import lmdb
import msgspec
import pytest

from node.base.access_keys import parse_token, token_matches
from node.base.encryption import SecretCipher
from node.base.keyring import KeyStore, read_keyring
from statemachine.access.audit_actor import actor_of
from statemachine.access.grants import missing_grant, require_tokens
from statemachine.model.limits import AUDIT_KEPT_MS
from statemachine.model.records import AttemptOutcome, RunState
from statemachine.protocol import commands as c
from statemachine.protocol.codec import decode_job, decode_run, encode_command
from statemachine.store.errors import CorruptState
from statemachine.store.expired_ticks import UNTRACKED
from statemachine.store.job_rows import pack_row
from statemachine.store.keys import U64, pair_key, run_id_of
from statemachine.upgrade import unversioned
from tests.support.statemachine.driver import NOW_MS, Driver, fire, put_job, scratch_driver, tick
from tests.support.statemachine.unversioned import Rows, Successor, check_state, convert_rows, unfinished_runs
from tests.support.upgrade.data_sets import DataSet

DATA = DataSet("unversioned")
FACTS = DATA.facts
RUN_ID = run_id_of("A", NOW_MS)


@pytest.fixture(scope="module")
def stored(tmp_path_factory: pytest.TempPathFactory) -> Rows:
    """The rows of the member that had applied the most entries."""
    folder = tmp_path_factory.mktemp("old")
    DATA.unpack_directories(folder)
    node = max(DATA.applied_indexes, key=DATA.applied_indexes.get)
    with closing(lmdb.open(str(folder / node / "db"), max_dbs=128)) as environment, environment.begin() as raw:
        generation = U64.unpack(raw.get(b"generation", db=environment.open_db(b"state/meta", txn=raw)))[0]
        prefix = b"state/%08d/" % (2 - generation % 2)
        names = [name for name, _ in raw.cursor() if name.startswith(prefix)]
        return {name[len(prefix) :].decode(): dict(raw.cursor(environment.open_db(name, txn=raw))) for name in names}


@pytest.fixture
def converted(driver: Driver, stored: Rows) -> Driver:
    convert_rows(driver, stored)
    return driver


def old_fields(value: bytes) -> list[Any]:
    fields: list[Any] = msgspec.msgpack.decode(value[1:])
    return fields


def test_every_record_and_index_row_is_kept(converted: Driver, stored: Rows) -> None:
    check_state(converted)
    assert converted.index == max(FACTS["applied_indexes"].values())
    rekeyed = {"job_names": "names", **{name: name for name in ("token_names", "waiting", "outbox_counts")}}
    for name, rows in stored.items():
        if name in rekeyed:
            assert len(converted.table(rekeyed[name])) == len(rows), name
        elif name == "due":  # The middle of a key was the job's bucket.
            assert {key[:8] + key[10:] for key in converted.table(name)} == {key[:8] + key[10:] for key in rows}
        elif name not in ("meta", "ended", "results", "rotation", "targets", "teams"):
            assert converted.table(name).keys() == rows.keys(), name
    for key, value in stored["runs"].items():
        assert old_fields(converted.table("runs")[key])[:25] == old_fields(value)[:25]


def test_the_result_does_not_depend_on_the_batches(
    converted: Driver, stored: Rows, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(unversioned, "BATCH_ROWS", 1)
    with scratch_driver() as other:
        convert_rows(other, stored)
        check_state(other)
        for name in ("jobs", "runs", "team_use", "sessions", "health_counts", "dead_slices", "meta"):
            assert other.table(name) == converted.table(name), name


@pytest.mark.slow
def test_the_unfinished_runs_end(converted: Driver) -> None:
    before = unfinished_runs(converted)
    assert {run.state for run in before} >= {RunState.QUEUED, RunState.RUNNING, RunState.RETRYING}
    successor = Successor(converted)
    successor.take_over()
    successor.finish_runs()
    assert unfinished_runs(converted) == []
    for run in before:
        ended = converted.run(run.run_id)
        assert ended.token >= run.token
        assert ended.state is RunState.SUCCEEDED or run.delivery == "at_most_once" or run.stop is not None


def test_pauses_and_the_untracked_time_are_recorded(converted: Driver) -> None:
    assert decode_job(converted.table("jobs")[FACTS["job_ids"]["paused"].encode()]).change == "pause"
    with converted.read_view() as view:
        assert view.tick_index().expired(UNTRACKED) == [(0, view.clock_ms())]


def test_dead_runs_can_be_redriven(converted: Driver) -> None:
    successor = Successor(converted)
    successor.take_over()
    dead = [run for run in map(decode_run, converted.table("runs").values()) if run.state is RunState.DEAD]
    codes = [successor.apply(c.Redrive(now_ms=successor.now_ms, run_id=run.run_id)).code for run in dead]
    assert set(codes) == {"ok", "unknown_job"}
    check_state(converted)
    assert len(converted.table("dead_slices")) == codes.count("unknown_job")


def test_jobs_keep_their_target_types_when_tokens_are_required(converted: Driver) -> None:
    with converted.machine.begin(write=True) as state:
        require_tokens(state, state.tables)
        jobs = [decode_job(value) for _, value in state.cursor(db=state.tables.jobs)]
        assert {job.target_type for job in jobs} == {"noop", "http", "command", "container"}
        assert not any(missing_grant(state, state.tables, job) for job in jobs)


def test_tokens_authenticate_and_keep_their_names(converted: Driver) -> None:
    parsed = parse_token(text := FACTS["tokens"]["search-editor"])
    assert parsed is not None
    with converted.read_view() as view:
        token = view.token(parsed.token_id)
    assert token is not None and token_matches(text, token.digest)
    create = c.CreateToken(now_ms=NOW_MS, token=msgspec.structs.replace(token, token_id="other"))
    assert Successor(converted).apply(create).code == "token_name_taken"
    assert Successor(converted).apply(c.RevokeToken(now_ms=NOW_MS, token_id=token.token_id)).code == "ok"
    assert Successor(converted).apply(create).code == "ok"


def test_secrets_decrypt_with_the_same_secret_file(converted: Driver) -> None:
    keys = KeyStore(read_keyring(DATA.secret_file))
    with converted.read_view() as view:
        values = {
            one.team: SecretCipher(keys).decrypt(one) for one in view.secrets(None, None) if one.name == "api-key"
        }
        assert sum(view.secrets_by_key().values()) == len(converted.table("secrets"))
        assert keys.missing(view.secrets_by_key()) == {}
    assert values == FACTS["secret_values"]


# Rows written by hand


def row(*fields: Any) -> bytes:
    return b"\x01" + msgspec.msgpack.encode(fields)


def job_row(**changes: Any) -> bytes:
    fields = {
        "job_id": "A",
        "name": "job A",
        "team": "t",
        "expressions": ["@every 1s"],
        "run_at_ms": None,
        "tz": "UTC",
        "target": {"type": "noop"},
        "args": b"null",
        "timeout_s": 60.0,
        "max_retries": 3,
        "backoff_base_s": 10.0,
        "backoff_multiplier": 2.0,
        "backoff_max_s": 3600.0,
        "backoff_jitter": 0.1,
        "priority": 5,
        "overlap_policy": "allow",
        "misfire_policy": "skip",
        "misfire_grace_s": 60.0,
        "jitter_s": 0.0,
        "dst_gap": "after",
        "dst_fold": "default",
        "starts_at_ms": None,
        "ends_at_ms": None,
        "labels": {},
        "version": 1,
        "created_ms": 1000,
        "updated_ms": 1000,
        "deleted_ms": None,
        "first_due_ms": NOW_MS,
        "run_on": {},
        "paused_ms": None,
        "pause_reason": None,
        "max_runs": None,
    }
    return row(*(fields | changes).values())


def run_row(due_ms: int = NOW_MS, **changes: Any) -> bytes:
    fields = {
        "run_id": run_id_of("A", due_ms),
        "job_id": "A",
        "job_version": 1,
        "team": "t",
        "kind": "scheduled",
        "due_ms": due_ms,
        "release_ms": due_ms,
        "priority": 5,
        "state": "queued",
        "reason": None,
        "attempt": 1,
        "attempts_max": 4,
        "token": 0,
        "node": None,
        "session": None,
        "ahead": False,
        "args": None,
        "created_ms": due_ms,
        "claimed_ms": None,
        "started_ms": None,
        "finished_ms": None,
        "retry_at_ms": None,
        "until_ms": None,
        "count": 1,
        "log_bytes": None,
        "attempts": [],
        "exclusive": False,
        "lease": None,
        "lane": b"\x04\x00",
        "run_on": {},
    }
    return row(*(fields | changes).values())


def old_state(job: bytes, *runs: bytes, **tables: dict[bytes, bytes]) -> Rows:
    """Return a state with job A, its ticks `runs`, and a session of n1."""
    fields = list(map(old_fields, runs))
    dead = sum(run[8] == "dead" for run in fields)
    counters = row(0, 0, 0, dead, 0, 0, 0, 1, {}, {"t": dead})
    return {
        "meta": {b"applied_index": U64.pack(7), b"clock": U64.pack(NOW_MS), b"counters": counters},
        "sessions": {b"n1": row("n1", 1, True, "", "", 10, 10, 0, 0, 0, NOW_MS, NOW_MS, "0.1.0", "2026a")},
        "jobs": {b"A": job},
        "job_stats": {b"A": row(0, dead)},
        "runs": {run[0].encode(): value for run, value in zip(fields, runs, strict=True)},
        "job_runs": {b"A\0s" + U64.pack(run[5]): pack_row(run[2], run[5] + 1000) for run in fields},
        **tables,
    }


def run_to_end(driver: Driver, rows: Rows) -> None:
    convert_rows(driver, rows)
    successor = Successor(driver)
    successor.take_over()
    successor.finish_runs()


def test_a_state_without_a_session_is_empty(driver: Driver) -> None:
    convert_rows(driver, {"meta": {b"applied_index": U64.pack(1)}})
    check_state(driver)
    assert driver.index == 1


@pytest.mark.parametrize("damaged", [b"\x02" + job_row()[1:], job_row()[:-3], job_row(name=7)])
def test_a_damaged_record_is_reported(driver: Driver, damaged: bytes) -> None:
    with pytest.raises(CorruptState, match="Job"):
        convert_rows(driver, old_state(damaged))


@pytest.mark.parametrize(("cwd", "kept"), [(None, "/"), ("/srv", "/srv")])
def test_a_command_keeps_its_directory_and_its_literal_text(driver: Driver, cwd: str | None, kept: str) -> None:
    convert_rows(driver, old_state(job_row(target={"type": "command", "argv": ["echo", "${run:due_at}"], "cwd": cwd})))
    job = decode_job(driver.table("jobs")[b"A"])
    assert (msgspec.to_builtins(job.target)["cwd"], job.has_run_values, job.interval_mode) == (kept, False, "epoch")


@pytest.mark.parametrize(("max_retries", "state"), [(0, RunState.DEAD), (1, RunState.SUCCEEDED)])
def test_a_claim_that_may_have_started_is_repeated_only_with_retries(
    driver: Driver, max_retries: int, state: RunState
) -> None:
    claim = run_row(state="claimed", token=4, node="n1", session=1, claimed_ms=NOW_MS, attempts_max=1 + max_retries)
    run_to_end(driver, old_state(job_row(max_retries=max_retries), claim))
    run = driver.run(RUN_ID)
    assert (run.state, run.attempts[0].outcome, run.token) == (state, AttemptOutcome.LOST, 4 + max_retries)


def test_a_retry_continues_its_backoff_and_explains_the_failure(driver: Driver) -> None:
    attempts = [[1, "n1", "failed", 500, "HTTP 500", NOW_MS, NOW_MS], [2, "n1", "lost"]]
    run_to_end(driver, old_state(job_row(), run_row(attempt=3, token=2, attempts=attempts)))
    assert (driver.run(RUN_ID).retries, driver.run(RUN_ID).attempts_max) == (2, 4)
    assert b"HTTP 500" in driver.table("last_failures")[b"A"]


@pytest.mark.parametrize(("paused_ms", "reason"), [(None, "superseded"), (NOW_MS + 1, "paused")])
def test_a_change_has_withdrawn_even_a_due_tick(driver: Driver, paused_ms: int | None, reason: str) -> None:
    job = job_row(version=2, updated_ms=NOW_MS + 1, first_due_ms=NOW_MS + 1000, paused_ms=paused_ms)
    run_to_end(driver, old_state(job, run_row(), job_archive={b"A\0" + U64.pack(1): job_row()}))
    assert driver.run(RUN_ID).reason == reason


def test_a_run_whose_definition_is_gone_keeps_its_target_type(driver: Driver) -> None:
    tagged_command = b"\x04\x13" + bytes(8)
    convert_rows(driver, old_state(job_row(version=20), run_row(lane=tagged_command, run_on={"zone": "a"})))
    check_state(driver)
    assert driver.run(RUN_ID).lane[1] & 0x1F == 3


def test_a_resume_may_take_up_the_ticks_that_waited_for_jitter(driver: Driver) -> None:
    paused = {"version": 2, "updated_ms": NOW_MS, "paused_ms": NOW_MS, "first_due_ms": NOW_MS + 1000}
    convert_rows(driver, old_state(job_row(jitter_s=30.0, **paused)))
    assert decode_job(driver.table("jobs")[b"A"]).ticks_after_ms == NOW_MS - 30_000


def test_max_runs_counts_on(driver: Driver) -> None:
    convert_rows(driver, old_state(job_row(max_runs=3), run_counts={b"A": U64.pack(2)}))
    driver.own_all()
    assert driver.apply(fire(tick(NOW_MS, NOW_MS + 1000))).reply.codes == ("ok",)
    assert driver.table("due") == {}


def test_runs_that_died_together_are_listed_separately(driver: Driver) -> None:
    runs = [run_row(NOW_MS - age_ms, state="dead", reason="run_timeout", finished_ms=NOW_MS) for age_ms in (1, 2, 3)]
    convert_rows(driver, old_state(job_row(), *runs))
    check_state(driver)
    assert len(driver.table("dead_slices")) == 3


def test_pending_results_and_notifications_are_processed(driver: Driver) -> None:
    notification = row(5, NOW_MS, "dead", "http://alerts.example", "t", "A", "job A", RUN_ID, 1, NOW_MS)
    rows = dict(old_state(job_row(), run_row(state="dead", reason="failed", finished_ms=NOW_MS), job_stats={}))
    rows["meta"] = {**rows["meta"], b"outbox": U64.pack(6) + U64.pack(1)}
    rows["outbox"] = {U64.pack(NOW_MS) + U64.pack(5): notification}
    rows["ended"] = {U64.pack(9): row(RUN_ID, "ended", "dead", NOW_MS, "failed")}
    run_to_end(driver, rows)
    assert len(driver.table("health_jobs")) == 2
    assert driver.apply(c.ReportNotification(now_ms=NOW_MS, at_ms=NOW_MS, number=5)).reply.code == "ok"
    assert driver.table("outbox") == driver.table("outbox_counts") == {}


@pytest.mark.parametrize("key", ["once", "batch:1"])
def test_an_idempotency_key_creates_no_second_job(driver: Driver, key: str) -> None:
    convert_rows(driver, old_state(job_row(), idempotency={pair_key("t", key): row(b"old digest", "A", NOW_MS)}))
    reply = driver.apply(put_job("B", key=key)).reply
    assert (reply.code, reply.job_id) == ("existing", "A")
    assert list(driver.table("jobs")) == [b"A"]


def test_audit_entries_expire_by_age(driver: Driver) -> None:
    now_ms = NOW_MS + AUDIT_KEPT_MS
    entries = {U64.pack(1): row(1, NOW_MS, "id", "", "", "backup"), U64.pack(2): row(2, now_ms, "id", "", "", "backup")}
    convert_rows(driver, {"meta": {b"clock": U64.pack(now_ms)}, "audit": entries})
    note = encode_command(c.NoteAction(now_ms=now_ms, verb="backup"))
    driver.apply(c.Audited(now_ms=now_ms, caller_id="id", caller="name", address="", command=note))
    assert list(driver.table("audit")) == [U64.pack(2), U64.pack(3)]


def test_an_audit_entry_does_not_claim_that_its_token_had_all_teams(driver: Driver) -> None:
    convert_rows(driver, {"audit": {U64.pack(1): row(1, NOW_MS, "id", "ci", "", "backup")}})
    with driver.read_view() as view:
        [entry] = view.audit_entries()
    assert actor_of(entry.caller_id, entry.caller, entry.caller_team) == "token:?/ci"
