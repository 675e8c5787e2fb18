"""The coordinator: session expiry, suspicion and bucket assignment."""

from collections.abc import Iterator
from dataclasses import dataclass, field, replace

import msgspec
import pytest

from node.base.config import ClusterSettings
from node.leader.coordinator import ACTION_RETRY_S, BALANCE_CHECK_EVERY_S, Action, Coordinator
from statemachine.model.limits import CLOCK_SKEW_MAX_MS
from statemachine.model.records import BucketOwner, Session
from statemachine.model.workers import WorkerSession, WorkerTotals
from statemachine.protocol.commands import AssignBuckets, ExpireSession, SuspectSession

CLUSTER = ClusterSettings()
STEP_S = 0.25


def session(node: str, *, renewal: int = 0, incarnation: int = 1, draining: bool = False, live: bool = True) -> Session:
    return Session(
        node=node,
        incarnation=incarnation,
        live=live,
        http="",
        raft="",
        slots=1,
        ahead=1,
        renewal=renewal,
        wall_ms=0,
        opened_ms=0,
        version="",
        tzdata="",
        draining=draining,
    )


@dataclass
class Cluster:
    """A fake ReadView. `renew` simulates the renewals of live nodes."""

    nodes: dict[str, Session] = field(default_factory=dict)
    owners: list[BucketOwner] = field(default_factory=list)
    ended: list[tuple[str, int]] = field(default_factory=list)
    clock: int | None = 0
    bucket_reads: int = 0
    """Number of times that all buckets were read."""

    def timeout_scale(self, node: str) -> int:
        return 1

    def sessions(self) -> list[Session]:
        return list(self.nodes.values())

    def session(self, node: str) -> Session | None:
        return self.nodes.get(node)

    def workers(self, after: str = "") -> Iterator[WorkerSession]:
        return iter(())

    def worker_totals(self) -> WorkerTotals:
        return WorkerTotals()

    def buckets(self) -> list[BucketOwner]:
        self.bucket_reads += 1
        return self.owners

    def timekeeping(self) -> None:
        return None

    def clock_ms(self) -> int | None:
        return self.clock

    def ended_sessions(self) -> list[tuple[str, int]]:
        return self.ended

    def claims_of(self, node: str, incarnation: int) -> list[tuple[str, int]]:
        return []

    def run(self, run_id: str) -> None:
        return None

    def renew(self, *names: str) -> None:
        for name in names:
            self.nodes[name] = msgspec.structs.replace(self.nodes[name], renewal=self.nodes[name].renewal + 1)


@pytest.fixture
def cluster() -> Cluster:
    """Three live nodes that own two buckets each."""
    names = ("n1", "n2", "n3")
    owners = [BucketOwner(node=names[bucket % 3], epoch=1) for bucket in range(6)]
    return Cluster(nodes={name: session(name) for name in names}, owners=owners)


def watch(
    coordinator: Coordinator, cluster: Cluster, *, from_s: float, until_s: float, renewing: tuple[str, ...]
) -> list[tuple[float, Action]]:
    """Step through a period in which the `renewing` nodes renew, and return the proposed actions."""
    proposed: list[tuple[float, Action]] = []
    steps = round((until_s - from_s) / STEP_S)
    for number in range(steps + 1):
        now_s = from_s + number * STEP_S
        if number % 6 == 0:
            cluster.renew(*renewing)
        proposed += [(now_s, action) for action in coordinator.step(now_s, round(now_s * 1000), cluster)]
    return proposed


def test_healthy_balanced_cluster_needs_no_action(cluster: Cluster) -> None:
    assert watch(Coordinator(CLUSTER), cluster, from_s=0, until_s=30, renewing=("n1", "n2", "n3")) == []
    assert cluster.bucket_reads <= 1 + 30 / BALANCE_CHECK_EVERY_S, "buckets are read only after a move, or periodically"


@pytest.mark.parametrize("notified", [True, False])
def test_buckets_moved_by_another_node_are_rebalanced(cluster: Cluster, notified: bool) -> None:
    """A deposed leader may move buckets. They are rebalanced at once, or soon if the event was lost."""
    coordinator = Coordinator(CLUSTER)
    all_nodes = ("n1", "n2", "n3")
    watch(coordinator, cluster, from_s=0, until_s=0, renewing=all_nodes)
    cluster.owners[1] = BucketOwner(node="n1", epoch=2)
    if notified:
        coordinator.buckets_moved()
    moved_s, move = watch(coordinator, cluster, from_s=STEP_S, until_s=11, renewing=all_nodes)[0]
    assert isinstance(move.command, AssignBuckets)
    assert moved_s == (STEP_S if notified else BALANCE_CHECK_EVERY_S)


