"""Convert container exit codes and engine errors to outcomes."""

from __future__ import annotations

import signal
from collections.abc import Mapping
from typing import Any

from executor.base.environment import mask_values
from executor.base.interface import Outcome, OutcomeKind
from executor.base.text import one_line
from executor.process.container_plan import ContainerPlan

_RUNTIME_NOISE = ("unable to start container process: ", "OCI runtime create failed: ")
"""Prefixes that the engine puts before the reason why a program cannot start."""


def outcome_of(plan: ContainerPlan, code: int, state: Mapping[str, Any]) -> Outcome:
    """Return the outcome of a container that exited by itself."""
    if code == 0:
        return Outcome(kind=OutcomeKind.SUCCEEDED, status=0)
    return Outcome(kind=OutcomeKind.FAILED, status=code, detail=_describe_code(plan, code, state))


def failure(plan: ContainerPlan, message: str) -> Outcome:
    """Return a failed outcome for an engine error, with the job's environment values masked."""
    for noise in _RUNTIME_NOISE:
        message = message.rpartition(noise)[2]
    text = mask_values(message.removesuffix(": unknown"), plan.given)
    return Outcome(kind=OutcomeKind.FAILED, detail=one_line(text))


def _describe_code(plan: ContainerPlan, code: int, state: Mapping[str, Any]) -> str:
    if state.get("OOMKilled"):
        limit = "the node's memory" if plan.memory_mb is None else f"memory_mb ({plan.memory_mb})"
        return f"killed: it needed more than {limit}"
    name = signal_name(code)
    return f"exit code {code}" + (f" ({name})" if name else "")


def signal_name(code: int) -> str | None:
    """Return the name of the signal that an exit code above 128 usually means, or None."""
    try:
        return signal.Signals(code - 128).name if code > 128 else None
    except ValueError:
        return None
