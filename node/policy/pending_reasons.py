"""Explain why a run has not started. For display only; statemachine/dispatch/dispatcher.py makes the decisions."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import islice
from typing import NamedTuple

import msgspec

from statemachine.dispatch.capacity import Capacity, spare_fraction
from statemachine.model.records import Run, RunKind, RunState
from statemachine.model.targets import TARGET_TYPES
from statemachine.queries.read_view import ReadView
from statemachine.runs.unavailable import unavailability
from statemachine.store.keys import KIND_MASK, LANE_SLOW, kind_of_lane
from statemachine.store.node_state import NodeState
from statemachine.store.usage import TeamUse

UNPLACEABLE_COUNTED_MAX = 10_000
"""The count of unplaceable runs stops here, which bounds the cost of a scrape."""
NEEDS_READ_MAX = 1_000
START_REPORTED_MS = 2_000
"""A run still marked as claimed this long after its release is really waiting: a start would be reported by now."""
_HOW_TO_ENABLE = {
    "command": "enable them with the node setting allow_commands",
    "container": "enable them with the node setting docker_socket",
    "kubernetes": "enable them with the node setting kubernetes",
    "grpc": "install horae[grpc] on one",
}
_HEADROOM = "the free slots are reserved for teams that use fewer"


def with_pending_reason(view: ReadView, run: Run) -> Run:
    """Return the run, with a `reason` added if it is due but blocked, for example by a quota or a missing node tag."""
    clock_ms = view.clock_ms()
    is_early = clock_ms is not None and run.release_ms > clock_ms
    if run.reason is not None or is_early:
        return run
    reason = None
    if run.state is RunState.QUEUED and view.scheduling().pause is not None:
        reason = "the cluster is paused"
    elif run.state is RunState.QUEUED and run.fan_out is not None:
        reason = f"team {run.team} has reached its limit on node runs"
    elif run.state is RunState.QUEUED and run.kind is RunKind.NODE:
        reason = None if run.parked else _quota(view, run) or _own_node(view, run)
    elif run.state is RunState.QUEUED:
        live = LiveNodes(view)
        reason = _unmet_by(live, run) or _quota(view, run) or _headroom(view, live, run) or _slow(run)
    elif run.state is RunState.CLAIMED and max(run.release_ms, run.claimed_ms or 0) + START_REPORTED_MS < (
        clock_ms or 0
    ):
        reason = _node_queue(view, run)
    return run if reason is None else msgspec.structs.replace(run, reason=f"waiting: {reason}")


def unplaceable(view: ReadView) -> int:
    """Count the queued runs that no live node could run even with free slots."""
    live = LiveNodes(view)
    count = view.unmatched_depth(UNPLACEABLE_COUNTED_MAX)
    for need, run in islice(view.needs_waiting(), NEEDS_READ_MAX):
        if _unmet_by(live, run) is not None:
            count += view.need_depth(need, UNPLACEABLE_COUNTED_MAX - count)
    return count


class LiveNodes:
    """The nodes and worker pools that have a live session."""

    def __init__(self, view: ReadView) -> None:
        self.sessions = [session for session in view.sessions() if session.live]
        self._pools = [pool for pool in view.worker_pools() if pool.totals.live]

    def unmet_requirement(self, team: str, run_on: dict[str, str], kind: str) -> str | None:
        """Return why no live node can run a team's target of type `kind` that needs these tags, or None if one can."""
        pools = [pool for pool in self._pools if pool.team in (None, team) and pool.matches(run_on)]
        if any(pool.kind_slots.get(kind) != 0 for pool in pools):
            return None
        with_tags = [session for session in self.sessions if run_on.items() <= session.tags.items()]
        if not (with_tags or pools):
            return f"no live node has the tags {_format_tags(run_on)}" if run_on else "no node is live"
        where = f" with the tags {_format_tags(run_on)}" if run_on else ""
        if all(session.kind_slots.get(kind) == 0 for session in with_tags):
            hint = f" ({_HOW_TO_ENABLE[kind]})" if kind in _HOW_TO_ENABLE else ""
            return f"no live node{where} runs targets of type {kind}{hint}"
        if all(session.kind_slots.get(kind) == 0 or kind in session.down for session in with_tags):
            return f"no live node{where} can run targets of type {kind} at the moment"
        return None


def _unmet_by(live: LiveNodes, run: Run) -> str | None:
    return live.unmet_requirement(run.team, run.run_on, kind_of_lane(run.lane))


def _own_node(view: ReadView, run: Run) -> str:
    session = view.session(str(run.node))
    problem = "is gone" if session is None else unavailability(session, kind_of_lane(run.lane))
    return f"node {run.node} {problem or 'has no slot for it'}"


def _quota(view: ReadView, run: Run) -> str | None:
    team = view.team(run.team)
    if team is None or team.max_concurrent is None or view.team_use(run.team).held < team.max_concurrent:
        return None
    return f"team {run.team} has reached its max_concurrent limit of {team.max_concurrent}"


class _Team(NamedTuple):
    name: str
    weight: int
    use: TeamUse


def _headroom(view: ReadView, live: LiveNodes, run: Run) -> str | None:
    nodes = [NodeState(session) for session in live.sessions if run.run_on.items() <= session.tags.items()]
    capacity = Capacity((node for node in nodes if node.takes_claims), run.lane[1] & KIND_MASK)
    record = view.team(run.team)
    team = _Team(run.team, 1 if record is None else record.weight, view.team_use(run.team))
    if run.parked or not capacity.has_free(ahead=False) or capacity.admit(team, ahead=False):
        return None
    return f"team {run.team} holds {capacity.held_by(team, ahead=False)} slots; {_HEADROOM}"


def _node_queue(view: ReadView, run: Run) -> str | None:
    """Explain an overdue claim on a node that has more claims than unreserved slots.

    The node's own queue is not replicated, so this is inferred from the counts.
    """
    session = None if run.node is None else view.session(run.node)
    code = run.lane[1] & KIND_MASK
    if session is None or not code or spare_fraction(NodeState(session), TARGET_TYPES[code]) >= 0:
        return None
    return f"node {run.node} has no slot for team {run.team}; {_HEADROOM}"


def _slow(run: Run) -> str | None:
    is_slow = run.lane[1] & LANE_SLOW
    return "the target times out often and has used up its share of the slots" if is_slow else None


def _format_tags(tags: Mapping[str, str]) -> str:
    return ", ".join(f"{name}={value}" for name, value in sorted(tags.items()))