def test_silent_node_loses_its_buckets_when_suspect_and_its_session_after_the_ttl(cluster: Cluster) -> None:
    proposed = watch(Coordinator(CLUSTER), cluster, from_s=0, until_s=6.25, renewing=("n1", "n2"))
    (suspected_s, suspicion), (moved_s, move) = proposed[:2]
    assert suspicion.command == SuspectSession(now_ms=2000, node="n3", incarnation=1, renewal=0)
    assert suspected_s == CLUSTER.suspect_after_s
    assert isinstance(move.command, AssignBuckets)
    assert {m.bucket for m in move.command.moves} == {2, 5}
    assert moved_s == CLUSTER.suspect_after_s
    ((expired_s, expiry),) = [(at_s, action) for at_s, action in proposed if isinstance(action.command, ExpireSession)]
    assert expiry.command == ExpireSession(now_ms=6000, node="n3", incarnation=1, renewal=0)
    assert expired_s == CLUSTER.session_ttl_s


@pytest.mark.parametrize(
    ("disconnected", "expected_s"),
    [
        pytest.param(("n3",), CLUSTER.member_lease_s, id="crashed-member"),
        pytest.param((), 1 + CLUSTER.session_ttl_s, id="stalled-member"),
    ],
)
def test_only_a_disconnected_member_expires_after_the_member_lease(
    cluster: Cluster, disconnected: tuple[str, ...], expected_s: float
) -> None:
    """This node sees the last renewal of n3 as a follower, and is elected a second later."""
    coordinator, now_s = Coordinator(CLUSTER), 1.0
    coordinator.observe(0.0, cluster.nodes["n3"])
    while ("expire", "n3", 1) not in [action.key for action in coordinator.step(now_s, 0, cluster, disconnected)]:
        now_s += STEP_S
    assert now_s == expected_s


def test_new_leader_grants_every_session_a_full_ttl(cluster: Cluster) -> None:
    coordinator = Coordinator(CLUSTER)
    watch(coordinator, cluster, from_s=0, until_s=1, renewing=("n1", "n2"))
    coordinator.step_down()
    proposed = watch(coordinator, cluster, from_s=5, until_s=5 + CLUSTER.session_ttl_s - STEP_S, renewing=("n1", "n2"))
    assert not [action for _, action in proposed if isinstance(action.command, ExpireSession)]
    assert proposed[0][0] == 5 + CLUSTER.suspect_after_s


def test_stalled_leader_grants_every_session_a_full_ttl(cluster: Cluster) -> None:
    coordinator = Coordinator(CLUSTER)
    watch(coordinator, cluster, from_s=0, until_s=5.75, renewing=("n1", "n2"))
    assert coordinator.step(40.0, 40_000, cluster) == []
    assert coordinator.silent_s(40.0, "n3") == 0


def test_timely_renewal_prevents_suspicion(cluster: Cluster) -> None:
    coordinator = Coordinator(CLUSTER)
    watch(coordinator, cluster, from_s=0, until_s=1.75, renewing=("n1", "n2"))
    assert watch(coordinator, cluster, from_s=2, until_s=3, renewing=("n1", "n2", "n3")) == []


def test_new_incarnation_counts_as_a_renewal(cluster: Cluster) -> None:
    coordinator = Coordinator(CLUSTER)
    watch(coordinator, cluster, from_s=0, until_s=1.75, renewing=("n1", "n2"))
    cluster.nodes["n3"] = session("n3", incarnation=2)
    assert coordinator.step(2.0, 2000, cluster) == []


def test_draining_node_loses_its_buckets(cluster: Cluster) -> None:
    cluster.nodes["n1"] = session("n1", draining=True)
    (action,) = Coordinator(CLUSTER).step(0.0, 0, cluster)
    assert isinstance(action.command, AssignBuckets)
    assert {move.node for move in action.command.moves} == {"n2", "n3"}


def test_worker_gets_no_buckets(cluster: Cluster) -> None:
    cluster.nodes["w1"] = msgspec.structs.replace(session("w1"), takes_buckets=False)
    assert Coordinator(CLUSTER).step(0.0, 0, cluster) == []
    cluster.nodes["n1"] = session("n1", draining=True)
    (action,) = Coordinator(CLUSTER).step(0.0, 0, cluster)
    assert isinstance(action.command, AssignBuckets)
    assert {move.node for move in action.command.moves} == {"n2", "n3"}


def test_ended_session_is_expired_until_it_holds_no_claims(cluster: Cluster) -> None:
    cluster.ended = [("n3", 1)]
    cluster.nodes["n3"] = session("n3", incarnation=2)
    coordinator = Coordinator(CLUSTER)
    (action,) = coordinator.step(0.0, 0, cluster)
    assert action.command == ExpireSession(now_ms=0, node="n3", incarnation=1, renewal=0)
    coordinator.on_result(action)
    assert coordinator.step(0.25, 250, cluster) == [
        replace(action, command=ExpireSession(now_ms=250, node="n3", incarnation=1, renewal=0))
    ]


