"""How the model hands runs out: it looks at every run that waits, and at every claim, for each single run."""

from __future__ import annotations

from collections import Counter
from typing import Any

from statemachine.model.headroom import headroom
from statemachine.model.records import Run, RunKind, RunState, Session
from statemachine.protocol import events as ev
from tests.support.statemachine.reference.state import HELD, SECOND, ModelState, Need


class ModelHandOut(ModelState):
    """The least loaded team first; within a team by priority and time; as far as quotas and headroom allow."""

    def dispatch(self) -> None:
        if not any(self.takes_claims(session) for session in self.sessions.values()):
            return
        newest_first = sorted(self.waiting(), key=lambda run: run.run_id, reverse=True)
        for run in sorted(newest_first, key=lambda run: (run.job_id, run.kind is not RunKind.SCHEDULED)):
            if run.job_id in self.redefined and self.must_supersede(run):
                self.supersede(run)
        discarded: Counter[str] = Counter()
        teams = {run.team for run in self.waiting() if not self.is_full(run.team, due=True)}
        ranks = {team: self.rank(first, 0) for team in teams if (first := self.next_of(team))}
        while ranks:
            team = min(ranks, key=ranks.__getitem__)
            del ranks[team]
            while first := self.next_of(team):
                rank = self.rank(first, discarded[team])
                if ranks and rank > min(ranks.values()):
                    ranks[team] = rank
                    break
                discarded[team] += not self.hand(first)

    def waiting(self) -> list[Run]:
        return [run for run in self.runs.values() if run.state is RunState.QUEUED and not run.parked]

    def is_due(self, run: Run) -> bool:
        return run.release_ms <= self.now_ms

    def is_stale(self, run: Run) -> bool:
        need = self.need_of(run)
        if need.missing is not None:
            return any(need.missing in session.tags.items() for session in self.sessions.values())
        return need.placement != self.need_now(run).placement

    def next_of(self, team: str) -> Run | None:
        """The team's first run that can go; none overtakes a blocked run with the same need."""

        def order(run: Run) -> tuple[int, int, int, str]:
            priority = min(9, run.priority + (run.release_ms <= self.now_ms - 300 * SECOND))
            return 2 if self.is_stale(run) else int(not self.is_due(run)), -priority, run.release_ms, run.run_id

        blocked = set()
        for run in sorted((run for run in self.waiting() if run.team == team), key=order):
            if self.is_stale(run) or (self.need_of(run) not in blocked and self.may_go(run)):
                return run
            blocked.add(self.need_of(run))
        return None

    def may_go(self, run: Run) -> bool:
        slots = sum(session.slots for session in self.sessions.values() if self.takes_claims(session))
        held = [one for one in self.runs.values() if one.state in HELD and one.lease is None and one.team == run.team]
        if self.need_of(run).slow and sum(self.need_of(one).slow for one in held) >= max(1, slots // 4):
            return False
        return not self.is_full(run.team, due=self.is_due(run)) and bool(self.room(run))

    def rank(self, run: Run, discarded: int) -> tuple[float, int, str]:
        sessions = [] if self.is_stale(run) else self.fitting(run)
        held = [one for session in sessions for one in self.pools(session, run, due=self.is_due(run))[-1][1]]
        load = sum(one.team == run.team for one in held) + discarded
        return load / self.weight_of(run.team), self.turns.get(run.team, (0, 0))[0], run.team

    def weight_of(self, team: str) -> int:
        return self.teams[team].weight if team in self.teams else 1

    def take_turn(self, team: str) -> None:
        turn, claims = self.turns.get(team, (0, 0))
        last = max((turn for turn, _ in self.turns.values()), default=0)
        self.turns[team] = (last + 1, 0) if claims + 1 >= self.weight_of(team) else (turn, claims + 1)

    def forget_idle_teams(self) -> None:
        busy = {job.team for job in self.jobs.values()} | {run.team for run in self.runs.values() if run.state in HELD}
        self.turns = {team: turn for team, turn in self.turns.items() if team in busy}

    def need_of(self, run: Run) -> Need:
        return self.needs[run.run_id]

    def is_full(self, team: str, *, due: bool) -> bool:
        """Ahead of their time a team may hold half of its quota."""
        most = self.teams[team].max_concurrent if team in self.teams else None
        if most is None:
            return False
        held = [run for run in self.runs.values() if run.state in HELD and run.team == team]  # detached ones, too
        ahead = [run for run in held if run.ahead]
        return len(held) >= most or (not due and len(ahead) >= most // 2)

    def hand(self, run: Run) -> bool:
        """Return whether the run was claimed."""
        if self.must_supersede(run):
            self.supersede(run)
        elif self.is_late(run):
            self.skip(run, "deadline")
        elif self.need_now(run) != self.need_of(run):
            self.needs[run.run_id] = self.need_now(run)
        else:
            room = self.room(run)
            last = run.attempts[-1].node if run.attempts else None
            node, _ = self.owner_of(run.job_id)
            if node is None or node == last or room.get(node, 0) <= 0:
                node = min(room, key=lambda node: (node == last, -room[node], node))
            self.take_turn(run.team)
            self.claim(run, node)
            return True
        return False

    def claim(self, run: Run, node: str) -> None:
        incarnation = self.sessions[node].incarnation
        job = self.jobs.get(run.job_id)
        mine = job is not None and job.version == run.job_version
        if job is not None and mine and run.end_by_ms is None and job.run_timeout_s is not None:
            begin_ms = max(run.release_ms, self.now_ms)
            run = self.set(run, end_by_ms=begin_ms + round(job.run_timeout_s * 1000))
        run = self.set(
            run,
            state=RunState.CLAIMED,
            node=node,
            session=incarnation,
            token=run.token + 1,
            ahead=run.release_ms > self.now_ms,
            claimed_ms=self.now_ms,
        )
        told: dict[str, Any] = {
            name: getattr(run, name) for name in ev.RunClaimed.__struct_fields__ if name != "session"
        }
        if run.has_started:
            told["start_by_ms"] = None
        event = ev.RunClaimed(session=incarnation, **told)
        self.events.append((node, event))

    def fitting(self, run: Run) -> list[Session]:
        kind, tags = self.need_of(run).kind, self.definition_of(run).run_on.items()
        tagged = [one for one in self.sessions.values() if self.takes_claims(one) and tags <= one.tags.items()]
        return [one for one in tagged if kind not in one.down and one.kind_slots.get(kind) != 0]

    def pools(self, session: Session, run: Run, *, due: bool) -> list[tuple[int, list[Run]]]:
        """(capacity, claims) of each limit of the session that applies to the run, the narrowest last."""
        kind, held = self.need_of(run).kind, self.held_by(session, due=due)
        pools = [(session.slots if due else session.ahead, held)]
        if kind in session.kind_slots:
            pools.append((session.kind_slots[kind], [one for one in held if self.need_of(one).kind == kind]))
        return pools

    def room(self, run: Run) -> dict[str, float]:
        """The nodes that admit the run, with their spare capacity."""
        return {one.node: self.spare(one, run) for one in self.fitting(run) if self.admits(one, run)}

    def admits(self, session: Session, run: Run) -> bool:
        return all(
            most - len(held) > self.must_leave(run.team, most, held)
            for most, held in self.pools(session, run, due=self.is_due(run))
        )

    def must_leave(self, team: str, capacity: int, held: list[Run]) -> int:
        """How many slots of a pool the team must leave free."""
        own = sum(one.team == team for one in held)
        is_small = 3 * own < len(held) * self.weight_of(team)
        return min(own, (headroom(capacity) + 1) // 2 if is_small else headroom(capacity))

    def spare(self, session: Session, run: Run) -> float:
        if self.need_of(run).kind == "noop":
            return min(most - len(held) for most, held in self.pools(session, run, due=self.is_due(run)))
        both = zip(self.pools(session, run, due=True), self.pools(session, run, due=False), strict=True)
        return min((most - headroom(most) - len(due + ahead)) / max(most, 1) for (most, due), (_, ahead) in both)

    def held_by(self, session: Session, *, due: bool) -> list[Run]:
        return [run for run in self.claims(session.node, session.incarnation) if run.ahead is not due]
