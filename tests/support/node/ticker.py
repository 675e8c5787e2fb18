"""A ticker and a fake state for it to read."""

from collections import Counter
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

from node.base.config import ClusterSettings, NodeConfig
from node.policy.plans import PlanCache
from node.scheduling.ticker import Ticker
from statemachine.model.records import Calendar, Interruption, Job
from statemachine.model.timing import timing_digest
from statemachine.protocol.commands import Fire, FireRun, FireSkip
from statemachine.queries.due_index import DuePlace, DueTick
from statemachine.queries.read_view import TimerDue
from statemachine.store.due_keys import stripe_of

CLUSTER = ClusterSettings()
BEGIN_MS = 1_796_004_000_000


class State:
    """A fake of the state machine's jobs, `due` index and timers."""

    def __init__(self) -> None:
        self.jobs: dict[str, Job] = {}
        self.calendars: dict[str, Calendar] = {}
        self.due: dict[str, DueTick] = {}
        self.timers: list[TimerDue] = []
        self.epochs: dict[int, int] = {0: 1, 1: 1}
        self.runs: dict[str, list[FireRun]] = {}
        self.skips: dict[str, list[FireSkip]] = {}
        self.reads = self.held_due = 0
        self.clock: int | None = None
        self.past_outages: list[Interruption] = []

    def recorded_ticks(self, job_id: str, from_ms: int) -> frozenset[int]:
        return frozenset()

    def outstanding_runs(self) -> int:
        return 0

    def session(self, node: str) -> Any:
        return SimpleNamespace(slots=2048, held_due=self.held_due)

    def is_tick_waiting(self, job_id: str, until_ms: int, claimed_by_ms: int) -> bool:
        return False

    def last_tick_run(self, job_id: str, until_ms: int) -> Any:
        """Return a run that has not started, if the job has one."""
        waiting = SimpleNamespace(attempts=(), reason=None, started_ms=None, finished_ms=None)
        return waiting if self.runs.get(job_id) else None

    def add_outage(self, since_ms: int, until_ms: int) -> None:
        self.past_outages.append(Interruption(kind="outage", since_ms=since_ms, until_ms=until_ms))

    def cluster_pauses(self) -> list[Interruption]:
        return []

    def outages(self) -> list[Interruption]:
        return self.past_outages

    def clock_at_ms(self, now_ms: int) -> int | None:
        return self.clock

    def clock_ms(self) -> int | None:
        return self.clock

    def add(self, job: Job, first_ms: int, bucket: int = 0) -> None:
        self.jobs[job.job_id] = job
        place = first_ms, stripe_of(job.job_id), job.job_id
        self.due[job.job_id] = DueTick(*place, job.version, job.team, bucket, timing_digest(job))

    def job(self, job_id: str) -> Job | None:
        return self.jobs.get(job_id)

    def calendar(self, name: str) -> Calendar | None:
        return self.calendars.get(name)

    def due_until(self, horizon_ms: int, limit: int, after: DuePlace | None) -> list[DueTick]:
        ticks = sorted(tick for tick in self.due.values() if tick.due_ms <= horizon_ms and tick[:3] > (after or ()))
        self.reads += len(ticks[:limit])
        return ticks[:limit]

    def due_tick(self, job_id: str, due_ms: int) -> DueTick | None:
        self.reads += 1
        tick = self.due.get(job_id)
        return tick if tick is not None and tick.due_ms == due_ms else None

    def timers_until(self, horizon_ms: int, after: DuePlace | None = None) -> list[TimerDue]:
        return sorted(timer for timer in self.timers if timer.at_ms <= horizon_ms and timer[:3] > (after or ()))

    def has_timer(self, timer: TimerDue) -> bool:
        return timer in self.timers

    def due_counts(self, from_ms: int, until_ms: int, owned: object) -> tuple[dict[int, int], int]:
        times_ms = sorted(tick.due_ms for tick in self.due.values() if from_ms <= tick.due_ms <= until_ms)
        return Counter(at_ms - at_ms % 1000 for at_ms in times_ms), 0

    def apply(self, fire: Fire) -> list[str]:
        return [self._apply_item(item) for item in fire.items]

    def _apply_item(self, item) -> str:  # type: ignore[no-untyped-def]
        tick = self.due.get(item.job_id)
        if tick is None or tick.due_ms != item.expected_ms:
            return "not_due"
        if item.version != self.jobs[item.job_id].version:
            return "stale_version"
        if item.epoch != self.epochs[tick.bucket]:
            return "stale_epoch"
        self.runs.setdefault(item.job_id, []).extend(item.runs)
        self.skips.setdefault(item.job_id, []).extend(item.skips)
        if item.next_ms is None:
            del self.due[item.job_id]
        else:
            self.due[item.job_id] = tick._replace(due_ms=item.next_ms)
        return "ok"


def ticker(monotonic: Callable[[], float] = lambda: 0.0) -> Ticker:
    config = NodeConfig(node="n1", http="", raft="", releases_in_flight_max=16)
    return Ticker(config, PlanCache(), monotonic=monotonic)