def test_action_is_repeated_only_after_a_result_or_a_timeout(cluster: Cluster) -> None:
    cluster.nodes["n1"] = session("n1", live=False)
    coordinator = Coordinator(CLUSTER)
    (action,) = coordinator.step(0.0, 0, cluster)
    assert coordinator.step(0.25, 250, cluster) == []
    coordinator.on_result(action)
    assert coordinator.step(0.5, 500, cluster) != []
    proposed = watch(coordinator, cluster, from_s=0.75, until_s=5, renewing=("n2", "n3"))
    assert proposed[0][0] == 0.5 + ACTION_RETRY_S


def test_action_that_makes_progress_is_not_repeated_beside_itself(cluster: Cluster) -> None:
    cluster.nodes["n1"] = session("n1", live=False)
    coordinator = Coordinator(CLUSTER)
    (action,) = coordinator.step(0.0, 0, cluster)
    coordinator.on_progress(action)
    assert watch(coordinator, cluster, from_s=0.25, until_s=5, renewing=("n2", "n3")) == []
    coordinator.on_result(action)
    assert coordinator.step(5.25, 5250, cluster) != []


def test_suspicion_is_proposed_until_it_is_applied(cluster: Cluster) -> None:
    coordinator = Coordinator(CLUSTER)
    others = ("n1", "n2")

    def suspicions(from_s: float, until_s: float) -> int:
        proposed = watch(coordinator, cluster, from_s=from_s, until_s=until_s, renewing=others)
        return sum(isinstance(action.command, SuspectSession) for _, action in proposed)

    assert suspicions(0.0, 2.0 + ACTION_RETRY_S) == 2
    cluster.nodes["n3"] = msgspec.structs.replace(cluster.nodes["n3"], suspect=True)
    assert suspicions(4.25, 5.75) == 0


# Clock skew


def set_clock(cluster: Cluster, node: str, by_ms: int) -> None:
    cluster.nodes[node] = msgspec.structs.replace(cluster.nodes[node], wall_ms=by_ms)


@pytest.mark.parametrize("by_ms", [-CLOCK_SKEW_MAX_MS - 1, CLOCK_SKEW_MAX_MS + 1])
def test_node_with_skewed_clock_loses_its_buckets_but_keeps_its_session(cluster: Cluster, by_ms: int) -> None:
    coordinator, all_nodes = Coordinator(CLUSTER), ("n1", "n2", "n3")
    watch(coordinator, cluster, from_s=0, until_s=1, renewing=all_nodes)
    set_clock(cluster, "n3", by_ms)
    proposed = watch(coordinator, cluster, from_s=1.25, until_s=12, renewing=all_nodes)
    moved_s, move = proposed[0]
    assert moved_s == 1.25 + CLUSTER.suspect_after_s
    assert isinstance(move.command, AssignBuckets)
    assert {(m.bucket, m.node != "n3") for m in move.command.moves} == {(2, True), (5, True)}
    assert all(isinstance(action.command, AssignBuckets) for _, action in proposed)


def test_node_regains_buckets_when_its_clock_is_fixed(cluster: Cluster) -> None:
    coordinator, all_nodes = Coordinator(CLUSTER), ("n1", "n2", "n3")
    cluster.owners = [BucketOwner(node="n1", epoch=1)] * 3 + [BucketOwner(node="n2", epoch=1)] * 3
    set_clock(cluster, "n3", CLOCK_SKEW_MAX_MS + 1)
    watch(coordinator, cluster, from_s=0, until_s=1.75, renewing=all_nodes)
    assert watch(coordinator, cluster, from_s=2, until_s=4, renewing=all_nodes) == []
    set_clock(cluster, "n3", CLOCK_SKEW_MAX_MS)
    coordinator.buckets_moved()
    ((_, move),) = watch(coordinator, cluster, from_s=4.25, until_s=4.25, renewing=all_nodes)
    assert isinstance(move.command, AssignBuckets) and {m.node for m in move.command.moves} == {"n3"}


def test_first_renewal_after_an_outage_is_not_treated_as_skew(cluster: Cluster) -> None:
    """The cluster clock still shows the time before the outage."""
    coordinator, all_nodes = Coordinator(CLUSTER), ("n1", "n2", "n3")
    watch(coordinator, cluster, from_s=0, until_s=1, renewing=all_nodes)
    set_clock(cluster, "n1", 3_600_000)
    assert watch(coordinator, cluster, from_s=1.25, until_s=2.5, renewing=all_nodes) == []
    cluster.clock = 3_600_000
    set_clock(cluster, "n2", 3_600_000)
    assert watch(coordinator, cluster, from_s=2.75, until_s=4, renewing=all_nodes) == []
