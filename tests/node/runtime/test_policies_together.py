"""Ticker, timers, worker, duties and state machine together, through any sequence of pauses, resumes and kills: what
each overlap and misfire policy promises holds, as targets saw it and as the state records it. (I1, I2, I4, I7, I8)"""

from __future__ import annotations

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

from chaos.truth.replica_state import runs_of
from node.interface import FINAL_STATES, HttpTarget, JobRequest, ResumeFrom, Run, RunState, SkipReason
from tests.support.node.memory_cluster import NAMES, Attempt, MemoryCluster

UP_S = 3.0
"""From the start of the nodes until they work."""
HEALED_S = 12.0
"""After which all nodes are back, and what dead ones held has been handed out again."""
OVER_S = 90.0
"""Within which every run is over once its job is paused."""
GRACE_S = 2.0
"""A tick that is older is missed."""


@dataclass(frozen=True, kw_only=True)
class Kind:
    """Of a job."""

    overlap: str
    misfire: str
    every_s: int
    takes_ms: int

    def draft(self, name: str) -> JobRequest:
        return JobRequest(
            name=name,
            schedule=f"@every {self.every_s}s",
            target=HttpTarget(url=f"http://t.example/{self.takes_ms}"),
            timeout_s=20.0,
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
    """kill -9 of a node, of whoever leads (None), or of all at once (""); back after so long."""

    node: str | None
    away_s: float


Step = Wait | Pause | Resume | Kill

KINDS = st.builds(
    Kind,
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


class Story:
    """A cluster, its jobs, and when each of them was surely paused."""

    def __init__(self, cluster: MemoryCluster, kinds: Sequence[Kind]) -> None:
        self.cluster = cluster
        self.kinds = kinds
        self.first_ms: dict[str, int] = {}
        self.paused_since_s: dict[str, float] = {}
        self.pauses: list[tuple[str, float, float]] = []
        """Job, from the answer that the pause is effective to the wish to resume."""
        for number, kind in enumerate(kinds):
            draft = kind.draft(f"job-{number}")
            made = self._surely(lambda one, draft=draft: one.create_job(draft))
            assert made.next_run_ms is not None
            self.first_ms[made.job_id] = made.next_run_ms
        self.job_ids = list(self.first_ms)

    def tell(self, steps: Sequence[Step]) -> None:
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
        changed = self.cluster.call(lambda one: one.pause_job(job_id))
        if changed is not None and changed.effective:
            self.paused_since_s.setdefault(job_id, self.cluster.now_s)

    def _resume(self, job_id: str, since: ResumeFrom) -> None:
        self._on_resuming(job_id)
        self.cluster.call(lambda one: one.resume_job(job_id, since=since))

    def _on_resuming(self, job_id: str) -> None:
        since_s = self.paused_since_s.pop(job_id, None)
        if since_s is not None:
            self.pauses.append((job_id, since_s, self.cluster.now_s))

    def _kill(self, step: Kill) -> None:
        for name in NAMES if step.node == "" else (step.node or self.cluster.leader,):
            if name is not None:
                self.cluster.crash(name, step.away_s)

    def _end(self) -> None:
        """All is well for a while; then every job is paused, and what has begun ends."""
        self.cluster.run(HEALED_S)
        for job_id in self.job_ids:
            assert self._surely(lambda one, job_id=job_id: one.pause_job(job_id)).effective
        end_s = self.cluster.now_s + OVER_S
        while self.cluster.now_s < end_s and self._unfinished():
            self.cluster.run(1.0)
        assert self._unfinished() == [], "runs that nobody ends"
        for job_id in self.job_ids:
            self._on_resuming(job_id)

    def _unfinished(self) -> list[Run]:
        return [run for job_id in self.job_ids for run in self.runs(job_id) if run.state not in FINAL_STATES]

    def _surely(self, act: Callable[..., Any]) -> Any:
        answer = self.cluster.call(act)
        assert answer is not None, "nothing is wrong, and a call fails"
        return answer

    def runs(self, job_id: str) -> list[Run]:
        return self.cluster.look(lambda snapshot: runs_of(snapshot, job_id))

    def attempts(self, job_id: str) -> list[Attempt]:
        """In the order in which they began."""
        return [attempt for attempt in self.cluster.attempts if attempt.job_id == job_id]


def check(story: Story) -> None:
    for job_id in story.job_ids:
        attempts = story.attempts(job_id)
        check_one_at_a_time(attempts)
        check_in_order(attempts, story.runs(job_id))
        check_each_tick_once(story, job_id)
        check_pauses(story, job_id, attempts)


def check_one_at_a_time(attempts: Sequence[Attempt]) -> None:
    """Neither attempts of a run, nor runs of a job: one that waits for its next attempt is active, too."""
    for before, after in pairwise(attempts):
        assert before.ended_s <= after.begun_s, (before, after)
    turns = [run_id for run_id, _ in groupby(attempts, key=lambda attempt: attempt.run_id)]
    assert len(turns) == len(set(turns)), "a run came back after another one's turn"
    for run_id in turns:
        tokens = [attempt.token for attempt in attempts if attempt.run_id == run_id]
        assert tokens == sorted(set(tokens))


def check_in_order(attempts: Sequence[Attempt], runs: Sequence[Run]) -> None:
    """Missed ticks that are caught up with run in the order of their times."""
    late = {run.run_id for run in runs if run.catch_up}
    due = [attempt.due_at for attempt in attempts if attempt.run_id in late]
    assert due == sorted(due)


def check_each_tick_once(story: Story, job_id: str) -> None:
    """From the first that was promised up to where the job stands. Behind that is only what was made ahead of its time
    and taken back by a pause."""
    job = story.cluster.look(lambda snapshot: snapshot.job(job_id))
    assert job is not None and job.first_due_ms is not None
    every_ms = 1000 * story.kinds[story.job_ids.index(job_id)].every_s
    first_ms, runs = story.first_ms[job_id], story.runs(job_id)
    until_ms = max(job.first_due_ms, *(run.due_ms + 1 for run in runs))
    accounted = Counter(_accounted(runs, set(range(first_ms, until_ms, every_ms))))
    expected = set(range(first_ms, job.first_due_ms, every_ms))
    assert {tick: count for tick, count in accounted.items() if tick in expected} == dict.fromkeys(expected, 1)
    taken_back = {run.due_ms for run in runs if run.state is RunState.SKIPPED and run.reason == SkipReason.PAUSED.value}
    assert accounted.keys() - expected <= {due_ms for due_ms in taken_back if due_ms >= job.first_due_ms}


def _accounted(runs: Sequence[Run], ticks: set[int]) -> Iterator[int]:
    """A range stands for those of its ticks that have no record of their own, and says how many they are."""
    single = {run.due_ms for run in runs if run.until_ms in (None, run.due_ms)}
    yield from single
    for run in runs:
        if run.until_ms not in (None, run.due_ms):
            assert run.until_ms is not None
            of_range = [tick for tick in ticks - single if run.due_ms <= tick <= run.until_ms]
            assert len(of_range) == run.count
            yield from of_range


def check_pauses(story: Story, job_id: str, attempts: Sequence[Attempt]) -> None:
    """What had begun goes on; nothing begins."""
    for paused_id, from_s, to_s in story.pauses:
        if paused_id == job_id:
            begun = [one for one in attempts if one.number == 1 and from_s < one.begun_s < to_s]
            assert begun == []


def told(kinds: Sequence[Kind], steps: Sequence[Step]) -> Story:
    with tempfile.TemporaryDirectory() as directory:
        cluster = MemoryCluster(Path(directory))
        try:
            cluster.run(UP_S)
            story = Story(cluster, kinds)
            story.tell(steps)
            check(story)
            return story
        finally:
            cluster.close()


STALE = [Pause(0), Kill(None, 9.0), Kill(None, 0.5), Resume(0, "paused_at"), Kill("n2", 3.0)]
"""The owner is gone from the resume on, until runs that were made before the pause are due beside missed ticks."""


@pytest.mark.slow
@example(kinds=[Kind(overlap="replace", misfire="catch_up", every_s=1, takes_ms=900)], steps=STALE)
@settings(max_examples=12, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(kinds=st.lists(KINDS, min_size=1, max_size=3), steps=st.lists(STEPS, min_size=3, max_size=8))
def test_policies_hold_through_any_sequence_of_pauses_and_kills(kinds: list[Kind], steps: list[Step]) -> None:
    told(kinds, steps)
