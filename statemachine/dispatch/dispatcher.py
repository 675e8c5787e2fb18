"""The dispatcher: assign waiting runs to sessions, once at the end of each apply.

A run's *need* is its target kind, whether the target is slow, and the nodes that can run it. A *lane* is the queue for
one need and priority. The next claim goes to the team that holds the fewest of the needed slots relative to its weight.
Within a team, due runs go before future ones, then higher priority, then earlier release time. A run for which no
session has capacity blocks only its own team's runs with the same need. See "Dispatch" in DESIGN.md.
"""

from collections.abc import Iterable, Iterator, Set
from functools import partial
from heapq import heapify, heappop, heappush
from typing import NamedTuple

from msgspec.structs import replace

from statemachine.dispatch import destinations, groups
from statemachine.dispatch.capacity import Capacity, CapacityWithWorkers, pinned_capacity, takes_claims
from statemachine.dispatch.queue_scan import QueueScan
from statemachine.dispatch.reroute import choose_reachable, note_claim
from statemachine.dispatch.unavailable import end_if_unmatched
from statemachine.dispatch.worker_ring import available_pools
from statemachine.model.aging import aged_class
from statemachine.model.limits import DISPATCH_MAX, SLOW_SHARE
from statemachine.model.records import Run, RunKind, Session
from statemachine.model.transitions import Transition
from statemachine.model.workers import WorkerPool
from statemachine.protocol.events import RunClaimed
from statemachine.runs.abort import abort_run
from statemachine.runs.cancel import RUN_TIMEOUT, stop
from statemachine.runs.deadlines import end_by_ms, is_past_run_timeout
from statemachine.runs.lanes import waiting_fields
from statemachine.runs.lifecycle import change, move_lane, next_token, skip
from statemachine.runs.overlap.admission import end_if_stale, reason_not_to_start
from statemachine.runs.supersede import is_superseded, supersede
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import (
    KIND_MASK,
    LANE_END,
    LANE_SLOW,
    U64,
    need_of,
    queue_of,
    split_waiting_key,
    waiting_key,
)
from statemachine.store.sessions import NodeState
from statemachine.successes import previous_success_ms
lazy from statemachine.upgrade.version_7 import run_scans

_DUE, _AHEAD, _STALE = range(3)
"""Lane categories in dispatch order: the first run is due, is in the future, or was queued before node tags changed."""


def dispatch(ctx: ApplyContext) -> None:
    """Dispatch waiting runs. At most DISPATCH_MAX runs are claimed, skipped or moved; the next apply continues."""
    if ctx.destinations.has_any:
        destinations.revisit_changed_jobs(ctx)
        destinations.release_runs(ctx)
    if ctx.groups.has_any:
        groups.revisit_changed_jobs(ctx)
    may_supersede_tasks = ctx.version < 8 and ctx.redefined and ctx.transaction.count(ctx.tables.task_queue)
    if not (ctx.waiting or ctx.groups.has_any or may_supersede_tasks) or ctx.scheduling.pause is not None:
        return
    nodes = {node: node_state for node, node_state in ctx.nodes.items() if takes_claims(ctx, node_state)}
    pools = available_pools(ctx)
    if (nodes or pools) and ctx.groups.has_any:
        groups.offer_runs(ctx)
    if (nodes or pools) and (ctx.waiting or may_supersede_tasks):
        _Dispatcher(ctx, nodes, pools).run()


class _Head(NamedTuple):
    """The oldest waiting run in one of a team's lanes. Heads sort in the order in which they are dispatched."""

    stage: int
    class_: int
    position: bytes
    """Release time and run id."""
    prefix: bytes
    """The common prefix of the lane's keys."""
    need: bytes
    capacity: Capacity | None


