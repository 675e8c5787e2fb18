"""The sessions of stateless workers: authorization, renewal, limits and clean-up."""

from collections.abc import Iterator
from typing import Any

import pytest
from msgspec.structs import replace

from chaos.fuzz import invariants
from statemachine.cluster import worker_sessions as handlers
from statemachine.model.cluster_version import VERSION_MAX
from statemachine.model.limits import TEAM_WORKER_POOLS_MAX, TIME_MS_MAX, WORKER_INCARNATION_MAX
from statemachine.model.records import DISCONNECTED, AttemptLease, AttemptOutcome, DigestReport, RunState, Token
from statemachine.model.workers import WorkerSession, WorkerTotals
from statemachine.protocol import commands as c
from tests.support.statemachine.driver import NOW_MS, Driver, open_session, put_job
from tests.support.statemachine.runs import claims, finish, manual, open_node, run_now
from tests.support.statemachine.workers import expire, from_worker, open_worker, renew_workers, worker_token

RUN = manual("A", "1")
WORKER_TABLES = ("workers", "worker_pools", "pool_workers", "free_workers", "ended_sessions")


@pytest.fixture
def cluster(driver: Driver) -> Iterator[Driver]:
    """A member without slots, the worker tokens W and X, the job A, and the worker w1 of token W."""
    open_node(driver, slots=0)
    driver.apply(worker_token(), worker_token("X"), put_job(), open_worker("w1"))
    yield driver
    invariants.check(driver)


def worker(driver: Driver, node: str = "w1") -> WorkerSession:
    with driver.read_view() as view:
        session = view.session(node)
    assert isinstance(session, WorkerSession)
    return session


def start_leased(driver: Driver) -> None:
    start = c.Start(now_ms=NOW_MS, run_id=RUN, token=1, started_ms=NOW_MS, lease=AttemptLease(length_ms=60_000))
    driver.apply(run_now("A", "1"))
    assert driver.apply(from_worker("w1", start)).reply.code == "ok"


def test_worker_runs_a_job_and_leaves(cluster: Driver) -> None:
    assert claims(cluster.apply(run_now("A", "1"))) == [("w1", RUN)]
    assert cluster.apply(renew_workers("w1", running=1)).reply.codes == ("ok",)
    with cluster.read_view() as view:
        assert view.worker_totals() == WorkerTotals(known=1, live=1, available=1, slots=2, claims=1, running=1)
        assert [session.node for session in view.sessions()] == ["n1"]
    assert cluster.apply(from_worker("w1", finish(RUN))).reply.code == "ok"
    assert cluster.run(RUN).state is RunState.SUCCEEDED
    assert cluster.apply(from_worker("w1", expire("w1"))).reply.code == "ok"
    assert not worker(cluster).live


def test_worker_can_quarantine_only_the_job_of_a_run_that_it_holds(cluster: Driver) -> None:
    def report(node: str, run_id: str) -> str:
        return str(cluster.apply(from_worker(node, c.ReportStall(now_ms=NOW_MS, run_id=run_id, reason="f"))).reply.code)

    for command in (
        run_now("A", "0"),
        from_worker("w1", finish(manual("A", "0"))),
        run_now("A", "1"),
        open_worker("w2"),
    ):
        cluster.apply(command)
    assert [report("w2", RUN), report("w1", "A"), report("w1", manual("A", "0"))] == ["fenced"] * 3
    assert report("w1", RUN) == "ok"
    assert cluster.apply(run_now("A", "2")).reply.code == "quarantined"
    cluster.apply(c.ReleaseQuarantine(now_ms=NOW_MS, job_id="A"))


def test_timeout_scale_lasts_as_long_as_the_session_record(cluster: Driver) -> None:
    def scales() -> list[int]:
        with cluster.read_view() as view:
            return [view.timeout_scale(node) for node in ("n2", "w2")]

    member = open_session("n2", 1, slots=0, ahead=0)
    cluster.apply(replace(member, timeout_scale=3), open_worker("w2", timeout_scale=2))
    assert scales() == [3, 2]
    cluster.apply(replace(member, incarnation=2), from_worker("w2", expire("w2")))
    assert scales() == [1, 2]
    cluster.apply(c.ForgetWorkers(now_ms=NOW_MS, sessions=(("w2", 1),)))
    assert scales() == [1, 1]


def test_worker_cannot_set_what_only_members_decide(cluster: Driver) -> None:
    admin = Token(token_id="evil", name="evil", role="admin", digest=b"d" * 32)
    cluster.apply(open_worker("w2", requires_tokens=True, first_token=admin, takes_buckets=True, http="evil:1"))
    session = worker(cluster, "w2")
    assert (session.http, session.raft, session.takes_buckets) == ("n1:8101", "", False)
    move = c.BucketMove(bucket=0, expected_epoch=0, node="w2")
    assert cluster.apply(c.AssignBuckets(now_ms=NOW_MS, moves=(move,))).reply.codes == ("unknown_session",)
    with cluster.read_view() as view:
        assert not view.requires_tokens() and view.token("evil") is None


