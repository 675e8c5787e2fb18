"""Which node does what: runs go where their tags are, workers only run, and what a node that is gone held goes on."""

from __future__ import annotations

from collections.abc import Iterator

from chaos.history.events import BucketsGiven, Claimed, History, Violation
from node.interface import RunState

HELD = (RunState.CLAIMED, RunState.RUNNING)
TAKEN_OVER_S = 15.0
"""So long after a node was killed for good, or after the healing, nobody waits for it: an election, a full TTL that its
leader grants to all, and the end of the session."""


def tags_are_kept(history: History) -> Iterator[Violation]:
    """A run whose job names tags (`run_on`) is handed only to nodes that have them, and is run by no other."""
    wanted = {run.run_id: run.run_on for state in history.states for run in state.runs.values() if run.run_on}
    handed = [(one.run_id, one.node, "handed to") for one in history.truth if isinstance(one, Claimed)]
    called = [(one.run_id, one.node, "run by") for one in history.effects]
    for run_id, node, how in (*handed, *called):
        tags = history.tags.get(node, {})
        lacking = [name for name, value in wanted.get(run_id, {}).items() if tags.get(name) != value]
        if lacking:
            yield Violation(promise="fleet", what=f"run {run_id} was {how} {node}, which is not of its {lacking}")


def workers_only_run(history: History) -> Iterator[Violation]:
    """A node that is a worker only is never given a bucket, nor does it vote or ask for votes."""
    for entry in history.truth:
        if isinstance(entry, BucketsGiven) and entry.node in history.workers:
            what = f"worker {entry.node} was given {entry.count} buckets at index {entry.index}"
            yield Violation(promise="fleet", what=what)
    for vote in history.votes:
        if vote.node in history.workers:
            yield Violation(promise="fleet", what=f"worker {vote.node} sent {vote.what} at {vote.at_s:.3f}")


def the_gone_hold_nothing(history: History) -> Iterator[Violation]:
    """What was claimed by a node that was killed and stays away is soon another's, or is over."""
    for absence in history.absences:
        over_s = max(absence.from_s, history.healed_s) + TAKEN_OVER_S
        if absence.how != "down" or over_s > min(absence.until_s, history.end_s):
            continue
        gone_s = history.end_s - absence.from_s
        for state in history.states:
            for run in state.runs.values():
                if run.node == absence.node and run.state in HELD and run.lease is None:
                    what = f"{state.node}: run {run.run_id} is held by {run.node}, gone for {gone_s:.0f} s"
                    yield Violation(promise="fleet", what=what)
