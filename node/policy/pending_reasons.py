"""Explain why a run has not started. For display only; statemachine/dispatch/dispatcher.py makes the decisions."""

from heapq import nlargest
from itertools import groupby, islice

import msgspec
from msgspec.structs import replace

from executor.registry import REGISTRY
from node.base.wording import plural
from statemachine.dispatch.capacity import spare_fraction
from statemachine.dispatch.groups import group_wait
from statemachine.dispatch.obstacles import Obstacles
from statemachine.model.health import WAITING
from statemachine.model.records import Destination, JobError, Run, RunKind, RunState, SkipReason, Wait, WaitsFor
from statemachine.model.targets import CALL_TYPES, TARGET_TYPES
from statemachine.queries.read_view import ReadView
from statemachine.store.keys import KIND_MASK, job_id_of, kind_of_lane
from statemachine.store.sessions import NodeState
from statemachine.store.tasks import QueueRow, task_key_of, task_queue_key
from statemachine.tasks.waits import task_wait

UNPLACEABLE_COUNTED_MAX = 10_000
"""The count of unplaceable runs stops here, which bounds the cost of a scrape."""
NEEDS_READ_MAX = 1_000
DESTINATIONS_READ_MAX = 5_000
START_REPORTED_MS = 2_000
"""A run still marked as claimed this long after its release is really waiting: a start would be reported by now."""
_HEADROOM = "the free slots are reserved for teams that use fewer"


def with_pending_reason(view: ReadView, run: Run) -> Run:
    """Return the run, with a `reason` added if it is due but blocked, for example by a quota or a missing node tag."""
    reason = _pending_reason(view, run) if run.reason is None else None
    return run if reason is None else msgspec.structs.replace(run, reason=f"waiting: {reason}")


def with_waiting_cause(view: ReadView, error: JobError | None) -> JobError | None:
    """Return a job's last error. If a run of the late job waits, the detail has the obstacle that it has now."""
    if error is None or error.reason not in (WAITING, SkipReason.MISFIRE):
        return error
    if error.reason == WAITING:
        run = view.run(error.run_id)
    else:  # The tick may have given way to one that waits for the same thing.
        run = view.last_tick_run(job_id_of(error.run_id), view.clock_ms() or 0)
    obstacle = None if run is None else _pending_reason(view, run)
    if obstacle is None:
        return error
    return replace(error, detail=obstacle if error.reason == WAITING else f"{error.detail}; now {obstacle}")


def _pending_reason(view: ReadView, run: Run) -> str | None:
    if run.ending is not None:
        return f"the target may still be working, so the run keeps its lock ({run.ending.attempt.detail})"
    if run.waits_for is WaitsFor.RESUME:
        return "the job is paused"
    clock_ms = view.clock_ms()
    if clock_ms is not None and run.release_ms > clock_ms:
        return None
    if run.state is RunState.QUEUED and view.scheduling().pause is not None:
        return "the cluster is paused"
    if run.state is RunState.QUEUED and run.waits_for is WaitsFor.NODE_RUNS:
        return f"team {run.team} has reached its limit on node runs"
    wait = current_wait(view, run)
    if run.waits_for is WaitsFor.DESTINATION and (known := view.destination_of(run)):
        return f"{known.name} {describe_destination(known)} ({run.refusal_detail or known.error})"
    return None if wait is None else describe_wait(wait, run.team)


def current_wait(view: ReadView, run: Run) -> Wait | None:
    """Return why a due run does not get what it waits for, or None if there is no evidence of an obstacle."""
    now_ms = view.clock_ms() or 0
    match run.waits_for:
        case WaitsFor.EARLIER_RUN:
            return Wait(cause="overlap", at_ms=now_ms, about=view.blocking_run_id(run) or "")
        case WaitsFor.GROUP:
            group = None if run.turn is None else view.group(run.team, run.turn.group)
            return None if group is None else group_wait(group, now_ms)
        case WaitsFor.DESTINATION:
            return _destination_wait(run, now_ms)
        case WaitsFor.TASK_WORKER:
            index, key = view.task_index, task_key_of(run)
            team, held = view.team(run.team), view.team_use(run.team).held
            has_worker = index.has_worker(key, now_ms, QueueRow.of(task_queue_key(run)).queue)
            return task_wait(run, index.task(key), team, held, now_ms, has_worker=has_worker)
        case WaitsFor.NODE:
            own_node = view.session(str(run.node)) if run.kind is RunKind.NODE else None
            return obstacles_in(view).of(run, view.team(run.team), view.team_use(run.team), own_node)
        case WaitsFor.HOLDER if run.state is RunState.CLAIMED:
            return _destination_wait(run, now_ms) or _node_queue(view, run)
        case _:
            return None


def _destination_wait(run: Run, now_ms: int) -> Wait | None:
    """Return the wait for a destination, which lasts until an attempt has a result."""
    wait = run.destination_wait
    return None if wait is None else Wait(cause="destination_unavailable", at_ms=now_ms, about=wait.name)


