"""How a client asks: one request at a time, repeated on another node, under the same key, when its fate is unknown; and
what it was told, written down."""

from __future__ import annotations

import asyncio
import json
import random
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace
from typing import Any

from chaos.history.events import BackfillPlanned, Observation, Operation, OperationKind
from node.interface import (
    BackfillPlan,
    BackfillView,
    Calendar,
    Heartbeat,
    HoraeError,
    JobChanged,
    JobCreated,
    JobPage,
    JobView,
    OutcomeUnknown,
    Read,
    Redriven,
    Run,
    RunCancelled,
    Scheduler,
)

RETRIES_MAX = 4
ANSWER_S = 8.0
"""How long a client waits for an answer."""
AGAIN_S = 0.5
TRY_AGAIN = (429, 503)
NOT_FOUND = 404
OTHER_ARGS = 0.5
"""Part of what is run by hand that is given args of its own."""
READS = ("read", "read_run", "list")
FOUND_NOTHING = Observation(applied_index=None, stale_s=0.0, jobs={})


class NodeUnreachable(Exception):
    """The connection was refused, or broke before the answer."""

    def __init__(self, *, definite: bool) -> None:
        super().__init__("connection refused" if definite else "connection lost")
        self.definite = definite


Call = Callable[[Scheduler], Awaitable[Any]]
Reach = Callable[[str, Call], Awaitable[Any]]
"""Call a node by its name; raises NodeUnreachable or a HoraeError."""


class Requests:
    """Of one client."""

    def __init__(
        self, client: str, nodes: tuple[str, ...], reach: Reach, now: Callable[[], float], rng: random.Random
    ) -> None:
        self.now = now
        self.rng = rng
        self.serial = 0
        self.finished: list[Operation] = []
        self._client = client
        self._nodes = nodes
        self._reach = reach
        self._under_way: Operation | None = None

    @property
    def operations(self) -> list[Operation]:
        """What was asked and told; also what was asked and is still waited for."""
        return [*self.finished, *([] if self._under_way is None else [self._under_way])]

    def number(self) -> int:
        """Another one each time."""
        self.serial += 1
        return self.serial

    def key(self) -> str:
        """An idempotency key that nobody else uses."""
        return f"{self._client}-key-{self.number()}"

    def maybe_args(self) -> Any:
        """Args that take the place of a job's; None: its own are to be used."""
        return {"asked": self.number()} if self.rng.random() < OTHER_ARGS else None

    async def repeat(self, kind: OperationKind, call: Call, **noted: Any) -> Any:
        """What was answered in the end, or None. `noted`: fields of the operation. Of the whole: once a try's fate was
        unknown, a later refusal says nothing about it."""
        operation = Operation(
            kind=kind,
            node="",
            invoked_s=self.now(),
            ended_s=float("inf"),
            result="info",
            client=self._client,
            **noted,
        )
        self._under_way = operation
        unknown = False
        told: list[str] = []
        for tries in range(1, RETRIES_MAX + 1):
            node = self.rng.choice(self._nodes)
            # Each try of a read is a read of its own; the others leave nothing behind.
            invoked_s = self.now() if kind in READS else operation.invoked_s
            operation = self._under_way = replace(operation, node=node, invoked_s=invoked_s, tries=tries)
            try:
                async with asyncio.timeout(ANSWER_S):
                    value = await self._reach(node, call)
            except (TimeoutError, OutcomeUnknown) as error:
                unknown = True
                told.append(f"{node}: {error!r}")
            except NodeUnreachable as gone:
                unknown = unknown or not gone.definite
                told.append(f"{node}: {gone}")
            except HoraeError as error:
                unknown = unknown or not error.definite
                told.append(f"{node}: {error}")
                if error.status not in TRY_AGAIN:
                    self._refused(operation, error, unknown)
                    return None
            else:
                self._record(operation, result="ok", **_learned(value))
                return value
            await asyncio.sleep(AGAIN_S)
        self._record(operation, result="info" if unknown else "fail", detail="; ".join(told))
        return None

    def _refused(self, operation: Operation, error: HoraeError, unknown: bool) -> None:
        """That there is no such thing is the answer of a read. A local one does not say then how old it is."""
        if operation.kind in READS and error.status == NOT_FOUND:
            self._record(operation, result="ok", observed=None if operation.local else FOUND_NOTHING)
            return
        self._record(operation, result="info" if unknown else "fail", error_status=error.status, detail=str(error))

    def _record(self, operation: Operation, **outcome: Any) -> None:
        self.finished.append(replace(operation, ended_s=self.now(), **outcome))
        self._under_way = None


def as_json(args: Any) -> str | None:
    """As targets are handed them."""
    return None if args is None else json.dumps(args, separators=(",", ":"))


def _learned(value: object) -> Mapping[str, Any]:
    match value:
        case JobCreated():
            return {"subject": value.job_id, "next_ms": value.next_run_ms}
        case Run():
            return {"subject": value.run_id}
        case RunCancelled():
            return {"effective": value.effective}
        case bool():
            return {"effective": value}
        case Heartbeat():
            return {"until_ms": value.until_ms}
        case BackfillView():
            return {"subject": value.backfill.backfill_id}
        case BackfillPlan():
            planned = BackfillPlanned(count=value.count, first_ms=value.first_ms, last_ms=value.last_ms)
            return {"planned": planned}
        case Redriven():
            return {"redriven": value.redriven}
        case Calendar():
            return {"version": value.version}
        case JobChanged():
            return {"version": value.view.job.version, "effective": value.effective}
        case JobPage():
            return {"observed": _seen(value.read, *value.items, complete=value.next_cursor is None)}
        case (JobView() as view, Read() as read):
            return {"observed": _seen(read, view)}
        case (Run() as run, Read() as read):
            return {"observed": replace(_seen(read), run=(run.state.value, run.token))}
    return {}


def _seen(read: Read, *views: JobView, complete: bool = True) -> Observation:
    jobs = {view.job.job_id: (view.job.name, view.job.version) for view in views}
    return Observation(applied_index=read.applied_index, stale_s=read.stale_s, jobs=jobs, complete=complete)
