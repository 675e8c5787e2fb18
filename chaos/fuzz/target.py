"""Scripted targets. They record every call, and behave as the job's args say.

`takes_s` is the duration of a call. `outcome` is succeeded (the default), failed, flaky (the first attempt fails), or
accepted (the target answers 202 and leaves the result to a later request).
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from executor.base.interface import Assignment, Executor, Outcome, OutcomeKind, OutputSink


@dataclass(slots=True)
class Call:
    """One attempt as its target saw it. `outcome` stays None if the call was aborted."""

    assignment: Assignment
    node: str
    at_ms: int
    outcome: OutcomeKind | None = None
    duration_ms: float = 0
    """Duration of the call unless it is aborted."""


def scripted_executors(node: str, calls: list[Call], now_ms: Callable[[], int]) -> dict[str, Executor]:
    """Return a node's executor for each target type. All of them append to `calls`."""
    target = _Target(node, calls, now_ms)
    return {"http": target, "command": target, "container": target, "noop": _NoopTarget(node, calls, now_ms)}


class _Target:
    def __init__(self, node: str, calls: list[Call], now_ms: Callable[[], int]) -> None:
        self._node = node
        self._calls = calls
        self._now_ms = now_ms

    async def run(self, assignment: Assignment, output: OutputSink) -> Outcome:
        call = Call(assignment, self._node, self._now_ms())
        self._calls.append(call)
        script = json.loads(assignment.args) or {}
        takes_s, outcome = script.get("takes_s", 0), script.get("outcome", "succeeded")
        duration_s = min(takes_s, assignment.timeout_s)
        call.duration_ms = duration_s * 1000
        await asyncio.sleep(duration_s)
        if takes_s > assignment.timeout_s:
            outcome = "timed_out"
        elif outcome == "flaky":
            outcome = "failed" if assignment.attempt == 1 else "succeeded"
        elif outcome == "accepted" and assignment.target["type"] != "http":
            outcome = "succeeded"
        call.outcome = OutcomeKind(outcome)
        return Outcome(kind=call.outcome)

    async def close(self) -> None:
        """Do nothing; there are no resources to release."""


class _NoopTarget(_Target):
    async def run(self, assignment: Assignment, output: OutputSink) -> Outcome:
        self._calls.append(Call(assignment, self._node, self._now_ms(), OutcomeKind.SUCCEEDED))
        return Outcome(kind=OutcomeKind.SUCCEEDED)


class Receiver:
    """A notification sender that succeeds, except for URLs that end in /down."""

    async def send(self, url: str, body: bytes, headers: Mapping[str, str]) -> str | None:
        return "connection refused" if url.endswith("/down") else None