@pytest.mark.parametrize(
    ("request_", "code"),
    [
        (open_worker("n1", 2), "node_taken"),
        (open_worker("w1", 2, token_id="X"), "node_taken"),
        (open_worker("w1", 1), "stale_incarnation"),
        (open_worker("w1", WORKER_INCARNATION_MAX + 1), "stale_incarnation"),
        (open_worker("w2", token_id="none"), "unknown_token"),
        (open_worker("w2", version_max=1), "upgrade_required"),
        (from_worker("w1", open_session("w2", 1, slots=1, ahead=1)), "malformed"),
        (from_worker("w1", expire("n1")), "malformed"),
        (from_worker("n1", expire("n1")), "unknown_session"),
        (from_worker("w1", expire("w1"), "X"), "unknown_session"),
        (from_worker("w1", put_job("B")), "malformed"),
        (from_worker("w1", open_worker("w2", token_id="X")), "malformed"),
        (from_worker("w1", b"junk"), "malformed"),
        (from_worker("w1", b"v\xff\xff"), "upgrade_required"),
        (from_worker("w1", finish(RUN)), "unknown_run"),
    ],
)
def test_invalid_request_changes_no_session(cluster: Driver, request_: c.WorkerRequest, code: str) -> None:
    before = [cluster.table(name) for name in ("sessions", "jobs", *WORKER_TABLES)]
    assert cluster.apply(request_).reply.code == code
    assert [cluster.table(name) for name in ("sessions", "jobs", *WORKER_TABLES)] == before


@pytest.mark.parametrize("fields", [{"role": "admin"}, {"expires_ms": NOW_MS}])
def test_only_a_current_worker_token_opens_a_session(cluster: Driver, fields: dict[str, Any]) -> None:
    outcome = cluster.apply(worker_token("Y", **fields), open_worker("w2", token_id="Y"))
    assert [reply.code for reply in outcome.replies] == ["ok", "unknown_token"]


def test_worker_cannot_report_the_run_of_another_node(cluster: Driver) -> None:
    cluster.apply(run_now("A", "1"))
    assert cluster.apply(open_worker("w2"), from_worker("w2", finish(RUN))).replies[1].code == "fenced"
    assert cluster.run(RUN).state is RunState.CLAIMED


@pytest.mark.parametrize(("length_ms", "code"), [(60_000, "ok"), (60_001, "malformed")])
def test_worker_cannot_hold_a_run_for_longer_than_its_job_allows(cluster: Driver, length_ms: int, code: str) -> None:
    cluster.apply(run_now("A", "1"))
    report: dict[str, Any] = {"now_ms": NOW_MS, "run_id": RUN, "token": 1, "started_ms": NOW_MS}
    start = c.Start(**report, lease=AttemptLease(length_ms=length_ms))
    detach = c.Detach(**report, left_ms=length_ms, heartbeat_ms=length_ms, backoff_ms=0)
    assert [cluster.apply(from_worker("w1", command)).reply.code for command in (start, detach)] == [code, code]


@pytest.mark.each_value_once
@pytest.mark.parametrize("clock_ms", [0, NOW_MS, TIME_MS_MAX])
@pytest.mark.parametrize("retry_at_ms", [0, NOW_MS - 1, NOW_MS + 3_600_000, NOW_MS + 86_400_000, TIME_MS_MAX])
def test_worker_cannot_put_a_retry_in_the_past_or_far_ahead(cluster: Driver, clock_ms: int, retry_at_ms: int) -> None:
    cluster.apply(put_job(version=2, max_retries=1, backoff_max_s=60), run_now("A", "1"))
    report = replace(finish(RUN), now_ms=clock_ms, outcome=AttemptOutcome.FAILED, retry_at_ms=retry_at_ms)
    is_allowed = 0 <= retry_at_ms - clock_ms <= 3_600_000
    assert cluster.apply(from_worker("w1", report)).reply.code == ("ok" if is_allowed else "malformed")
    with cluster.read_view() as view:
        timers_ms = [at_ms for at_ms, *_ in view.timers_until(TIME_MS_MAX)]
    assert timers_ms == ([NOW_MS + retry_at_ms - clock_ms] if is_allowed else [])


def test_worker_can_withdraw_a_run(cluster: Driver) -> None:
    cluster.apply(run_now("A", "1"))
    assert cluster.apply(from_worker("w1", c.Withdraw(now_ms=NOW_MS, run_id=RUN, token=1))).reply.code == "ok"


