"""Checkpoints and digest reports, on three replicas of one log."""

import pytest

from statemachine.cluster.integrity import CHECKPOINTS_KEPT, REPORTS_PER_CHECKPOINT
from statemachine.model.records import DigestReport
from statemachine.protocol.commands import RenewSession
from tests.support.statemachine import damage
from tests.support.statemachine.driver import NOW_MS, Driver

NODES = ("n1", "n2", "n3")


class Replicas:
    def __init__(self, drivers: dict[str, Driver]) -> None:
        self.drivers = drivers
        for driver in drivers.values():
            for node in NODES:
                driver.open(node)

    def report(self, node: str) -> DigestReport:
        with self.drivers[node].read_view() as view:
            return view.digest_report()

    def renew(self, node: str, report: DigestReport) -> None:
        for driver in self.drivers.values():
            driver.apply(RenewSession(now_ms=NOW_MS, node=node, incarnation=1, renewal=1, digest=report))

    def run(self, checkpoints: int) -> None:
        for node in NODES * REPORTS_PER_CHECKPOINT * checkpoints:
            self.renew(node, self.report(node))

    def mismatches(self) -> dict[str, list[str]]:
        found = {}
        for node, driver in self.drivers.items():
            with driver.read_view() as view:
                checks = view.replica_checks()
            found[node] = [peer for peer in NODES if not checks[peer].matches]
        return found


@pytest.fixture
def replicas(tmp_path_factory: pytest.TempPathFactory) -> Replicas:
    replicas = Replicas({node: Driver(tmp_path_factory.mktemp(node)) for node in NODES})
    replicas.run(2)
    return replicas


def test_equal_replicas_match_and_stay_equal(replicas: Replicas) -> None:
    before = replicas.report("n1")
    replicas.run(1)
    assert replicas.report("n1").index > before.index > 0
    assert replicas.mismatches() == {"n1": [], "n2": [], "n3": []}
    assert len({driver.digest() for driver in replicas.drivers.values()}) == 1


def test_a_replica_that_lost_its_sessions_differs_from_all_others(replicas: Replicas) -> None:
    damage.drop(replicas.drivers["n3"], "sessions", "n")
    replicas.run(2)
    assert replicas.mismatches() == {"n1": ["n3"], "n2": ["n3"], "n3": ["n1", "n2"]}


@pytest.mark.slow
@pytest.mark.parametrize("delay", [2, CHECKPOINTS_KEPT + 1])
def test_a_delayed_report_is_no_mismatch_and_starts_no_checkpoint(replicas: Replicas, delay: int) -> None:
    old = replicas.report("n3")
    replicas.run(delay)
    latest = replicas.report("n1")
    for _ in range(REPORTS_PER_CHECKPOINT):
        replicas.renew("n3", old)
    assert (replicas.mismatches()["n1"], replicas.report("n1")) == ([], latest)
