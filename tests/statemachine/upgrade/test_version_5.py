"""The conversion adds the fields that cluster version 5 did not write."""

import pytest

from statemachine.model.limits import IDEMPOTENCY_KEPT_MS
from statemachine.model.records import Token
from statemachine.protocol import commands as c
from statemachine.protocol.codec import decode_job, decoder_of, encode, encode_command
from statemachine.store.keys import U64, run_id_of
from statemachine.store.tables import CLOCK_KEY
from tests.support.statemachine.driver import NOW_MS, Driver, fire, put_job, tick
from tests.support.statemachine.old_rows import convert_from, put_rows, set_fields
from tests.support.statemachine.runs import finish, run_now

DUE_MS = NOW_MS + 1000
histories = pytest.mark.parametrize("versions", [(5,), (5, 6)])


@histories
@pytest.mark.parametrize(("paused_ms", "reason"), [(None, "superseded"), (NOW_MS, "paused")])
def test_a_withdrawn_tick_stays_withdrawn(
    owned: Driver, versions: tuple[int, ...], paused_ms: int | None, reason: str
) -> None:
    """At version 5, even an edit that keeps the schedule withdrew the future ticks, and fired them again."""
    owned.put("A", misfire_policy="catch_up", overlap_policy="queue_all")
    owned.apply(run_now("A", "x"), fire(tick(DUE_MS)))
    set_fields(owned, "jobs", decode_job, version=2, paused_ms=paused_ms)
    convert_from(owned, *versions)
    owned.apply(c.Release(now_ms=DUE_MS, run_id=run_id_of("A", DUE_MS), token=0))
    assert owned.run(run_id_of("A", DUE_MS)).reason == reason


def test_other_jobs_are_not_rewritten(owned: Driver) -> None:
    """A has no unfinished run, B was never changed, C was changed at version 6, and D was deleted."""
    owned.put("A")
    owned.put("A", version=2, priority=1)
    for job_id in "BCD":
        owned.apply(put_job(job_id), run_now(job_id, "x"))
    owned.apply(put_job("C", version=2, priority=1), c.DeleteJob(now_ms=NOW_MS, job_id="D"))
    jobs = owned.table("jobs")
    convert_from(owned, 5, 6)
    assert owned.table("jobs") == jobs


def delete_one_off(driver: Driver, *, has_run: bool, at_ms: int = NOW_MS - 500, after: str = "delete") -> None:
    """Create a one-off job, and leave its tombstone as version 5 wrote it."""
    driver.put("A", after_completion=after, run_at_ms=at_ms, first_due_ms=at_ms, expressions=(), misfire_grace_s=0)
    if has_run:
        driver.apply(fire(tick(at_ms)))
        driver.apply(finish(run_id_of("A", at_ms)))
        driver.renew(renewal=1)
    driver.apply(c.DeleteJob(now_ms=NOW_MS, job_id="A"))
    set_fields(driver, "job_archive", decode_job, is_completed=False)


def is_completed(driver: Driver) -> bool:
    with driver.read_view() as view:
        return view.job("A").is_completed


@histories
@pytest.mark.parametrize(
    ("has_run", "at_ms", "after", "expected"),
    [
        (True, NOW_MS - 500, "delete", True),
        (True, NOW_MS - 500, "keep", False),
        (False, NOW_MS - 500, "delete", False),
        (False, NOW_MS + 500, "delete", False),
    ],
)
def test_a_deleted_one_off_has_completed_only_if_it_ran(
    owned: Driver, versions: tuple[int, ...], has_run: bool, at_ms: int, after: str, expected: bool
) -> None:
    delete_one_off(owned, has_run=has_run, at_ms=at_ms, after=after)
    convert_from(owned, *versions)
    assert is_completed(owned) is expected


def test_what_version_6_recorded_is_not_inferred(owned: Driver) -> None:
    delete_one_off(owned, has_run=True)
    [(key, value)] = owned.table("job_archive").items()
    put_rows(owned, "job_archive", {key: encode(decoder_of(dict)(value) | {"is_completed": False})})
    convert_from(owned, 5, 6)
    assert not is_completed(owned)


def test_a_deletion_is_not_rewritten_once_its_idempotency_keys_have_expired(owned: Driver) -> None:
    delete_one_off(owned, has_run=True)
    put_rows(owned, "meta", {CLOCK_KEY: U64.pack(NOW_MS + IDEMPOTENCY_KEPT_MS + 1)})
    archive = owned.table("job_archive")
    convert_from(owned, 5)
    assert owned.table("job_archive") == archive


@histories
def test_tokens_get_their_owner_from_the_audit_log(driver: Driver, versions: tuple[int, ...]) -> None:
    def send(caller_id: str, command: c.Command) -> None:
        caller = {"caller_id": caller_id, "caller": "name", "address": ""}
        driver.apply(c.Audited(now_ms=NOW_MS, command=encode_command(command), **caller))

    def create(caller_id: str, token_id: str, name: str | None = None) -> None:
        token = Token(token_id=token_id, name=name or token_id, role="admin", digest=bytes(32))
        send(caller_id, c.CreateToken(now_ms=NOW_MS, token=token))

    alice, bob, with_key = "a" * 13, "b" * 13, f"{'0' * 26}-{'c' * 13}"
    create("cluster", "ROOT")
    create(f"sso:{alice}12345", "REVOKED")
    create("REVOKED", "CHILD")
    create(f"jwt:{bob}12345", "BOB")
    create(f"jwt:{bob}12345", "CHILD", "rejected")
    create("ROOT", with_key)
    create(with_key, "BY_OLD_NODE")
    send("ROOT", c.RevokeToken(now_ms=NOW_MS, token_id="REVOKED"))
    convert_from(driver, *versions)
    with driver.read_view() as view:
        owners = {token.token_id: token.owner_key for token in view.tokens()}
    assert owners == {"ROOT": None, "CHILD": alice, "BOB": bob, with_key: None, "BY_OLD_NODE": "c" * 13}
