"""The overlap policy: a pure function of a due run and the unfinished runs of its job."""

from enum import Enum, auto
from typing import NamedTuple

from statemachine.model.job_spec import OverlapPolicy
from statemachine.model.limits import PARKED_MAX


class Verdict(Enum):
    START = auto()
    WAIT = auto()
    SKIP = auto()
    REPLACE = auto()
    """Stop the runs that are in the way, and wait until they have ended."""


class DueRun(NamedTuple):
    policy: OverlapPolicy
    limit: int | None
    """The number of the job's runs that may be active at once."""
    is_catching_up: bool = False
    """True for a missed tick of a `catch_up` job. It runs alone."""
    may_overtake: bool = False
    """True if its request has asked for `allow`, so that it need not wait for missed ticks."""


class Unfinished(NamedTuple):
    """The job's other runs. An *active* run has been let through, and a *parked* one waits for that."""

    active: int = 0
    parked: int = 0
    is_catching_up: bool = False
    """True if an active run is catching up."""
    will_catch_up: bool = False
    """True if a parked run is."""
    is_partial: bool = False
    """True while a walk is still counting the active runs, so that there may be more."""


def decide(run: DueRun, others: Unfinished) -> Verdict:
    """Return what becomes of a run that has just fallen due."""
    is_behind_missed_ticks = (others.is_catching_up or others.will_catch_up) and not run.may_overtake
    keeps_order = run.is_catching_up or is_behind_missed_ticks
    is_unlimited = run.limit is None and not keeps_order
    is_next = others.parked == 0 or is_unlimited
    if is_next and has_room(run, others):
        return Verdict.START
    if run.is_catching_up:
        return Verdict.WAIT  # Its job fires no more ticks while many of these wait.
    policy = "queue_all" if keeps_order else run.policy
    if policy == "replace":
        return Verdict.REPLACE
    if policy not in ("skip", "queue_one"):
        return Verdict.WAIT if others.parked < PARKED_MAX else Verdict.SKIP
    # A parked run for which there is room is about to start, as when a node has yet to hand back an early tick.
    free = max((run.limit or 0) - others.active, 0)
    queued_max = 1 if policy == "queue_one" else 0
    return Verdict.WAIT if others.parked - free < queued_max else Verdict.SKIP


def has_room(run: DueRun, others: Unfinished) -> bool:
    """Return whether the active runs leave room for a run whose turn it is."""
    if others.is_partial and (run.is_catching_up or run.limit is not None):
        return False
    if run.is_catching_up:
        return others.active == 0
    if others.is_catching_up and not run.may_overtake:
        return False
    return run.limit is None or others.active < run.limit
