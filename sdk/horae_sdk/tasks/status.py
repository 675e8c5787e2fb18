"""The status of a one-off."""

import time
from dataclasses import dataclass, field
from datetime import datetime
from functools import cached_property
from typing import Any, Literal, cast

from horae_sdk._sync.client import Client
from horae_sdk.errors import ClientError
from horae_sdk.models import JobResponse, RunResponse
from horae_sdk.tasks.arguments import Parameters

State = Literal["scheduled", "waiting", "running", "succeeded", "dead", "cancelled", "skipped"]
NOT_STORED = "The result was not stored."


@dataclass(frozen=True, kw_only=True)
class Status:
    """A one-off and its run. `error` and `output` are those of the last attempt that has ended."""

    key: str
    state: State
    """`scheduled` until it is due, and then `waiting` for a task worker, a lock or a retry."""
    due_at: datetime
    started_at: datetime | None
    finished_at: datetime | None
    attempts: int
    """The number of attempts that have started."""
    error: str | None
    output: str | None
    """None if the log has expired or its node is down."""
    job: JobResponse = field(repr=False)
    run: RunResponse | None = field(repr=False)
    _parameters: Parameters = field(repr=False, compare=False)

    @cached_property
    def arguments(self) -> dict[str, Any]:
        """The arguments by name. Raises TypeError if they no longer fit the function."""
        return self._parameters.decode(self.job["args"] or {})

    @cached_property
    def result(self) -> Any:
        """The function's result, or None. Raises TypeError if it was not stored, or does not fit its type."""
        if self.run and self.state == "succeeded" and NOT_STORED in self.run["attempts"][-1].get("detail", ""):
            raise TypeError(self.run["attempts"][-1]["detail"])
        return self._parameters.decode_result(self.run.get("result") if self.run else None)


def status_of(key: str, job: JobResponse, run: RunResponse | None, parameters: Parameters) -> Status:
    """Return the status without its output."""
    fields: dict[str, Any] = dict(run or {})
    due_at, state, ended = datetime.fromisoformat(str(job["run_at"])), fields.get("state"), fields.get("attempts")
    if state not in ("running", "succeeded", "dead", "cancelled", "skipped"):
        state = "scheduled" if due_at.timestamp() > time.time() and not ended else "waiting"
    last = ended[-1] if ended else {}
    return Status(
        key=key,
        state=cast(State, state),
        due_at=due_at,
        started_at=_time(fields.get("started_at") or last.get("started_at")),
        finished_at=None if state in ("waiting", "running") else _time(fields.get("finished_at")),
        attempts=fields["attempt"] if state == "running" else last.get("attempt", 0),
        error=None if state == "succeeded" else last.get("detail"),
        output="",
        job=job,
        run=run,
        _parameters=parameters,
    )


def read_output(client: Client, run: RunResponse | None) -> str | None:
    """Return the output of the last finished attempt."""
    if run is None or not run["attempts"]:
        return ""
    try:
        return client.run_log(run["run_id"], attempt=run["attempts"][-1]["attempt"]).decode(errors="replace")
    except ClientError:  # The state is replicated, so it must not depend on the one node that has the log.
        return None


def _time(text: str | None) -> datetime | None:
    return None if text is None else datetime.fromisoformat(text)
