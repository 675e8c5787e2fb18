"""Data keys, and the sealed texts that the state machine compares and copies."""

from hashlib import sha256

import pytest
from msgspec.structs import replace

from statemachine.access.sealing import StoredRow
from statemachine.model.job_spec import Notify
from statemachine.model.limits import DATA_KEY_TEAM
from statemachine.model.records import AttemptOutcome, Sealed, SealingPass, Secret
from statemachine.protocol import commands as c
from statemachine.protocol.codec import encode
from statemachine.store.keys import run_id_of
from tests.support.statemachine.driver import NOW_MS, Driver, fire, set_version, tick
from tests.support.statemachine.runs import finish, run_now, set_team

DUE_MS = NOW_MS + 1000
NOTIFY = Notify(
    url="https://a.example/********", signing_secret="whsec_********", to=("a@b.example", "ntfy://********")
)


def sealed(*keys: str | int, text: bytes = b"text") -> Sealed:
    return Sealed(keys=keys, data_key="k", ciphertext=text)


SEALED = sealed("notify", "signing_secret"), sealed("notify", "to", 1, text=b"topic"), sealed("notify", "url")


def add_key(driver: Driver, **fields: object) -> str:
    secret = Secret(**{"team": DATA_KEY_TEAM, "name": "k", "sealed": b"first", "key": "k"} | fields)
    return driver.apply(c.AddDataKey(now_ms=NOW_MS, secret=secret)).reply.code


def test_the_first_data_key_of_a_name_stays_and_is_no_secret_of_a_team(driver: Driver) -> None:
    assert (add_key(driver), add_key(driver, sealed=b"second")) == ("ok", "ok")
    assert (add_key(driver, team="red"), add_key(driver, name="")) == ("malformed", "malformed")
    with driver.read_view() as view:
        assert [one.sealed for one in view.secrets_and_data_keys(None, None)] == [b"first"]
        assert (list(view.secrets()), view.secrets_by_key()) == ([], {"k": 1})


@pytest.mark.parametrize("owner", ["job", "team"])
def test_a_notification_gets_the_sealed_texts_of_its_own_destination(owned: Driver, owner: str) -> None:
    set_team(owned, notify=NOTIFY, sealed=SEALED if owner == "team" else ())
    own = {"notify": NOTIFY, "sealed": SEALED} if owner == "job" else {"sealed": (sealed("target", "url"),)}
    owned.put("A", team="t", max_retries=0, first_due_ms=DUE_MS, **own)
    owned.apply(fire(tick(DUE_MS, None, job_id="A")))
    owned.apply(finish(run_id_of("A", DUE_MS), AttemptOutcome.FAILED))
    owned.renew(renewal=1)
    with owned.read_view() as view:
        assert {one.destination: one.sealed for one in view.notifications_until(2**47 - 1)} == {
            NOTIFY.url: (sealed("signing_secret"), sealed("url")),
            NOTIFY.to[0]: (),
            NOTIFY.to[1]: (sealed("to", text=b"topic"),),
        }


def stored_rows(driver: Driver, table: str = "teams", after: bytes = b"") -> list[StoredRow]:
    with driver.read_view() as view:
        return list(view.sealing_scan().rows_after(table, after))


def sealed_row(row: StoredRow) -> c.SealedRow:
    value = encode(replace(row.record(), sealed=SEALED))
    return c.SealedRow(table=row.table, key=row.key, value=value, expected_digest=sha256(row.value).digest())


def upgrade(driver: Driver) -> None:
    set_version(driver.machine, 7)
    set_version(driver.machine, 8)


def test_a_cluster_that_was_founded_with_sealing_is_not_scanned(driver: Driver) -> None:
    with driver.read_view() as view:
        assert view.sealing_scan().place().table is None


def test_the_scan_continues_after_a_row_and_into_the_next_tables(owned: Driver) -> None:
    set_team(owned)
    for job_id, version in (("A", 1), ("B", 1), ("B", 2)):
        owned.put(job_id, version=version)
    assert [row.table for row in stored_rows(owned)] == ["teams", "jobs", "jobs", "job_archive"]
    assert stored_rows(owned, "jobs", b"A") == stored_rows(owned)[2:]


def test_only_unchanged_rows_are_replaced_and_jobs_keep_their_versions(owned: Driver) -> None:
    upgrade(owned)
    set_team(owned)
    for job_id, version in (("A", 1), ("A", 2), ("B", 1), ("C", 1)):
        owned.put(job_id, version=version)
    command = c.SealRows(now_ms=NOW_MS, rows=tuple(map(sealed_row, stored_rows(owned))), place=SealingPass(table=None))
    owned.apply(c.PauseJob(now_ms=NOW_MS, job_id="B"), c.DeleteJob(now_ms=NOW_MS, job_id="C"))
    assert owned.apply(command).reply.code == "ok"
    with owned.read_view() as view:
        found = [view.team("t"), view.job_version("A", 1), view.job_version("A", 2), view.job("B"), view.job("C")]
        assert [one.sealed for one in found] == [SEALED, SEALED, SEALED, (), ()]
        assert view.sealing_scan().place() == command.place


def test_a_later_command_of_the_entry_sees_the_sealed_job(owned: Driver) -> None:
    owned.put("A")
    command = c.SealRows(now_ms=NOW_MS, rows=tuple(map(sealed_row, stored_rows(owned))), place=SealingPass())
    owned.apply(run_now("A", "x"), command, c.PauseJob(now_ms=NOW_MS, job_id="A"))
    with owned.read_view() as view:
        assert (view.job("A").version, view.job("A").sealed) == (2, SEALED)


def test_an_undecodable_row_changes_nothing(driver: Driver) -> None:
    upgrade(driver)
    row = c.SealedRow(table="jobs", key=b"A", value=b"junk", expected_digest=b"")
    assert driver.apply(c.SealRows(now_ms=NOW_MS, rows=(row,), place=SealingPass(table=None))).reply.code == "malformed"
    with driver.read_view() as view:
        assert view.sealing_scan().place() == SealingPass()
