"""Scripted executors for the simulator. They record each target call, then behave as the job's URL says."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from typing import Protocol

from chaos.history.events import TargetCall, TargetCallEnd
from chaos.workload.hostile import INTERIM, STALL
from chaos.workload.jobs import LATER
from chaos.workload.policies import LASTING, LASTING_S
from executor.base.interface import Assignment, Outcome, OutcomeKind, OutputSink

SUCCEEDED = Outcome(kind=OutcomeKind.SUCCEEDED, status=200)
FAILED = Outcome(kind=OutcomeKind.FAILED, status=500)
LONG_OUTPUT = b"more\n" * 300_000
"""Exceeds the run log limit of one attempt."""
ACCEPTED = Outcome(kind=OutcomeKind.ACCEPTED, status=202)
TIMED_OUT = Outcome(kind=OutcomeKind.TIMED_OUT, detail="no response before the timeout")

BEFORE_EFFECT = "before the target call"
AFTER_EFFECT = "after the target call"
BEFORE_REPORT = "before reporting the result"
TARGET_EDGES = (BEFORE_EFFECT, AFTER_EFFECT, BEFORE_REPORT)
DEADLY = 0.1
"""Fraction of calls to /deadly that kill the calling node."""


class Witness:
    """A record of all target calls. It is outside the cluster, so it survives node crashes."""

    def __init__(self, now: Callable[[], float], note: Callable[..., None]) -> None:
        self.effects: list[TargetCall] = []
        self.ends: list[TargetCallEnd] = []
        self.on_accepted: Callable[[Assignment], None] = lambda assignment: None
        """Called when a target accepts an attempt. The target may complete it before its 202 response arrives."""
        self._now = now
        self._note = note

    def called(self, node: str, assignment: Assignment) -> None:
        self._note("effect", node, assignment.run_id, assignment.fence_token)
        self.effects.append(
            TargetCall(
                at_s=self._now(),
                node=node,
                run_id=assignment.run_id,
                job_id=assignment.job_id,
                attempt=assignment.attempt,
                token=assignment.fence_token,
                args=assignment.args.decode(),
                due_at=assignment.due_at,
            )
        )

    def ended(self, node: str, assignment: Assignment, how: str) -> None:
        self.ends.append(
            TargetCallEnd(
                at_s=self._now(), node=node, run_id=assignment.run_id, token=assignment.fence_token, outcome=how
            )
        )


class ScriptedNoop:
    """A noop executor that records its calls."""

    def __init__(self, node: str, witness: Witness) -> None:
        self._node = node
        self._witness = witness

    def run_instantly(self, assignment: Assignment) -> Outcome:
        self._witness.called(self._node, assignment)
        self._witness.ended(self._node, assignment, "succeeded")
        return SUCCEEDED

    async def run(self, assignment: Assignment, output: OutputSink) -> Outcome:
        return self.run_instantly(assignment)

    async def close(self) -> None:
        """Do nothing; there are no resources to release."""


class Caller(Protocol):
    """The node that calls a target."""

    @property
    def name(self) -> str: ...

    targets_slower: float
    """Current multiplier for the duration of this node's target calls."""
    dies_at_target: str | None
    """One of TARGET_CRASH_POINTS at which the next call kills the node, or None."""

    def die_by_target(self) -> None: ...


class ScriptedHttp:
    """An HTTP executor whose behaviour is selected by the URL path.

    The paths are /quick, /slow, /hang, /failing (usually fails), /broken (always fails), /deadly (may kill the node
    before it reports the result), /long (large output) and /later (completes asynchronously).
    """

    def __init__(self, caller: Caller, witness: Witness, dice: random.Random, *, failing: float) -> None:
        self._caller = caller
        self._node = caller.name
        self._witness = witness
        self._dice = dice
        self._failing = failing

    async def run(self, assignment: Assignment, output: OutputSink) -> Outcome:
        await self._maybe_die(BEFORE_EFFECT)
        self._witness.called(self._node, assignment)
        how = "killed"
        try:
            outcome = await self._act(assignment, output)
            how = outcome.kind.value
        finally:
            self._witness.ended(self._node, assignment, how)
        await self._maybe_die(BEFORE_REPORT)
        return outcome

    async def _act(self, assignment: Assignment, output: OutputSink) -> Outcome:
        script = str(assignment.target["url"]).rpartition("/")[2]
        if script == "deadly" and self._dice.random() < DEADLY:
            self._caller.dies_at_target = AFTER_EFFECT
        if script == LATER:
            self._witness.on_accepted(assignment)
        takes_s = self._takes_s(script) * self._caller.targets_slower
        if takes_s >= assignment.timeout_s:
            await asyncio.sleep(assignment.timeout_s)
            return TIMED_OUT
        await asyncio.sleep(takes_s)
        await self._maybe_die(AFTER_EFFECT)
        if script == LATER:
            return ACCEPTED
        if self._dice.random() < self._odds(script):
            return FAILED
        if script == "long":
            output.write(LONG_OUTPUT)
        return SUCCEEDED

    async def _maybe_die(self, edge: str) -> None:
        if self._caller.dies_at_target == edge:
            self._caller.dies_at_target = None
            self._caller.die_by_target()
            await asyncio.sleep(0)  # The process is dead, so this never returns unless the faults were healed.

    def _takes_s(self, script: str) -> float:
        if script == LASTING:
            return LASTING_S
        if script == "slow":
            return self._dice.uniform(0.8, 3.0)
        if script in (STALL, INTERIM) or (script == "hang" and self._dice.random() < 0.3):
            return float("inf")
        return self._dice.uniform(0.001, 0.05)

    def _odds(self, script: str) -> float:
        return {"failing": 0.7, "broken": 1.0}.get(script, self._failing)

    async def close(self) -> None:
        """Do nothing; there are no resources to release."""