def test_worker_can_report_a_failure_after_the_job_was_deleted(cluster: Driver) -> None:
    start_leased(cluster)
    cluster.apply(c.DeleteJob(now_ms=NOW_MS, job_id="A"))
    report = replace(finish(RUN), outcome=AttemptOutcome.FAILED, retry_at_ms=NOW_MS + 1000)
    assert cluster.apply(from_worker("w1", report)).reply.code == "ok"


def test_worker_cannot_delay_the_retry_of_a_detached_attempt(cluster: Driver) -> None:
    cluster.apply(run_now("A", "1"))
    report = c.Detach(
        now_ms=NOW_MS, run_id=RUN, token=1, started_ms=NOW_MS, left_ms=0, heartbeat_ms=0, backoff_ms=TIME_MS_MAX
    )
    assert cluster.apply(from_worker("w1", report)).reply.code == "malformed"


def test_renewals_of_one_batch_are_independent(cluster: Driver) -> None:
    cluster.apply(renew_workers("w1", renewal=5))
    changes = [{"token_id": "none"}, {"token_id": "X"}, {"incarnation": 0}, {"incarnation": 2}, {"renewal": 4}, {}]
    [valid] = renew_workers("w1", renewal=6).renewals
    renewals = (*(replace(valid, **change) for change in changes), replace(valid, node="n1"))
    assert cluster.apply(c.RenewWorkers(now_ms=NOW_MS, http="n2:8101", renewals=renewals)).reply.codes == (
        *("unknown_token", "unknown_session", "stale_incarnation", "unknown_session", "renewed", "ok"),
        "unknown_session",
    )
    assert (worker(cluster).renewal, worker(cluster).http) == (6, "n2:8101")


def test_revoked_token_gets_no_claim_and_cannot_renew_or_report(cluster: Driver) -> None:
    cluster.apply(run_now("A", "1"))
    assert claims(cluster.apply(c.RevokeToken(now_ms=NOW_MS, token_id="W"), run_now("A", "2"))) == []
    assert cluster.apply(renew_workers("w1")).reply.codes == ("unknown_token",)
    assert cluster.apply(from_worker("w1", finish(RUN))).reply.code == "unknown_token"


@pytest.mark.parametrize(("revoked", "detail"), [("W", "its token was revoked"), ("X", "stopped renewing")])
def test_lost_attempt_names_a_revoked_token(cluster: Driver, revoked: str, detail: str) -> None:
    cluster.apply(run_now("A", "1"))
    cluster.apply(c.RevokeToken(now_ms=NOW_MS, token_id=revoked), expire("w1", renewal=0))
    assert detail in cluster.run(RUN).attempts[0].detail


def test_expired_token_gets_no_claim(cluster: Driver) -> None:
    cluster.apply(expire("w1"), worker_token("Y", expires_ms=NOW_MS + 1), open_worker("w2", token_id="Y"))
    assert claims(cluster.apply(run_now("A", "1", NOW_MS + 1))) == []


def test_skewed_workers_get_no_claims_and_do_not_move_the_cluster_clock(cluster: Driver) -> None:
    cluster.apply(open_worker("w2"), open_worker("w3"))
    outcome = cluster.apply(renew_workers("w1", "w2", "w3", wall_ms=NOW_MS + 3_600_000), run_now("A", "1"))
    assert claims(outcome) == []
    with cluster.read_view() as view:
        assert view.clock_ms() == NOW_MS
    assert claims(cluster.apply(renew_workers("w2", renewal=2))) == [("w2", RUN)]


