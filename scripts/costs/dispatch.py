"""Measure the CPU time of dispatch from a long queue: `python -m scripts.costs.dispatch`.

One session has one slot. Each apply finishes its run and dispatches the next. The `plain` case is the baseline.
"""

import sys
import tempfile
from collections.abc import Callable, Sequence
from typing import Any

from scripts.costs.apply import START_MS, Bench, finishes, spread
from statemachine.model.records import Job, Team
from statemachine.model.targets import NoopTarget
from statemachine.protocol.commands import Command, OpenSession, PutJob, PutTeam, RenewSession, RunNow, Withdraw

WAITING = 50_000
TEAMS = 1_000
ROUNDS = 300
BATCH = 1_000


def a_job(number: int, team: str, **fields: Any) -> PutJob:
    usual = {"target": NoopTarget(), "created_ms": START_MS, "updated_ms": START_MS}
    job = Job(job_id=f"J{number:05}", name=f"job {number}", team=team, **(usual | fields))
    return PutJob(now_ms=START_MS, job=job)


def queue(bench: Bench, count: int, job_of: Callable[[int], int]) -> None:
    for first in range(0, count, BATCH):
        numbers = range(first, min(first + BATCH, count))
        bench.apply(
            [[RunNow(now_ms=START_MS, job_id=f"J{job_of(number):05}", nonce=f"{number}") for number in numbers]]
        )


def plain(bench: Bench) -> None:
    """One unconstrained team."""
    bench.apply([[a_job(0, "t")]])
    queue(bench, WAITING, lambda number: 0)


def many_teams(bench: Bench) -> None:
    """A thousand teams with fifty runs each."""
    bench.apply([[a_job(number, f"team{number}") for number in range(TEAMS)]])
    queue(bench, WAITING, lambda number: number % TEAMS)


def one_blocked_team(bench: Bench) -> None:
    """Nearly all runs belong to a team with a full quota, which sorts before the runnable one."""
    bench.apply([[PutTeam(now_ms=START_MS, team=Team(team="a", max_concurrent=0)), a_job(0, "a"), a_job(1, "b")]])
    queue(bench, WAITING, lambda number: 0)
    queue_more(bench)


def one_blocked_need(bench: Bench) -> None:
    """Nearly all runs, from a thousand teams, have a higher priority and need a tag that no node has."""
    unplaceable = [a_job(number + 2, f"team{number}", run_on={"zone": "x"}, priority=9) for number in range(TEAMS)]
    bench.apply([[a_job(1, "b"), *unplaceable]])
    queue(bench, WAITING, lambda number: 2 + number % TEAMS)
    queue_more(bench)


def thousand_blocked_teams(bench: Bench) -> None:
    """A thousand teams with full quotas, each costing one seek."""
    names = [f"a{number}" for number in range(TEAMS)]
    bench.apply([[PutTeam(now_ms=START_MS, team=Team(team=name, max_concurrent=0)) for name in names]])
    bench.apply([[a_job(1, "b"), *(a_job(number + 2, name) for number, name in enumerate(names))]])
    queue(bench, WAITING, lambda number: 2 + number % TEAMS)
    queue_more(bench)


def unmatched_selectors(bench: Bench) -> None:
    """Two thousand jobs of the runnable team, each with a selector that no node matches."""
    bench.apply([[a_job(1, "b"), *(a_job(number + 2, "b", run_on={"host": f"{number}"}) for number in range(2000))]])
    queue(bench, 2000, lambda number: 2 + number)
    queue_more(bench)


def queue_more(bench: Bench) -> None:
    """Queue the runs that can be dispatched."""
    numbers = range(ROUNDS + 10)
    bench.apply([[RunNow(now_ms=START_MS, job_id="J00001", nonce=f"free{number}") for number in numbers]])


def measure(name: str, fill: Callable[[Bench], None]) -> None:
    with tempfile.TemporaryDirectory() as path:
        bench = Bench(path)
        fill(bench)
        capacity = {"slots": 1, "ahead": 0, "http": "", "raft": "", "version": "1", "tzdata": "1"}
        events, _ = bench.apply([[OpenSession(now_ms=START_MS, node="n1", incarnation=1, **capacity)]])
        spent_us = []
        for _ in range(ROUNDS):
            commands: Sequence[Command] = finishes(events, START_MS)
            # The scan may not have reached a runnable team; any command continues it.
            events, spent_s = bench.apply([commands or [Withdraw(now_ms=START_MS, run_id="none", token=0)]])
            spent_us.append(spent_s * 1e6)
        renewal = RenewSession(now_ms=START_MS, node="n1", incarnation=1, renewal=1)
        _, renewal_s = bench.apply([[renewal]])
        print(f"{name:>22}: {spread(spent_us)} µs per Finish and dispatch; renewal {renewal_s * 1e6:.0f} µs")


CASES = (plain, many_teams, one_blocked_team, one_blocked_need, thousand_blocked_teams, unmatched_selectors)

if __name__ == "__main__":
    for case in CASES:
        if not sys.argv[1:] or case.__name__ in sys.argv[1:]:
            measure(case.__name__, case)
