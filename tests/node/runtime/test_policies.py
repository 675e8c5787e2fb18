"""Overlap and misfire policies on whole nodes, through any sequence of pauses, resumes and crashes."""

import tempfile
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from itertools import groupby, pairwise
from pathlib import Path
from typing import Any, get_args

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from chaos.recording.replica_state import runs_of
from node.interface.jobs import ResumeFrom
from statemachine.model.job_spec import JobRequest
from statemachine.model.records import FINAL_STATES, Run, RunState, SkipReason, WaitsFor
from statemachine.model.targets import HttpTarget
from tests.support.marks import example_count
from tests.support.node.memory_cluster import NAMES, Attempt, MemoryCluster

UP_S = 3.0
"""Time for the nodes to start."""
RECOVERY_S = 12.0
"""Time for all nodes to restart and for their lost claims to be dispatched again."""
FINISH_S = 90.0
"""Time within which every run finishes once its job is paused."""
GRACE_S = 2.0
"""Misfire grace of the jobs."""


@dataclass(frozen=True, kw_only=True)
class JobSettings:
    """The settings of a generated job."""

    overlap: str
    misfire: str
    every_s: int
    takes_ms: int

    def job_request(self, name: str) -> JobRequest:
        return JobRequest(
            name=name,
            schedule=f"@every {self.every_s}s",
            target=HttpTarget(url=f"http://t.example/{self.takes_ms}"),
            timeout_s=20.0,
            lease_s=10.0,
            max_retries=9,
            backoff_base_s=0.5,
            backoff_multiplier=1.0,
            overlap_policy=self.overlap,  # type: ignore[arg-type]
            misfire_policy=self.misfire,  # type: ignore[arg-type]
            misfire_grace_s=GRACE_S,
        )


@dataclass(frozen=True)
class Wait:
    seconds: float


@dataclass(frozen=True)
class Pause:
    job: int


@dataclass(frozen=True)
class Resume:
    job: int
    since: ResumeFrom


@dataclass(frozen=True)
class Kill:
    """Crash a node, the leader (None) or all nodes (""), and restart after `downtime_s`."""

    node: str | None
    downtime_s: float


Step = Wait | Pause | Resume | Kill

KINDS = st.builds(
    JobSettings,
    overlap=st.sampled_from(["skip", "queue_one", "queue_all", "replace"]),
    misfire=st.sampled_from(["skip", "run_once", "catch_up"]),
    every_s=st.integers(1, 3),
    takes_ms=st.sampled_from([100, 900, 2500]),
)
NUMBERS = st.integers(0, 2)
AWAY_S = st.sampled_from([0.5, 3.0, 9.0])
STEPS = st.one_of(
    st.builds(Wait, st.sampled_from([0.4, 1.5, 4.0])),
    st.builds(Pause, NUMBERS),
    st.builds(Resume, NUMBERS, st.sampled_from(get_args(ResumeFrom))),
    st.builds(Kill, st.sampled_from([*NAMES, None, ""]), AWAY_S),
)