class _Team:
    """A team's settings and the lanes found for it in this apply."""

    def __init__(self, ctx: ApplyContext, name: str) -> None:
        record = ctx.team_record(name)
        self.name = name
        self.weight = 1 if record is None else record.weight
        self.quota = None if record is None else record.max_concurrent
        self.use = ctx.usage[name]
        self.heads: list[_Head] = []
        self.blocked: set[bytes] = set()
        """Needs (lanes.py) for which the team was denied a slot. Its later runs with these needs must wait too."""
        self.discarded = 0
        """Runs skipped or moved in this apply, and the extra weight of large ones. They count as load, so that one team
        cannot use up the budget."""

    def is_full(self, *, ahead: bool) -> bool:
        """Return whether the team's `max_concurrent` is used up. Future runs may use half; the rest is for due runs."""
        if self.quota is None:
            return False
        return self.use.held >= self.quota or (ahead and self.use.held_ahead >= self.quota // 2)


class _Dispatcher:
    """One round of dispatch, which runs at the end of an apply."""

    def __init__(self, ctx: ApplyContext, nodes: dict[str, NodeState], pools: dict[str, WorkerPool]) -> None:
        self._ctx = ctx
        self._nodes = nodes
        self._pools = pools
        self._now_ms = ctx.now_ms
        self._slots: dict[str | None, int] = {None: sum(node_state.session.slots for node_state in nodes.values())}
        """The slots that only one team may use, by team, and under None those that all teams share."""
        for pool in pools.values():
            self._slots[pool.team] = self._slots.get(pool.team, 0) + pool.totals.slots
        self._runs_left = DISPATCH_MAX
        self._scan = QueueScan(ctx)
        self._capacities: dict[bytes, Capacity | None] = {}
        self._queues: set[bytes] = set()
        self._teams: dict[str, _Team] = {}
        self._has_discarded = False

    def run(self) -> None:
        if self._ctx.version < 8:
            self._runs_left -= run_scans.supersede_redefined(self._ctx)
        scans: dict[bytes, Iterator[list[bytes]]] = {}
        for key in self._scan.needs():
            capacity = self._capacity_for(key)
            if capacity is None or capacity.has_free(ahead=False) or capacity.has_free(ahead=True):
                batches = scans[need_of(key)] = self._scan.teams(need_of(key))
                self._add_queues(next(batches))
        # Runs queued by this apply do not wait until the scan reaches their team.
        self._add_queues(self._ctx.waiting.new_queues())
        self._add_node_runs()
        self._serve()
        for need, batches in scans.items():
            while self._can_continue(need) and (batch := next(batches, None)):
                self._add_queues(batch)
                self._serve()
        # A run that followed an edit may have changed its lane, and an idle cluster's next apply is seconds away.
        if self._has_discarded and self._runs_left > 0:
            self._queues.clear()
            self._add_queues(self._ctx.waiting.new_queues())
            self._serve()

    def _add_node_runs(self) -> None:
        """Make the node runs of the nodes that have room candidates. They do not use up the scan's budget."""
        budget = self._scan.budget
        for key in self._scan.pinned_needs():
            capacity = self._capacity_for(key)
            if capacity is None or capacity.has_free(ahead=False):
                self._add_queues(next(self._scan.teams(need_of(key))))
        self._scan.budget = budget

    def _can_continue(self, need: bytes) -> bool:
        capacity = self._capacities.get(need)
        return self._scan.budget > 0 and self._runs_left > 0 and (capacity is None or capacity.has_free(ahead=False))

    # Finding candidates

    def _capacity_for(self, key: bytes) -> Capacity | None:
        """Return the sessions that can take the run with this `waiting` key, or None if it must be moved or aborted."""
        need = need_of(key)
        if need in self._capacities:
            return self._capacities[need]
        ctx, nodes, is_stale = self._ctx, list(self._nodes.values()), False
        pools = {pool_id: pool for pool_id, pool in self._pools.items() if not pool.required_tags}
        if len(need) > 1:
            # All runs of a need resolve to the same nodes, so any one of them will do.
            run_id = split_waiting_key(key)[3]
            if ctx.is_quarantined(run_id):
                return None
            [run] = [ctx.listed_run(subject) for subject in ctx.each([run_id])]
            if run.kind is RunKind.NODE:
                return self._capacities.setdefault(need, pinned_capacity(ctx, str(run.node), need[0] & KIND_MASK))
            [placement] = [ctx.topology.place(run.run_on) for _ in ctx.each([run_id])]
            nodes = [self._nodes[node] for node in placement.nodes if node in self._nodes]
            pools = {pool_id: self._pools[pool_id] for pool_id in placement.nodes if pool_id in self._pools}
            is_stale = placement.digest != need[1:]
        code = need[0] & KIND_MASK
        capacity = CapacityWithWorkers(ctx, nodes, pools, code) if pools else Capacity(nodes, code)
        return self._capacities.setdefault(need, None if is_stale else capacity)

    def _add_queues(self, keys: Iterable[bytes]) -> None:
        """Make every lane that has the same need and team as one of `keys` a candidate for dispatch."""
        for key in keys:
            queue, need = queue_of(key), need_of(key)
            if queue in self._queues:
                continue
            self._queues.add(queue)
            name = queue[len(need) : -1].decode()
            team = self._teams.get(name) or self._teams.setdefault(name, _Team(self._ctx, name))
            if not team.is_full(ahead=False):
                self._add_lanes(team, queue, need)

    def _add_lanes(self, team: _Team, queue: bytes, need: bytes) -> None:
        start = queue
        while (key := self._ctx.waiting.first_from(start)) is not None and key.startswith(queue):
            prefix = key[: len(queue) + 1]
            self._scan.budget -= 1
            heappush(team.heads, self._head(key, prefix, need, self._capacity_for(key)))
            start = prefix + LANE_END

    def _head(self, key: bytes, prefix: bytes, need: bytes, capacity: Capacity | None) -> _Head:
        position = key[len(prefix) :]
        waited_ms = self._now_ms - U64.unpack_from(position)[0]
        stage = _STALE if capacity is None else _AHEAD if waited_ms < 0 else _DUE
        class_ = aged_class(prefix[-1], waited_ms)
        return _Head(stage, class_, position, prefix, need, capacity)

    # Serving candidates

    def _serve(self) -> None:
        """Dispatch runs from the candidate lanes, each time for the least loaded team (see `_rank`)."""
        ranks = [self._rank(team) for team in self._teams.values() if self._has_next(team)]
        heapify(ranks)
        while ranks:
            team = self._teams[heappop(ranks)[-1]]
            ranked_head = team.heads[0]  # Only its own runs change a team's rank.
            while self._runs_left > 0 and self._has_next(team):
                if ranks and team.heads[0] is not ranked_head and (rank := self._rank(team)) > ranks[0]:
                    heappush(ranks, rank)
                    break
                self._serve_lane(team, alone=not ranks)
        self._has_discarded |= any(team.discarded for team in self._teams.values())
        self._teams.clear()

    def _has_next(self, team: _Team) -> bool:
        """Discard the team's leading lanes that are blocked. Return whether a lane remains to dispatch from."""
        while team.heads:
            stage, _, _, _, need, capacity = team.heads[0]
            if capacity is None:
                return True
            ahead = stage == _AHEAD
            is_throttled = need[0] & LANE_SLOW and team.use.held_slow >= self._slow_limit(team)
            is_blocked = is_throttled or need in team.blocked or team.is_full(ahead=ahead)
            if not is_blocked and capacity.admit(team, ahead=ahead):
                return True
            team.blocked.add(need)
            heappop(team.heads)
        return False

    def _slow_limit(self, team: _Team) -> int:
        return max(1, (self._slots[None] + self._slots.get(team.name, 0)) // SLOW_SHARE)

    def _rank(self, team: _Team) -> tuple[float, int, str]:
        """Return the team's sort key: its share of the slots that its next run needs, then when it was last served."""
        head = team.heads[0]
        held = 0 if head.capacity is None else head.capacity.held_by(team, ahead=head.stage == _AHEAD)
        return (held + team.discarded) / team.weight, team.use.turn, team.name

    def _serve_lane(self, team: _Team, *, alone: bool) -> None:
        """Dispatch the first run of the team's first lane, and the following runs too if no other lane competes."""
        ctx = self._ctx
        _, _, position, prefix, need, capacity = heappop(team.heads)
        is_burst = alone and capacity is not None and team.quota is None and not need[0] & LANE_SLOW
        may_move = capacity is None or bool(need[0] & LANE_SLOW) or ctx.targets.has_any()
        key, id_start = prefix + position, len(prefix) + U64.size
        while True:
            ctx.subject = key[id_start:].decode()
            has_left = self._serve_run(team, key, ctx.subject, capacity, may_move=may_move)
            ctx.subject = None
            ctx.items += 1
            self._runs_left -= 1
            key = ctx.waiting.first_from(key) or b""
            if not key.startswith(prefix):
                return
            if not (is_burst and has_left and self._runs_left > 0) or team.heads:
                heappush(team.heads, self._head(key, prefix, need, capacity or self._capacity_for(key)))
                return

    def _serve_run(self, team: _Team, key: bytes, run_id: str, capacity: Capacity | None, *, may_move: bool) -> bool:
        """Claim the run, end it, or move it to another lane. Return False if no session has capacity for it."""
        ctx = self._ctx
        if ctx.is_quarantined(run_id):
            ctx.waiting.discard(key)
            abort_run(ctx, run_id)
            team.discarded += 1
            return True
        run, node = self._ctx.listed_run(run_id), None
        if capacity is not None:
            ahead, owner = run.release_ms > self._now_ms, ctx.owner_of(run.job_id)
            if run.attempts or ctx.reachability.has_any or run_id in ctx.returned_by:
                node = choose_reachable(ctx, run, partial(self._choose, capacity, team, run, owner, ahead=ahead))
                if node is None and capacity.admit(team, ahead=ahead):  # It waits for a node that reaches its target.
                    team.blocked.add(need_of(key))
            else:
                node = capacity.choose(team, owner, None, ahead=ahead)
            if node is None:
                return False
        if run.args or run.attempts or run.run_on:  # Only these can make it large.
            self._runs_left -= (extra := ctx.extra_weight(run))
            team.discarded += extra
        if (
            skip_if_obsolete(ctx, run)
            or (run.kind is RunKind.NODE and end_if_unmatched(ctx, run))
            or (ctx.destinations.has_any and destinations.hold_back(ctx, run))
        ):
            pass
        elif may_move and (lane := waiting_fields(ctx, run)["lane"]) != run.lane:
            self._move(team, run, lane)
        elif ctx.groups.has_any and not groups.admits(ctx, run):
            groups.rejoin(ctx, run)
        else:
            assert capacity is not None and node is not None, "a run in a stale lane must move"
            claim(ctx, run, node.session)
            capacity.note_claim(team, node)
            if ctx.reachability.has_any:
                note_claim(ctx, run, node.session.node)
            ctx.usage.count_dispatch(team.use, team.weight)
            return True
        team.discarded += 1
        return True

    def _choose(
        self, capacity: Capacity, team: _Team, run: Run, owner: str | None, without: Set[str], *, ahead: bool
    ) -> NodeState | None:
        """Choose a session, avoiding the node that returned the run, or else the node of its previous attempt."""
        ctx = self._ctx
        if ahead or (full := ctx.returned_by.get(run.run_id)) is None:
            return capacity.choose(team, owner, run.previous_node, without, ahead=ahead)
        choose = partial(capacity.choose, team, owner, None, ahead=False)  # The previous node may be the only idle one.
        pools = () if full in ctx.nodes else ctx.workers.pools  # Or full workers could take turns for ever.
        return choose({*without, full, *pools}) or choose({*without, full}) or choose(without)

    def _move(self, team: _Team, run: Run, lane: bytes) -> None:
        """Move a run to another lane and refresh that lane's head, because the run may now be its oldest."""
        move_lane(self._ctx, run, lane)
        need, prefix = lane[1:], queue_of(waiting_key(lane, run.team, 0, "")) + lane[:1]
        key = self._ctx.waiting.first_from(prefix)
        assert key is not None
        team.heads = [head for head in team.heads if head.prefix != prefix]
        team.heads.append(self._head(key, prefix, need, self._capacity_for(key)))
        heapify(team.heads)


def skip_if_obsolete(ctx: ApplyContext, run: Run) -> bool:
    """End or update a queued run that must not start as it is. Return whether it has changed."""
    if is_superseded(ctx, run):
        supersede(ctx, run)
    elif reason := reason_not_to_start(ctx, run):
        skip(ctx, run, reason)
    elif is_past_run_timeout(run, ctx.now_ms) and not ctx.is_clock_skewed(ctx.now_ms):
        stop(ctx, run, RUN_TIMEOUT)  # After an outage, dispatch can come before the Deadline command.
    elif run.due_ms < ctx.now_ms and run.fan_out is None:
        job = ctx.job(run.job_id)
        return job is not None and end_if_stale(ctx, job, run)
    else:
        return False
    return True


def claim(ctx: ApplyContext, run: Run, session: Session) -> None:
    """Give the run to the session, under the next fencing token."""
    now_ms, job = ctx.now_ms, ctx.job(run.job_id)
    if job is not None and job.uses_previous_success and job.version == run.job_version:
        run = replace(run, previous_success_ms=previous_success_ms(ctx, run))
    if run.pull is not None:  # An edit has moved the run from a task's workers to the nodes.
        run = replace(run, pull=None)
    token = next_token(ctx, run)
    turn = {} if run.turn is None else groups.take_turn(ctx, run, token)
    claimed = change(
        ctx,
        run,
        Transition.CLAIM,
        node=session.node,
        session=session.incarnation,
        token=token,
        ahead=run.release_ms > now_ms,
        claimed_ms=now_ms,
        end_by_ms=end_by_ms(ctx, job, replace(run, **turn) if turn else run),
        **turn,
    )
    ctx.emit(session.node, claim_event(claimed))


def claim_event(run: Run) -> RunClaimed:
    """Return the event that announces a claim to its holder. It can be rebuilt for as long as the claim lasts."""
    assert run.session is not None
    event = RunClaimed(  # At most 15 keywords, as in `scheduled_run`.
        run_id=run.run_id,
        job_id=run.job_id,
        job_version=run.job_version,
        session=run.session,
        token=run.token,
        attempt=run.attempt,
        attempts_max=run.attempts_max,
        team=run.team,
        priority=run.priority,
        due_ms=run.due_ms,
        release_ms=run.release_ms,
        end_by_ms=run.end_by_ms,
        start_by_ms=run.start_by_ms,
        commit_start=run.commit_start,
        attempt_lease=run.attempt_lease,
    )
    if run.previous_success_ms is not None:
        event = replace(event, previous_success_ms=run.previous_success_ms)
    if run.turn is not None:
        event = replace(event, turn=run.turn)
    elif run.destination_wait is not None:  # A group would have set its own start time.
        event = replace(event, release_ms=max(run.release_ms, run.destination_wait.next_ms))
    if not (run.attempts or run.retries or run.losses):
        return event
    start_by_ms = None if run.has_started else run.start_by_ms
    return replace(
        event, start_by_ms=start_by_ms, backoffs=run.backoffs, losses=run.losses, has_started=run.has_started
    )
