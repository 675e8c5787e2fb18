"""I2, I11: what a wrong clock must not do: give a tick up that was not overdue, or start a run before its time. Both
are judged on the right clock, which the history has and no node does."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from chaos.history.events import Claimed, Defined, Finished, Fired, History, SessionEnded, SessionOpened, Violation
from chaos.history.queries import first_deliveries, jobs_with_constant, latest_state
from node.interface import FINAL_STATES, SkipReason

BOUND_MS = 6_000
"""Clocks that count as right are up to 3 s off, and a node follows its own up to 2 s from theirs; and room."""
AGREEING = 3
"""So many sessions outvote the one clock that is far off."""
LEFT_ALONE_S = 25.0
"""So long, at least, a node that others have left must have been alone before its clock is believed."""
AGREED_S = 3.0
"""Two renewals: then everybody has heard it."""


def no_early_misfires(history: History) -> Iterator[Violation]:
    """I2: no tick is skipped as a misfire before it is overdue by its job's grace on a right clock, but for 6 s. What
    happens while wrong clocks may be the majority is excused (`untrusted_clock_windows`)."""
    excused = untrusted_clock_windows(history)
    graces_ms = _Graces(history)
    for entry in history.truth:
        grace_ms = graces_ms.of(entry) if isinstance(entry, Fired) else None
        if not isinstance(entry, Fired) or entry.at_s is None or grace_ms is None:
            continue
        if _within(entry.at_s, excused):
            continue
        now_ms = history.wall_ms(entry.at_s)
        for _, until_ms, _, reason in entry.skips:
            early_ms = until_ms + grace_ms - now_ms
            if reason.startswith(SkipReason.MISFIRE) and early_ms > BOUND_MS:
                what = f"job {entry.job_id}: {until_ms} was given up {early_ms / 1000:.1f} s before it was overdue"
                yield Violation(guarantee="no-silent-skips", message=what)


class _Graces:
    """What each definition of each job allows ticks to be late; a pause leaves that as it was. Of a job whose
    definitions nobody saw it is what it has in the end."""

    def __init__(self, history: History) -> None:
        self._graces_s: defaultdict[str, dict[int, float]] = defaultdict(dict)
        for state in history.states:
            for job_id, job in state.jobs.items():
                self._graces_s[job_id][0] = job.misfire_grace_s
        for entry in history.truth:
            if isinstance(entry, Defined):
                self._graces_s[entry.job_id][entry.version] = entry.misfire_grace_s

    def of(self, fired: Fired) -> int | None:
        """Milliseconds, by the definition that it was fired by."""
        graces_s = self._graces_s.get(fired.job_id)
        if graces_s is None:
            return None
        return round(1000 * graces_s[max(version for version in graces_s if version <= fired.version)])


def no_early_starts(history: History) -> Iterator[Violation]:
    """I11: no target is called more than 6 s before its run's release, on a right clock; excused as above."""
    excused = untrusted_clock_windows(history)
    claims = {(entry.run_id, entry.token): entry for entry in history.truth if isinstance(entry, Claimed)}
    for effect in history.calls:
        claim = claims.get((effect.run_id, effect.token))
        early_ms = 0 if claim is None else claim.release_ms - history.wall_ms(effect.at_s)
        if early_ms > BOUND_MS and not _within(effect.at_s, excused):
            yield Violation(
                guarantee="start-delay", message=f"run {effect.run_id} was started {early_ms / 1000:.1f} s early"
            )


def untrusted_clock_windows(history: History) -> list[tuple[float, float]]:
    """When one wrong clock may decide (seconds from, until): one node alone has a session, since it has nobody to
    compare with: at once if nobody had one before, else after `LEFT_ALONE_S`. Until a third is there again, since two
    that differ go by what was agreed before."""
    times: list[tuple[float, float]] = []
    live: dict[str, int] = {}
    since_s: float | None = None
    for entry in history.truth:
        if isinstance(entry, SessionOpened):
            live[entry.node] = entry.incarnation
            if len(live) == 1:
                since_s = entry.at_s
            elif since_s is not None and len(live) >= AGREEING:
                times.append((since_s, entry.at_s + AGREED_S))
                since_s = None
        elif isinstance(entry, SessionEnded) and live.get(entry.node) == entry.incarnation:
            del live[entry.node]
            if since_s is None and len(live) == 1:
                since_s = entry.at_s + LEFT_ALONE_S
    return times if since_s is None else [*times, (since_s, history.end_s)]


def _within(at_s: float, times: list[tuple[float, float]]) -> bool:
    return any(from_s <= at_s <= until_s for from_s, until_s in times)


RECOVERED_S = 10.0
"""So long after the healing, what faults had held up has been worked off."""
DELAY_P99_MAX_S = 2.0


