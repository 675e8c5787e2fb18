"""Helpers for mutating a recorded history."""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any, TypeVar

import msgspec

from chaos.history.events import History
from node.interface import Run, RunState

One = TypeVar("One")
Mutation = Callable[[History, random.Random], History]


class NothingToMutate(Exception):
    """The history contains nothing that the mutation applies to."""


def pick(rng: random.Random, found: Sequence[One]) -> One:
    if not found:
        raise NothingToMutate
    return found[rng.randrange(len(found))]


def without(sequence: Sequence[One], gone: One) -> list[One]:
    return [one for one in sequence if one is not gone]


def instead(sequence: Sequence[One], old: One, new: One) -> list[One]:
    return [new if one is old else one for one in sequence]


def with_run(history: History, run: Run, **changes: Any) -> History:
    """Change a run on every node."""
    changed = msgspec.structs.replace(run, **changes)
    states = [replace(state, runs={**state.runs, run.run_id: changed}) for state in history.states]
    return replace(history, states=states)


def runs_of(history: History, *states: RunState) -> list[Run]:
    """Return the runs of live jobs that were released before healing and are in one of `states`."""
    jobs, healed_ms = history.states[0].jobs, history.wall_ms(history.healed_s)
    runs = history.states[0].runs.values()
    return [
        run
        for run in runs
        if run.state in states and run.release_ms < healed_ms and jobs[run.job_id].deleted_ms is None
    ]


def without_run(history: History, gone: str) -> History:
    states = [
        replace(state, runs={run_id: run for run_id, run in state.runs.items() if run_id != gone})
        for state in history.states
    ]
    return replace(history, states=states)