class Scenario:
    """A cluster, its jobs, and the periods in which each job was known to be paused."""

    def __init__(self, cluster: MemoryCluster, kinds: Sequence[JobSettings]) -> None:
        self.cluster = cluster
        self.kinds = kinds
        self.first_ms: dict[str, int] = {}
        self.paused_since_s: dict[str, float] = {}
        self.pauses: list[tuple[str, float, float]] = []
        """(job id, time at which the pause was confirmed effective, time of the resume request)."""
        for number, kind in enumerate(kinds):
            request = kind.job_request(f"job-{number}")
            created = self._must_call(lambda one, request=request: one.jobs.create(request))
            assert created.next_run_ms is not None
            self.first_ms[created.job_id] = created.next_run_ms
        self.job_ids = list(self.first_ms)

    def play(self, steps: Sequence[Step]) -> None:
        for step in steps:
            match step:
                case Wait():
                    self.cluster.run(step.seconds)
                case Pause():
                    self._pause(self.job_ids[step.job % len(self.job_ids)])
                case Resume():
                    self._resume(self.job_ids[step.job % len(self.job_ids)], step.since)
                case Kill():
                    self._kill(step)
        self._end()

    def _pause(self, job_id: str) -> None:
        changed = self.cluster.call(lambda one: one.jobs.pause(job_id))
        if changed is not None and changed.effective:
            self.paused_since_s.setdefault(job_id, self.cluster.now_s)

    def _resume(self, job_id: str, since: ResumeFrom) -> None:
        self._on_resuming(job_id)
        self.cluster.call(lambda one: one.jobs.resume(job_id, since=since))

    def _on_resuming(self, job_id: str) -> None:
        since_s = self.paused_since_s.pop(job_id, None)
        if since_s is not None:
            self.pauses.append((job_id, since_s, self.cluster.now_s))

    def _kill(self, step: Kill) -> None:
        for name in NAMES if step.node == "" else (step.node or self.cluster.leader,):
            if name is not None:
                self.cluster.crash(name, step.downtime_s)

    def _end(self) -> None:
        """Let the cluster recover, pause every job and wait for the runs that the pause does not hold."""
        self.cluster.run(RECOVERY_S)
        for job_id in self.job_ids:
            assert self._must_call(lambda one, job_id=job_id: one.jobs.pause(job_id)).effective
        end_s = self.cluster.now_s + FINISH_S
        while self.cluster.now_s < end_s and self._unfinished():
            self.cluster.run(1.0)
        assert self._unfinished() == [], "some runs never finished"
        for job_id in self.job_ids:
            self._on_resuming(job_id)

    def _unfinished(self) -> list[Run]:
        runs = [run for job_id in self.job_ids for run in self.runs(job_id)]
        return [run for run in runs if run.state not in FINAL_STATES and run.waits_for is not WaitsFor.RESUME]

    def _must_call(self, act: Callable[..., Any]) -> Any:
        response = self.cluster.call(act)
        assert response is not None, "a call failed on a healthy cluster"
        return response

    def runs(self, job_id: str) -> list[Run]:
        return self.cluster.read(lambda view: runs_of(view, job_id))

    def attempts(self, job_id: str) -> list[Attempt]:
        """Return the job's attempts in start order."""
        return [attempt for attempt in self.cluster.attempts if attempt.job_id == job_id]


def check(scenario: Scenario) -> None:
    for job_id in scenario.job_ids:
        attempts = scenario.attempts(job_id)
        check_one_at_a_time(attempts)
        check_in_order(attempts, scenario.runs(job_id))
        check_each_tick_once(scenario, job_id)
        check_pauses(scenario, job_id, attempts)


def check_one_at_a_time(attempts: Sequence[Attempt]) -> None:
    """Check that neither attempts nor runs overlap. A run that waits for a retry counts as active."""
    for before, after in pairwise(attempts):
        assert before.ended_s <= after.begun_s, (before, after)
    turns = [run_id for run_id, _ in groupby(attempts, key=lambda attempt: attempt.run_id)]
    assert len(turns) == len(set(turns)), "attempts of different runs were interleaved"
    for run_id in turns:
        tokens = [attempt.token for attempt in attempts if attempt.run_id == run_id]
        assert tokens == sorted(set(tokens))


def check_in_order(attempts: Sequence[Attempt], runs: Sequence[Run]) -> None:
    """Check that catch-up runs start in order of due time."""
    late = {run.run_id for run in runs if run.catch_up}
    due = [attempt.due_at for attempt in attempts if attempt.run_id in late]
    assert due == sorted(due)


