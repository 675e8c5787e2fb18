"""Sending client requests, with retries on other nodes, and recording them as operations."""

import asyncio
import json
import random
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace
from typing import Any, NamedTuple

from chaos.history.events import BackfillPlanned, Observation, Operation, OperationKind
from node.interface.errors import HoraeError, OutcomeUnknown
from node.interface.jobs import JobChanged, JobCreated, JobDeleted, JobPage, JobView
from node.interface.paging import Read
from node.interface.responses import RedrivenResponse
from node.interface.runs import Heartbeat, RunCancelled
from node.service.backfills import BackfillPlan, BackfillView
from node.service.scheduler import Scheduler
from statemachine.model.records import Calendar, Run

RETRIES_MAX = 4
REQUEST_TIMEOUT_S = 8.0
"""Timeout of one try."""
RETRY_DELAY_S = 0.5
RETRY_STATUSES = (429, 503)
NOT_FOUND = 404
OVERRIDE_ARGS = 0.5
"""Fraction of manual runs and backfills that override the job's args."""
READS = ("read", "read_run", "list")
FOUND_NOTHING = Observation(applied_index=None, stale_s=0.0, jobs={})


class NodeUnreachable(Exception):
    """The connection was refused (`definite`), or was lost before the response."""

    def __init__(self, *, definite: bool) -> None:
        super().__init__("connection refused" if definite else "connection lost")
        self.definite = definite


class Named(NamedTuple):
    """The response to a request by name."""

    job_id: str
    version: int
    value: str
    created: bool = False


Call = Callable[[Scheduler], Awaitable[Any]]
Send = Callable[[str, Call], Awaitable[Any]]
"""Function that sends a call to the named node. Raises NodeUnreachable or HoraeError."""


class Requests:
    """One client's connection. It sends one request at a time and records the results."""

    def __init__(
        self, client: str, nodes: tuple[str, ...], send: Send, now: Callable[[], float], rng: random.Random
    ) -> None:
        self.now = now
        self.rng = rng
        self.serial = 0
        self.finished: list[Operation] = []
        self._client = client
        self._nodes = nodes
        self._send = send
        self._pending: Operation | None = None

    @property
    def operations(self) -> list[Operation]:
        """The finished operations, followed by the pending one, if any."""
        return [*self.finished, *([] if self._pending is None else [self._pending])]

    def number(self) -> int:
        """Return the next serial number."""
        self.serial += 1
        return self.serial

    def key(self) -> str:
        """Return a unique idempotency key."""
        return f"{self._client}-key-{self.number()}"

    def maybe_args(self) -> Any:
        """Return an args override, or None to use the job's args."""
        return {"asked": self.number()} if self.rng.random() < OVERRIDE_ARGS else None

    async def repeat(self, kind: OperationKind, call: Call, *, tries_max: int = RETRIES_MAX, **fields: Any) -> Any:
        """Send a request, retrying on random nodes, and record it. Return the response, or None if it did not succeed.

        `fields` are copied to the operation. Once a try is indeterminate, a later rejection does not make the operation
        a definite failure.
        """
        operation = Operation(
            kind=kind,
            node="",
            invoked_s=self.now(),
            ended_s=float("inf"),
            result="info",
            client=self._client,
            **fields,
        )
        self._pending = operation
        unknown = False
        errors: list[str] = []
        for tries in range(1, tries_max + 1):
            node = self.rng.choice(self._nodes)
            # Only the last try of a read matters, because earlier tries have no effect.
            invoked_s = self.now() if kind in READS else operation.invoked_s
            operation = self._pending = replace(operation, node=node, invoked_s=invoked_s, tries=tries)
            try:
                async with asyncio.timeout(REQUEST_TIMEOUT_S):
                    value = await self._send(node, call)
            except (TimeoutError, OutcomeUnknown) as error:
                unknown = True
                errors.append(f"{node}: {error!r}")
            except NodeUnreachable as error:
                unknown = unknown or not error.definite
                errors.append(f"{node}: {error}")
            except HoraeError as error:
                unknown = unknown or not error.definite
                errors.append(f"{node}: {error}")
                if error.status not in RETRY_STATUSES:
                    self._record_rejection(operation, error, unknown)
                    return None
            else:
                self._record(operation, result="ok", **_response_fields(value))
                return value
            await asyncio.sleep(RETRY_DELAY_S)
        self._record(operation, result="info" if unknown else "fail", detail="; ".join(errors))
        return None

    def _record_rejection(self, operation: Operation, error: HoraeError, unknown: bool) -> None:
        """Record a rejection. A 404 on a read is a success; on a local read it cannot be checked for staleness."""
        if operation.kind in READS and error.status == NOT_FOUND:
            self._record(operation, result="ok", observed=None if operation.local else FOUND_NOTHING)
            return
        self._record(operation, result="info" if unknown else "fail", error_status=error.status, detail=str(error))

    def _record(self, operation: Operation, **outcome: Any) -> None:
        self.finished.append(replace(operation, ended_s=self.now(), **outcome))
        self._pending = None


def as_json(args: Any) -> str | None:
    """Encode args as a target receives them."""
    return None if args is None else json.dumps(args, separators=(",", ":"))


def _response_fields(value: object) -> Mapping[str, Any]:
    match value:
        case JobCreated():
            return {"subject": value.job_id, "next_ms": value.next_run_ms}
        case Named():
            return {"subject": value.job_id, "value": value.value, "created": value.created}
        case Run():
            return {"subject": value.run_id}
        case JobDeleted():
            return {"subject": value.job_id, "effective": value.effective}
        case RunCancelled():
            return {"effective": value.effective}
        case Heartbeat():
            return {"until_ms": value.until_ms}
        case BackfillView():
            return {"subject": value.backfill.backfill_id}
        case BackfillPlan():
            planned = BackfillPlanned(count=value.count, first_ms=value.first_ms, last_ms=value.last_ms)
            return {"planned": planned}
        case RedrivenResponse():
            return {"redriven": value.redriven}
        case Calendar():
            return {"version": value.version}
        case JobChanged():
            return {"version": value.view.job.version, "effective": value.effective}
        case JobPage():
            return {"observed": _observation(value.read, *value.items, complete=value.next_cursor is None)}
        case (JobView() as view, Read() as read):
            return {"observed": _observation(read, view)}
        case (Run() as run, Read() as read):
            return {"observed": replace(_observation(read), run=(run.state.value, run.token))}
    return {}


def _observation(read: Read, *views: JobView, complete: bool = True) -> Observation:
    jobs = {view.job.job_id: (view.job.name, view.job.version) for view in views}
    return Observation(applied_index=read.applied_index, stale_s=read.stale_s, jobs=jobs, complete=complete)
