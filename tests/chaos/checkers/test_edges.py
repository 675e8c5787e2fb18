"""The limits of the allowances whose histories need only the shared builders."""

from dataclasses import replace
from math import inf
from typing import Any

from chaos.checkers import convergence, delivery, dispatch, reads
from chaos.history.events import History, LeaderObserved, Observation, Sample
from statemachine.model.records import RunState
from tests.support.chaos.cases import change_op, dead_run_history, job_history, partition, paused
from tests.support.chaos.edges import Edge
from tests.support.chaos.histories import GOOD, run, with_runs

IDLE = Sample(at_s=6, node="n1", process="node", descriptors=0, threads=0, rss_bytes=0, disk_bytes=0)


def leaking(**usage: Any) -> History:
    return replace(GOOD, samples=[IDLE, replace(IDLE, **{"at_s": 90} | usage)])


def elections(count: float, **changes: Any) -> History:
    leaders = [LeaderObserved(at_s=51 + n, node=f"n{n + 1}", term=n) for n in range(int(count) + 1)]
    return replace(GOOD, leaders=leaders, **changes)


def open_call(open_s: float, timeout_s: float) -> History:
    return replace(GOOD, call_ends=[], end_s=2.1 + open_s, states=job_history(timeout_s=timeout_s).states)


def dead_node(for_s: float) -> History:
    holding = with_runs(run(2, RunState.CLAIMED, node="n1"))
    return replace(holding, truth=GOOD.truth[:1], outages=[paused(95 - for_s, inf, kind="down")])


def stale_read(age_s: float) -> History:
    """Return a history in which a read that reports 100 s of staleness misses a job of this age."""
    seen = Observation(applied_index=1, stale_s=100, jobs={})
    read = change_op("list", age_s, age_s, subject=None, local=True, observed=seen)
    return replace(GOOD, operations=[change_op("create", 0, 0, name="a", version=1), read])


def no_space(after_s: float) -> History:
    repeat = change_op("repeat", after_s, after_s, result="fail", error_status=507)
    return replace(GOOD, operations=[repeat], faults=[partition(0)])


EDGES = [
    Edge(
        "replica lag",
        "LAG_MAX",
        convergence.replicas_agree,
        lambda n: replace(GOOD, indexes_before_stop=[0, int(n)]),
        51,
    ),
    Edge("election", "LEADER_S", convergence.leader_is_elected, lambda s: replace(GOOD, leader_agreed_s=50 + s), 5),
    Edge("catch-up", "CAUGHT_UP_S", convergence.replicas_catch_up, lambda s: replace(GOOD, caught_up_s=50 + s), 30),
    Edge("elections", "LEADER_CHANGES_MAX", convergence.leader_is_stable, elections, 2),
    Edge(
        "draining leader",
        "DRAIN_EXIT_S",
        convergence.leader_is_stable,
        lambda s: elections(2, outages=[paused(51 + s, 90, kind="down")]),
        15,
    ),
    Edge(
        "request",
        "REQUEST_S_MAX",
        convergence.every_request_ends,
        lambda s: replace(GOOD, operations=[change_op("read", 0, s)]),
        35.0,
    ),
    Edge("call", "CALL_S_MAX", convergence.every_call_ends, lambda s: open_call(s, timeout_s=3.0), 10.1),
    Edge("long call", "", convergence.every_call_ends, lambda s: open_call(s, timeout_s=15.0), 16.6),
    Edge("session of a dead node", "", convergence.every_session_ends, dead_node, 15),
    Edge("claims of a dead node", "REASSIGN_S", dispatch.dead_nodes_hold_no_claims, dead_node, 13),
    Edge("descriptors", "EXTRA_DESCRIPTORS_MAX", convergence.no_resource_leaks, lambda n: leaking(descriptors=n), 24),
    Edge("threads", "EXTRA_THREADS_MAX", convergence.no_resource_leaks, lambda n: leaking(threads=n), 8),
    Edge("memory", "EXTRA_RSS_BYTES_MAX", convergence.no_resource_leaks, lambda n: leaking(rss_bytes=n), 2**27),
    Edge("disk", "DISK_BYTES_MAX", convergence.no_resource_leaks, lambda n: leaking(disk_bytes=n), 2**31),
    Edge("resources of a backlog", "", convergence.no_resource_leaks, lambda s: leaking(threads=9, at_s=50 + s), 15),
    Edge("redeliveries", "", delivery.retries_stay_within_budget, lambda n: dead_run_history("called " * int(n)), 11),
    Edge("stale read", "DRIFT", reads.job_names_are_linearizable, stale_read, 101),
    Edge("full disk", "", reads.repeats_are_accepted, no_space, 15),
]
