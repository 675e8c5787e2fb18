"""Divergence planted in simulated nodes: only a node that disagrees with a majority of the members stops."""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from chaos.sim.cluster import SimulatedCluster
from chaos.sim.environment.virtual_loop import Process
from chaos.sim.faults import LEARNER
from chaos.sim.plan import Plan
from node.session.divergence import ReplicaDiverged
from statemachine.queries.read_view import ReadView
from statemachine.store.tables import State
from tests.support.marks import long_cases

pytestmark = pytest.mark.slow

DETECTED_S = 12.0


@contextmanager
def idle_cluster(root: Path, members: int) -> Iterator[tuple[SimulatedCluster, list[str]]]:
    """Yield a running cluster with a learner, and the list of nodes that have reported their own divergence."""
    plan = replace(Plan.draw(1, nodes=members, steps=0, faults=("kill",)), has_learner=True)
    diverged: list[str] = []

    def on_error(process: Process, error: BaseException) -> None:
        assert isinstance(error, ExceptionGroup) and error.subgroup(ReplicaDiverged), error
        diverged.append(process.name.split()[0])

    with closing(SimulatedCluster(1, plan, root)) as cluster:
        cluster.loop.on_unhandled = on_error
        for node in cluster.nodes.values():
            node.boot()
        run(cluster, DETECTED_S)
        yield cluster, diverged


def run(cluster: SimulatedCluster, seconds: float) -> None:
    cluster.loop.run_until(cluster.loop.time() + seconds)


def plant(cluster: SimulatedCluster, name: str, value: bytes) -> None:
    """Restart a node with an extra row that has a valid checksum and sum, as if a bug had written it."""
    node = cluster.nodes[name]
    node.crash(downtime_s=0.1)
    with closing(node.machine.open()) as disk:
        state = State(disk.environment)
        with disk.environment.begin(write=True) as raw:
            transaction = state.active(raw)
            transaction.put(b"planted", value, db=transaction.tables.meta)
            transaction.save()


def mismatches(cluster: SimulatedCluster, name: str) -> list[str]:
    checks = cluster.nodes[name].read(ReadView.replica_checks)
    assert checks.keys() == cluster.nodes.keys()
    return [node for node, check in checks.items() if not check.matches]


@pytest.mark.parametrize("victim", ["n1", *long_cases(LEARNER, "n3")])
def test_only_the_diverged_node_stops(tmp_path: Path, victim: str) -> None:
    with idle_cluster(tmp_path, 3) as (cluster, diverged):
        assert mismatches(cluster, "n2") == []
        plant(cluster, victim, b"")
        run(cluster, DETECTED_S)
        assert diverged == [victim]


@pytest.mark.parametrize(("members", "victims"), [(3, ["n2", "n3"]), *long_cases((2, ["n2"]))])
def test_without_a_majority_the_mismatch_is_only_reported(tmp_path: Path, members: int, victims: list[str]) -> None:
    """The learner agrees with n1, but it has no vote."""
    with idle_cluster(tmp_path, members) as (cluster, diverged):
        for victim in victims:
            plant(cluster, victim, victim.encode())
        run(cluster, 2 * DETECTED_S)
        assert (diverged, mismatches(cluster, "n1")) == ([], victims)
        node = cluster.nodes["n1"].node
        assert node is not None
        assert f"horae_state_digest_mismatches {len(victims)}.0".encode() in node.service.cluster.metrics_text()[0]
        status = cluster.loop.create_task(cluster.nodes["n1"].call(lambda service: service.cluster.status()))
        run(cluster, 1.0)
        assert [one.node for one in status.result().nodes if not one.digest_matches] == victims
        assert all(one.digest_index and one.scrubbed_at for one in status.result().nodes)


def test_comparisons_from_before_a_restart_are_ignored(tmp_path: Path) -> None:
    """A cluster that is recovered or restored from a diverged replica inherits them."""
    with idle_cluster(tmp_path, 3) as (cluster, diverged):
        plant(cluster, "n3", b"")
        run(cluster, DETECTED_S)
        for name, node in cluster.nodes.items():
            node.crash(downtime_s=0.1 if name == "n3" else 1000.0)
        run(cluster, DETECTED_S)
        assert (diverged, mismatches(cluster, "n3")[-2:]) == (["n3"], ["n1", "n2"])