def obstacles_in(view: ReadView) -> Obstacles:
    return Obstacles(map(NodeState, view.sessions()), view.worker_pools(), view.clock_ms() or 0)


def describe_wait(wait: Wait, team: str) -> str:
    """Return an obstacle as a clause in the present tense, such as "no node is live"."""
    about, kind = wait.about, wait.target_type
    where = f" with the tags {about}" if about else ""
    holder = f"node {about} has no slot for team {team}" if about else f"team {team} holds {plural(wait.used, 'slot')}"
    # A worker pool's totals do not tell why its workers are unavailable.
    unavailable = f"{about}: not renewing, or clock skew" if about else "workers: draining, not renewing, or clock skew"
    return {
        "overlap": f"run {about} has not finished" if about else "another run of the job has not finished",
        "no_matching_node": f"no live node has the tags {about}" if about else "no node is live",
        "target_type_disabled": f"no live node{where} runs targets of type {kind}{_how_to_enable(kind)}",
        "target_type_down": f"no live node{where} can run targets of type {kind} at the moment; their logs say why",
        "team_quota": f"team {team} has reached its max_concurrent limit of {wait.limit}, with {wait.used} in progress",
        "nodes_draining": f"no node that can run it takes runs (draining: {about})",
        "nodes_unavailable": f"no node that can run it takes runs ({unavailable})",
        "node_unavailable": f"node {about}",
        "slow_target": f"the target times out often and has used up its share of the slots ({wait.limit})",
        "slots_reserved": f"{holder}; {_HEADROOM}",
        "no_free_slot": f"every slot that can run it is in use ({wait.limit} for {kind} targets)",
        "group_paused": f"group {about} is paused",
        "group_concurrency": f"group {about} has reached its max_concurrent limit of {wait.limit}",
        "group_rate": f"group {about} has reached its max_per_s limit",
        "destination_unavailable": f"{about} is unavailable or has refused the run",
        "no_task_worker": f"no worker asks for {about}",
        "task_workers_busy": f"the workers that know {about} are busy, take other queues, or have just stopped",
        "task_paused": f"{about} is paused",
        "task_concurrency": f"{about} has reached its max_concurrent limit of {wait.limit}",
    }[wait.cause]


def describe_destination(known: Destination) -> str:
    """Return the predicate of a sentence about a destination. Only a failure to connect shows that it is down."""
    return "has refused calls" if known.down_ms is None else "is unavailable"


def _how_to_enable(kind: str) -> str:
    registration = REGISTRY.get(kind)
    if registration is not None and registration.setting is not None:
        return f" (enable them with the node setting {registration.setting})"
    return f" (install horae[{registration.extra}] on one)" if registration and registration.extra else ""


def unplaceable(view: ReadView) -> int:
    """Count the queued runs that no live node could run even with free slots."""
    obstacles = obstacles_in(view)
    count = view.unmatched_depth(UNPLACEABLE_COUNTED_MAX)
    for need, run in islice(view.needs_waiting(), NEEDS_READ_MAX):
        if obstacles.unmet_requirement(run.team, run.run_on, kind_of_lane(run.lane)) is not None:
            count += view.need_depth(need, UNPLACEABLE_COUNTED_MAX - count)
    return count


def unavailable_destinations(view: ReadView, team: str | None, limit: int) -> list[Destination]:
    """Return the destinations with the most waiting runs, of one team or of all. Teams share the rows read."""
    teams = list(islice(view.teams_with_destinations(), DESTINATIONS_READ_MAX)) if team is None else [team]
    read = (one for name in teams for one in islice(view.destinations(name), DESTINATIONS_READ_MAX // len(teams)))
    by_name = groupby((one for one in read if one.waiting), key=lambda one: (one.team, one.name))
    return nlargest(limit, (_merged(list(alike)) for _, alike in by_name), key=lambda one: one.waiting)


def _merged(alike: list[Destination]) -> Destination:
    """Describe the destinations that have one name by the one with the most waiting runs."""
    largest = max(alike, key=lambda one: one.waiting)
    return replace(largest, waiting=sum(one.waiting for one in alike))


def is_overdue_claim(view: ReadView, run: Run) -> bool:
    """Return whether a run waits on the node that has claimed it."""
    due_ms = max(run.release_ms, run.claimed_ms or 0)
    return run.state is RunState.CLAIMED and due_ms + START_REPORTED_MS < (view.clock_ms() or 0)


def _node_queue(view: ReadView, run: Run) -> Wait | None:
    """Explain an overdue claim on a node that has more claims than unreserved slots.

    The node's own queue is not replicated, so this is inferred from the counts. They say nothing about a call, which
    may be waiting for its destination while the slots are free.
    """
    kind = TARGET_TYPES[run.lane[1] & KIND_MASK]
    if kind in CALL_TYPES or not is_overdue_claim(view, run):
        return None
    session = None if run.node is None else view.session(run.node)
    if session is None or spare_fraction(NodeState(session), kind) >= 0:
        return None
    return Wait(cause="slots_reserved", at_ms=view.clock_ms() or 0, about=session.node)