def test_worker_of_an_older_release_cannot_block_or_outlive_a_new_cluster_version(
    cluster: Driver, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("statemachine.model.cluster_version.VERSION_MAX", VERSION_MAX + 1)
    open_node(cluster, incarnation=2, version_max=VERSION_MAX + 1)
    assert cluster.apply(c.RaiseVersion(now_ms=NOW_MS, version=VERSION_MAX + 1, members=("n1",))).reply.code == "ok"
    assert cluster.apply(renew_workers("w1")).reply.codes == ("upgrade_required",)


def test_started_attempt_stays_with_a_worker_that_returns_with_other_tags(cluster: Driver) -> None:
    start_leased(cluster)
    cluster.apply(expire("w1"))
    assert cluster.run(RUN).session == DISCONNECTED
    assert claims(cluster.apply(open_worker("w1", 2, tags={"zone": "b"}))) == [("w1", RUN)]
    assert (cluster.run(RUN).session, cluster.run(RUN).token) == (2, 1)


def test_member_takes_its_id_from_a_worker(cluster: Driver) -> None:
    cluster.apply(run_now("A", "1"))
    assert open_node(cluster, "w1", incarnation=2).reply.code == "ok"
    invariants.check(cluster)
    assert cluster.apply(renew_workers("w1")).reply.codes == ("unknown_session",)
    assert claims(cluster.apply(expire("w1"))) == [("w1", RUN)]


def test_another_token_gets_an_id_only_after_its_worker_has_left_for_good(cluster: Driver) -> None:
    take_over = open_worker("w1", 2, token_id="X")
    cluster.apply(expire("w1"))
    assert cluster.apply(take_over).reply.code == "node_taken", "the worker may be restarting"
    cluster.apply(c.RevokeToken(now_ms=NOW_MS, token_id="W"))
    assert cluster.apply(take_over).reply.code == "ok"
    cluster.apply(renew_workers("w1", token_id="X", incarnation=2, draining=True), expire("w1", 2), worker_token("Y"))
    assert cluster.apply(open_worker("w1", 3, token_id="Y")).reply.code == "ok"


def test_another_token_never_adopts_an_attempt(cluster: Driver) -> None:
    start_leased(cluster)
    cluster.apply(expire("w1"), c.RevokeToken(now_ms=NOW_MS, token_id="W"))
    assert cluster.apply(open_worker("w1", 2, token_id="X")).reply.code == "node_taken"


def test_stateless_worker_succeeds_a_stopped_worker_of_the_previous_release(cluster: Driver) -> None:
    open_node(cluster, "old", raft="", takes_buckets=False)
    assert cluster.apply(open_worker("old", 2)).reply.code == "node_taken"
    assert cluster.apply(expire("old"), open_worker("old", 2)).replies[1].code == "ok"
    assert list(cluster.table("sessions")) == [b"n1"]


@pytest.mark.parametrize("limit", ["WORKERS_MAX", "WORKER_POOLS_MAX"])
def test_one_token_can_use_half_of_a_limit(cluster: Driver, monkeypatch: pytest.MonkeyPatch, limit: str) -> None:
    monkeypatch.setattr(handlers, limit, 6)
    opens = [open_worker(node, tags={"host": node}) for node in ("w2", "w3", "w4")]
    assert [reply.code for reply in cluster.apply(*opens).replies] == ["ok", "ok", "workers_limit"]
    assert cluster.apply(open_worker("w1", 2)).reply.code == "ok"
    assert cluster.apply(open_worker("x1", token_id="X")).reply.code == "ok"


def test_more_tokens_do_not_give_a_team_more_pools(cluster: Driver) -> None:
    names = [f"t{number}" for number in range(TEAM_WORKER_POOLS_MAX + 1)]
    cluster.apply(*(worker_token(name, team="u") for name in names))
    replies = cluster.apply(*(open_worker(f"u/{name}", token_id=name) for name in names)).replies
    assert [reply.code for reply in replies] == ["ok"] * TEAM_WORKER_POOLS_MAX + ["workers_limit"]
    assert f"limit of {TEAM_WORKER_POOLS_MAX} worker pools" in replies[-1].detail and "--tag" in replies[-1].detail


def test_forgotten_workers_leave_no_row(cluster: Driver) -> None:
    cluster.apply(run_now("A", "1"))
    cluster.apply(open_worker("w1", 2))
    old = replace(open_session("old", 1, slots=0, ahead=0), raft="", takes_buckets=False)
    renew = c.RenewSession(
        now_ms=NOW_MS, node="old", incarnation=1, renewal=1, digest=DigestReport(index=99, digest=b"")
    )
    cluster.apply(old, renew, renew, node="old")
    assert b"old" in cluster.table("replica_checks")
    cluster.apply(from_worker("w1", finish(RUN)), expire("w1", 2), expire("old"))
    cluster.apply(c.ForgetWorkers(now_ms=NOW_MS, sessions=(("w1", 2), ("old", 1), ("unknown", 1))))
    assert not any(map(cluster.table, (*WORKER_TABLES, "replica_checks")))
    assert {key[:2] for name in ("sessions", "proposers", "results") for key in cluster.table(name)} == {b"n1"}


def test_members_and_workers_that_are_live_or_hold_claims_or_have_returned_are_not_forgotten(cluster: Driver) -> None:
    start_leased(cluster)
    cluster.apply(expire("w1"), open_worker("w2"), open_worker("w3", 2), expire("w3", 2), expire("n1"))
    cluster.apply(c.ForgetWorkers(now_ms=NOW_MS, sessions=(("w1", 1), ("w2", 1), ("w3", 1), ("n1", 1))))
    assert [*cluster.table("sessions"), *cluster.table("workers")] == [b"n1", b"w1", b"w2", b"w3"]
    with cluster.read_view() as view:
        assert [session.node for session in view.workers("w1")] == ["w2", "w3"]
        assert view.worker_totals().disconnected_claims == 1


def test_an_outdated_worker_is_told_the_cluster_version(cluster: Driver) -> None:
    assert f"version {VERSION_MAX}" in cluster.apply(open_worker("w2", version_max=4)).reply.detail
