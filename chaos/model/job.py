"""One job as the rules see it: its timeline, its ticks, and what became of its runs."""

from collections import defaultdict
from collections.abc import Iterable
from math import inf

from chaos.history.calendar_oracle import CalendarOracle
from chaos.history.conditions import Conditions
from chaos.history.events import Completed, Definition, History, JobAutoChanged, JobChanged
from chaos.history.lifetimes import Attempt, Lifetime, lifetimes_of
from chaos.history.periods import during, union
from chaos.history.queries import latest_state
from chaos.model.ticks import Tick, Ticks
from chaos.model.timeline import Timeline
from chaos.model.uncertainty import Span, Uncertainty


class Model:
    """The jobs of a history, by ID."""

    def __init__(self, history: History) -> None:
        self.history = history
        self.conditions = Conditions(history)
        self.uncertainty = Uncertainty(history, self.conditions)
        self.calendars = CalendarOracle(history)
        self.lifetimes = lifetimes_of(history)
        lives: defaultdict[str, list[Lifetime]] = defaultdict(list)
        for life in self.lifetimes:
            lives[life.job.job_id].append(life)
        # A job that deletes itself "has no ticks or unfinished runs left", so its deletion excuses nothing.
        completed = {one.job_id for one in history.truth if isinstance(one, JobAutoChanged) and one.version is None}
        changes: defaultdict[str, list[JobChanged]] = defaultdict(list)
        for entry in history.truth:
            if isinstance(entry, JobChanged) and not (entry.state == "deleted" and entry.job_id in completed):
                changes[entry.job_id].append(entry)
        known = (job_id for job_id in latest_state(history).jobs if job_id in changes)
        self.jobs = {job_id: Job(self, changes[job_id], lives[job_id]) for job_id in known}


class Job:
    def __init__(self, model: Model, changes: list[JobChanged], lives: list[Lifetime]) -> None:
        self.job_id = changes[0].job_id
        record = latest_state(model.history).jobs[self.job_id]
        self.name = record.name
        self.history, self.conditions, self.calendars = model.history, model.conditions, model.calendars
        self.uncertainty, self.step_s = model.uncertainty, model.uncertainty.step_s
        self.timeline = Timeline(self.history, self.conditions, self.uncertainty, changes)
        self.ticks = Ticks(self.history, record.seed, self.timeline, self._known_ticks_s(lives))
        self.lives = lives
        self.runs = [life for life in lives if not life.is_parent and life.run.until_ms is None]
        """The lifetimes that can have attempts. "With `all_nodes`, the rules for runs apply to each node"."""
        self.records = {life.run.due_ms: life for life in lives if life.is_tick and life.node is None}
        """The last record of each tick or range of ticks, by its first time."""
        self.node_runs: defaultdict[str, list[Lifetime]] = defaultdict(list)
        for life in lives:
            if life.node is not None and not life.is_redrive:
                self.node_runs[life.parent_id].append(life)
        quarantines = (one for one in self.history.quarantines if one.job_id == self.job_id)
        self.disturbed = self.uncertainty.disturbed | union(during(one.from_s, one.until_s) for one in quarantines)
        self.creation = next((op.definition for op in self.conditions.requests(self.job_id, "create")), None)
        """The request that created the job, if a client learned its ID."""

    def _known_ticks_s(self, lives: list[Lifetime]) -> list[float]:
        if any(one.definition.run_at_ms is not None for one in self.timeline.versions):
            return []  # A `run_at` can lie before the job's creation.
        creates = self.conditions.requests(self.job_id, "create")
        promised_s = [self.history.seconds(op.next_ms) for op in creates if op.next_ms is not None]
        ran_s = [life.due_s for life in lives if life.is_tick and life.is_called]
        return [*promised_s, *ran_s] if ran_s else []

    def tick_of(self, life: Lifetime) -> Tick | None:
        return self.ticks.by_time.get(life.run.due_ms) if life.is_tick else None

    def belongs_to_a_tick(self, life: Lifetime) -> bool:
        """Return whether this is a tick's run or one of its node runs, even after a redrive."""
        record = self.records.get(life.run.due_ms)
        return record is not None and record.run.run_id == life.parent_id

    def due(self, life: Lifetime) -> Span:
        """Return when a run fell due. A run without a tick is due when it is requested."""
        tick = self.tick_of(life)
        if tick is not None:
            return tick.due
        return Span(life.due_s, life.due_s) if life.is_tick else self.uncertainty.decided(life.created_s)

    def ended(self, life: Lifetime) -> Span:
        """Return when the cluster decided to end a run."""
        return Span(inf, inf) if life.end is None else self.uncertainty.decided(life.end_s)

    def definitions(self, life: Lifetime, until_s: float) -> list[Definition]:
        """Return the definitions that may have applied to a run from its due time until `until_s`."""
        since_s = min(self.due(life).earliest_s, until_s)
        return self.timeline.definitions(since_s - self.uncertainty.error_s(since_s), until_s)

    def rivals(self, life: Lifetime) -> list[Lifetime]:
        """Return the other runs that may share a run's overlap policy: all but those of other nodes.

        A parent may have been an ordinary run until an edit set `all_nodes`, so it is a rival of ordinary runs.
        """
        others = (one for one in self.lives if one.run is not life.run and one.run.until_ms is None)
        if life.node is None:
            return list(others)
        return [one for one in others if one.node in (None, life.node) and not one.is_parent]

    def peers(self, life: Lifetime) -> list[Lifetime]:
        """Return the other runs that certainly share a run's overlap policy."""
        return [one for one in self.runs if one.run is not life.run and one.node == life.node]

    def parts(self, record: Lifetime) -> list[Lifetime]:
        """Return a tick's run and its node runs."""
        return [record, *self.node_runs.get(record.run.run_id, ())]

    def may_have_executed(self, attempts: Iterable[Attempt]) -> bool:
        """Return whether any attempt did work, or the cluster had to assume so. A 429 refuses the work."""
        return any(
            not (one.is_unsent or (one.is_refused and one.answer and one.answer.is_rate_limit))
            for one in attempts
            if one.call or one.report or self.may_be_lost(one)
        )

    def may_be_lost(self, attempt: Attempt) -> bool:
        """Return whether a fault may have lost an attempt. A completion may later free the lock of an uncalled one."""
        is_uncalled = attempt.call is None and isinstance(attempt.report, Completed)
        has_no_result = attempt.report is None or attempt.is_lost or is_uncalled
        return has_no_result and bool(during(attempt.claim.at_s, attempt.freed_s) & self.disturbed)