def check_each_tick_once(scenario: Scenario, job_id: str) -> None:
    """Check that each tick before the job's next tick has one record. Later records must be skips from a pause."""
    job = scenario.cluster.read(lambda view: view.job(job_id))
    assert job is not None and job.first_due_ms is not None
    every_ms = 1000 * scenario.kinds[scenario.job_ids.index(job_id)].every_s
    first_ms, runs = scenario.first_ms[job_id], scenario.runs(job_id)
    until_ms = max(job.first_due_ms, *(run.due_ms + 1 for run in runs))
    accounted = Counter(_accounted(runs, set(range(first_ms, until_ms, every_ms))))
    expected = set(range(first_ms, job.first_due_ms, every_ms))
    assert {tick: count for tick, count in accounted.items() if tick in expected} == dict.fromkeys(expected, 1)
    taken_back = {run.due_ms for run in runs if run.state is RunState.SKIPPED and run.reason == SkipReason.PAUSED.value}
    assert accounted.keys() - expected <= {due_ms for due_ms in taken_back if due_ms >= job.first_due_ms}


def _accounted(runs: Sequence[Run], ticks: set[int]) -> Iterator[int]:
    """Yield the covered ticks. A range covers those of its ticks that have no record of their own."""
    single = {run.due_ms for run in runs if run.until_ms in (None, run.due_ms)}
    yield from single
    for run in runs:
        if run.until_ms not in (None, run.due_ms):
            assert run.until_ms is not None
            of_range = [tick for tick in ticks - single if run.due_ms <= tick <= run.until_ms]
            assert len(of_range) == run.count
            yield from of_range


def check_pauses(scenario: Scenario, job_id: str, attempts: Sequence[Attempt]) -> None:
    """Check that no run starts while its job is paused. Retries may continue."""
    for paused_id, from_s, to_s in scenario.pauses:
        if paused_id == job_id:
            started = [attempt for attempt in attempts if attempt.number == 1 and from_s < attempt.begun_s < to_s]
            assert started == []


def run_scenario(kinds: Sequence[JobSettings], steps: Sequence[Step]) -> Scenario:
    with tempfile.TemporaryDirectory() as directory:
        cluster = MemoryCluster(Path(directory))
        try:
            cluster.run(UP_S)
            scenario = Scenario(cluster, kinds)
            scenario.play(steps)
            check(scenario)
            return scenario
        finally:
            cluster.close()


STALE = [Pause(0), Kill(None, 9.0), Kill(None, 0.5), Resume(0, "paused_at"), Kill("n2", 3.0)]
"""The bucket owner is down from the resume until runs created before the pause are due along with missed ticks."""


@pytest.mark.slow
@example(kinds=[JobSettings(overlap="replace", misfire="catch_up", every_s=1, takes_ms=900)], steps=STALE)
@settings(max_examples=example_count(12), deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(kinds=st.lists(KINDS, min_size=1, max_size=3), steps=st.lists(STEPS, min_size=3, max_size=8))
def test_policies_hold_through_any_sequence_of_pauses_and_kills(kinds: list[JobSettings], steps: list[Step]) -> None:
    run_scenario(kinds, steps)


def test_a_manual_run_starts_at_once_although_the_next_tick_is_claimed(tmp_path: Path) -> None:
    cluster = MemoryCluster(tmp_path)
    try:
        cluster.run(UP_S)
        request = JobSettings(overlap="skip", misfire="skip", every_s=20, takes_ms=6000).job_request("job")
        created = cluster.call(lambda service: service.jobs.create(request))
        assert created is not None
        cluster.run(17 - cluster.now_s)
        [tick] = cluster.read(lambda view: runs_of(view, created.job_id))
        assert tick.state is RunState.CLAIMED
        cluster.call(lambda service: service.jobs.run_now(created.job_id))
        cluster.run(4)
        [attempt] = cluster.attempts
        assert attempt.begun_s < 17.5
        assert cluster.read(lambda view: view.run(tick.run_id)).reason == f"overlap: {attempt.run_id}"
    finally:
        cluster.close()