def start_delay_is_bounded(history: History) -> Iterator[Violation]:
    """I11: of the runs released after the recovery, 99 in 100 start within two seconds."""
    late = start_delay(history, history.healed_s + RECOVERED_S)
    if late.p99_s > DELAY_P99_MAX_S:
        yield Violation(
            guarantee="start-delay",
            message=f"p99 of {late.count} starts is {late.p99_s:.3f} s, the last {late.max_s:.3f}",
        )


@dataclass(frozen=True, kw_only=True, slots=True)
class StartDelay:
    """Seconds from the release to the call of the target, first deliveries only; of nothing: zeros."""

    count: int
    p50_s: float
    p99_s: float
    max_s: float


@dataclass(frozen=True, kw_only=True, slots=True)
class StartDelayByPhase:
    """By when the runs were released."""

    overall: StartDelay
    in_faults: StartDelay
    """From the first fault until the healing."""
    recovered: StartDelay
    """From the recovery on."""


def start_delay_by_phase(history: History) -> StartDelayByPhase:
    first_fault_s = min((fault.at_s for fault in history.faults), default=history.healed_s)
    return StartDelayByPhase(
        overall=start_delay(history),
        in_faults=start_delay(history, first_fault_s, history.healed_s),
        recovered=start_delay(history, history.healed_s + RECOVERED_S),
    )


def start_delay(history: History, from_s: float = 0.0, until_s: float = float("inf")) -> StartDelay:
    """Of what was released from `from_s` on and before `until_s`, on a right clock."""
    delays = sorted(late_s for release_s, late_s in start_delays(history) if from_s <= release_s < until_s)
    return StartDelay(count=len(delays), p50_s=_at(delays, 0.5), p99_s=_at(delays, 0.99), max_s=_at(delays, 1.0))


def start_delays(history: History) -> Iterator[tuple[float, float]]:
    """Of each first delivery: when it was released, and how much later its target was called. In seconds."""
    claims = {(entry.run_id, entry.token): entry for entry in history.truth if isinstance(entry, Claimed)}
    hostile = set(latest_state(history).hostile_jobs)
    for effect in first_deliveries(history):
        claim = claims.get((effect.run_id, effect.token))
        if claim is not None and effect.job_id not in hostile:
            release_s = (claim.release_ms - history.epoch_ms) / 1000
            yield release_s, (history.wall_ms(effect.at_s) - claim.release_ms) / 1000


def _at(delays: Sequence[float], part: float) -> float:
    return delays[min(int(len(delays) * part), len(delays) - 1)] if delays else 0.0


ENFORCED_S = 15.0
"""So long after a deadline, or after the healing, somebody has enforced it: the cluster's clock lags a little, and the
attempt that is under way must be killed."""
CLOCKS_S = 12.0
"""What it is judged by may be behind a right clock by so much: the cluster's clock, and that of a node which is no more
than 10 s off and comes back after an outage before it has heard the others."""


def deadlines_are_enforced(history: History) -> Iterator[Violation]:
    """I4: no run that has not begun by its deadline, or takes longer than it may, is left as it is."""
    called = {call.run_id for call in history.calls}
    for state in history.states:
        for run in state.runs.values():
            begun = run.end_by_ms is not None or run.run_id in called or run.node is not None
            deadline_ms = run.end_by_ms if begun else run.start_by_ms
            if run.state in FINAL_STATES or deadline_ms is None:
                continue
            since_ms = max(deadline_ms, history.wall_ms(history.healed_s))
            rests_s = (history.wall_ms(history.end_s) - since_ms) / 1000
            if rests_s > ENFORCED_S:
                what = f"{state.node}: run {run.run_id} is {run.state.value} {rests_s:.0f} s after its deadline"
                yield Violation(guarantee="at-least-once", message=what)


def no_starts_after_deadline(history: History) -> Iterator[Violation]:
    """I4: no run reaches its target for the first time after its job's `start_deadline_s`, under whatever token. Where
    no call was recorded, a first claim that led to a result stands in for it."""
    allowed_s = {job.job_id: job.start_deadline_s for job in jobs_with_constant(history, "start_deadline_s")}
    finished = {(one.run_id, one.token) for one in history.truth if isinstance(one, Finished) and one.code == "ok"}
    delivered_s = {(call.run_id, call.token): call.at_s for call in first_deliveries(history)}
    for entry in history.truth:
        if isinstance(entry, Claimed) and (deadline_s := allowed_s.get(entry.job_id)) is not None:
            key = entry.run_id, entry.token
            begun_s = delivered_s.get(key, entry.at_s if entry.token == 1 and key in finished else None)
            if begun_s is None:
                continue
            late_s = (history.wall_ms(begun_s) - entry.release_ms) / 1000 - deadline_s
            if late_s > CLOCKS_S:
                what = f"run {entry.run_id} began {late_s:.1f} s after it had to have begun"
                yield Violation(guarantee="at-least-once", message=what)
