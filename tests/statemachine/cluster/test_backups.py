"""Claims on scheduled backups, and fencing tokens after a restore."""

from statemachine.model.limits import BACKUP_MS_MAX, FENCING_TOKENS_SKIPPED
from statemachine.model.records import DigestReport
from statemachine.protocol.commands import ClaimBackup, ExpireSession, RenewSession, ReportBackup
from statemachine.store.keys import run_id_of
from tests.support.statemachine.driver import NOW_MS, Driver, fire, tick


def claim(driver: Driver, node: str, due_ms: int = NOW_MS, now_ms: int = NOW_MS) -> str:
    return driver.apply(ClaimBackup(now_ms=now_ms, node=node, due_ms=due_ms)).reply.code


def report(driver: Driver, node: str, due_ms: int = NOW_MS, error: str | None = None) -> str:
    command = ReportBackup(now_ms=NOW_MS, node=node, due_ms=due_ms, location=None if error else "/a", error=error)
    return driver.apply(command).reply.code


def test_interval_gets_one_backup(owned: Driver) -> None:
    assert (claim(owned, "n1"), claim(owned, "n2"), claim(owned, "n1")) == ("ok", "not_due", "ok")
    assert (report(owned, "n2"), report(owned, "n1")) == ("not_due", "ok")
    assert (claim(owned, "n1"), claim(owned, "n2"), claim(owned, "n2", NOW_MS + 1)) == ("not_due", "not_due", "ok")


def test_failure_releases_the_claim(owned: Driver) -> None:
    claim(owned, "n1")
    report(owned, "n1", error="disk full")
    with owned.read_view() as view:
        assert (view.backup_status().last_error, view.backup_status().last_success_ms) == ("disk full", None)
        assert view.may_claim_backup("n2", NOW_MS, NOW_MS)


def test_claim_ends_with_the_session(owned: Driver) -> None:
    claim(owned, "n1")
    owned.apply(ExpireSession(now_ms=NOW_MS, node="n1", incarnation=1, renewal=0))
    assert claim(owned, "n2") == "ok"


def test_claim_of_a_stuck_node_times_out(owned: Driver) -> None:
    claim(owned, "n1")
    later_ms = NOW_MS + BACKUP_MS_MAX + 1
    owned.renew(renewal=1, now_ms=later_ms)
    assert claim(owned, "n2", now_ms=later_ms) == "ok"


def test_backup_dated_in_the_future_does_not_block_backups(owned: Driver) -> None:
    claim(owned, "n1", 2 * NOW_MS)
    report(owned, "n1", 2 * NOW_MS)
    assert claim(owned, "n2") == "ok"


def test_new_cluster_takes_its_own_backup_in_the_same_interval(owned: Driver) -> None:
    claim(owned, "n1")
    report(owned, "n1")
    with owned.environment.begin(write=True) as transaction:
        owned.machine.forget_old_cluster(transaction)
    assert claim(owned, "n2") == "ok"


def test_each_restore_skips_more_fencing_tokens(owned: Driver) -> None:
    owned.put("A")
    for _ in range(2):
        with owned.environment.begin(write=True) as transaction:
            owned.machine.skip_fencing_tokens(transaction)
    owned.apply(fire(tick(NOW_MS + 1000)))
    assert owned.run(run_id_of("A", NOW_MS + 1000)).token == 2 * FENCING_TOKENS_SKIPPED + 1


def test_new_cluster_forgets_the_comparisons_of_the_old_replicas(owned: Driver) -> None:
    for renewal in (1, 2):
        other = DigestReport(index=2**30, digest=b"other")
        owned.apply(RenewSession(now_ms=NOW_MS, node="n1", incarnation=1, renewal=renewal, digest=other))
    with owned.read_view() as view:
        assert not view.replica_checks()["n1"].matches
    with owned.environment.begin(write=True) as transaction:
        owned.machine.forget_old_cluster(transaction)
    with owned.read_view() as view:
        assert not view.replica_checks()
