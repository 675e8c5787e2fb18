"""A builder of histories with whole runs, for the model and the checkers of progress and causes."""

from dataclasses import replace
from typing import Any, Self

from chaos.history.events import (
    Detached,
    Fault,
    Finished,
    History,
    JobChanged,
    Operation,
    Outage,
    RunChanged,
    SessionOpened,
    Started,
)
from chaos.recording.recorder import job_changed
from statemachine.model.groups import GroupSpec
from statemachine.model.records import Job, RunState, WaitsFor
from statemachine.model.targets import HttpTarget, TaskTarget
from tests.support.chaos.cases import at_ms
from tests.support.chaos.histories import GOOD, claimed, create, job, run, state, target_call, target_call_end

USUAL: dict[str, Any] = {"target": HttpTarget(url="http://sink/"), "timeout_s": 20.0, "lease_s": 10.0, "max_retries": 0}
STATES: dict[str, Any] = {"pause": "paused", "resume": "active", "delete": "deleted"}
WAITS = {"scheduled": WaitsFor.TIME, "queued": WaitsFor.NODE, "retrying": WaitsFor.BACKOFF}


def _stored(name: str, schedule: str = "@every 1s", **fields: Any) -> Job:
    return job(name, expressions=() if "run_at_ms" in fields else (schedule,), **USUAL | fields)


class Timeline:
    """A test of 500 s on nodes n1 and n2. It has job "a" with `fields`. Each method adds to the latest job or run."""

    def __init__(self, slots: int = 100, **fields: Any) -> None:
        self._parts: dict[str, list[Any]] = {
            name: [] for name in ("operations", "calls", "call_ends", "faults", "outages")
        }
        self._truth: list[tuple[float, Any]] = []
        self._jobs: dict[str, Any] = {}
        self._changes: dict[str, JobChanged] = {}
        self._runs: dict[str, dict[str, Any]] = {}
        for node in ("n1", "n2"):
            self.log(SessionOpened, 0.0, node=node, incarnation=1, slots=slots)
        self.job("a", **fields)

    def log(self, kind: type, at_s: float, **fields: Any) -> Self:
        self._truth.append((at_s, kind(index=1, at_s=at_s, **fields)))
        return self

    def job(self, name: str, **fields: Any) -> Self:
        self._job_id, self._jobs[name] = name, _stored(name, **fields)
        return self.edit(0.0, "create", **fields)

    def edit(self, at_s: float, kind: str = "update", **fields: Any) -> Self:
        """Replace the whole definition. `run_at_ms` makes it a one-off job, and `ends_at_ms` ends its schedule."""
        change = job_changed(1, at_s, _stored(self._job_id, **fields))
        self._change(at_s, replace(self._changes.get(self._job_id, change), definition=change.definition))
        requested = {name: value for name, value in fields.items() if not name.endswith("_ms")}
        return self.request(kind, at_s, definition=create(**USUAL | requested).definition)

    def request(self, kind: Any, at_s: float, *, until_s: float | None = None, **fields: Any) -> Self:
        if kind in STATES:
            until_ms = None if until_s is None else at_ms(until_s)
            self._change(at_s, replace(self._changes[self._job_id], state=STATES[kind], paused_until_ms=until_ms))
        fields = {"subject": self._job_id, "node": "n1", "result": "ok"} | fields
        self._parts["operations"].append(Operation(kind=kind, invoked_s=at_s, ended_s=at_s, **fields))
        return self

    def _change(self, at_s: float, change: JobChanged) -> None:
        self._changes[self._job_id] = replace(change, at_s=at_s, version=change.version + 1)
        self._truth.append((at_s, self._changes[self._job_id]))

    def outage(self, from_s: float, until_s: float, nodes: str = "n1 n2") -> Self:
        self._parts["outages"] += [
            Outage(node=one, kind="down", from_s=from_s, until_s=until_s) for one in nodes.split()
        ]
        return self

    def group(self, at_s: float = 0.0, **limits: Any) -> Self:
        return self.request("put_group", at_s, subject="g", settings=GroupSpec(**limits))

    def fault(self, description: str, from_s: float, until_s: float) -> Self:
        self._parts["faults"].append(Fault(at_s=from_s, until_s=until_s, description=description))
        return self

    def due(self, at_s: float, created_s: float | None = None, *, catches_up: bool = False, **fields: Any) -> Self:
        """Add a tick that is let through at once. Its ID is the job's name and the number of runs so far, as "a0"."""
        self._run_id = f"{self._job_id}{len(self._runs)}"
        usual = {"run_id": self._run_id, "job_id": self._job_id, "due_ms": at_ms(at_s), "token": 0}
        self._runs[self._run_id] = usual | fields
        return self.becomes("queued", at_s - 5 if created_s is None else created_s, is_catching_up=catches_up)

    def queued(self, at_s: float, until_s: float | None = None, **fields: Any) -> Self:
        """Add a run that enters its job's queue when it is due, and is let through at `until_s`."""
        self.due(at_s, at_s, **fields)
        self._truth.pop()
        self.becomes("queued", at_s, waits_for=WaitsFor.EARLIER_RUN)
        return self if until_s is None else self.becomes("queued", until_s)

    def becomes(self, name: str, at_s: float, reason: str | None = None, **fields: Any) -> Self:
        self._runs[self._run_id] |= {"state": RunState(name), "reason": reason}
        fields = {"waits_for": WAITS.get(name)} | fields
        return self.log(RunChanged, at_s, run_id=self._run_id, state=RunState(name), reason=reason, **fields)

    def claim(self, at_s: float, node: str = "n1", *, commits: bool = False) -> Self:
        self._runs[self._run_id]["token"] += 1
        self._key: dict[str, Any] = {"run_id": self._run_id, "token": self._runs[self._run_id]["token"]}
        self._node, is_pulled = node, isinstance(self._jobs[self._job_id].target, TaskTarget)
        self._truth.append(
            (at_s, claimed(0, at_s=at_s, job_id=self._job_id, node=node, is_pulled=is_pulled, **self._key))
        )
        if commits:
            self._truth.append((at_s, Started(index=1, **self._key)))
        return self

    def call(self, from_s: float, until_s: float, outcome: str = "succeeded", **end: Any) -> Self:
        self._parts["calls"].append(target_call(0, at_s=from_s, job_id=self._job_id, node=self._node, **self._key))
        self._parts["call_ends"].append(target_call_end(0, at_s=until_s, outcome=outcome, **self._key, **end))
        return self.report(until_s, outcome)

    def report(self, at_s: float, outcome: str, **fields: Any) -> Self:
        if outcome == "accepted":
            self._truth.append((at_s, Detached(index=1, code="ok", **self._key)))
            return self
        return self.log(Finished, at_s, outcome=outcome, code="ok", **self._key, **fields)

    def runs(self, at_s: float, takes_s: float = 0.0, node: str = "n1") -> Self:
        """Add a successful attempt."""
        return self.claim(at_s, node).call(at_s, at_s + takes_s).becomes("succeeded", at_s + takes_s)

    def history(self) -> History:
        """Return the history, in which the events of one moment are one log entry."""
        parts: dict[str, Any] = self._parts
        truth = sorted(self._truth, key=lambda item: item[0])
        indexes = {at_s: index for index, at_s in enumerate(dict(truth), start=1)}
        return replace(
            GOOD,
            truth=[replace(entry, index=indexes[at_s]) for at_s, entry in truth],
            states=[state([run(0, **fields) for fields in self._runs.values()], jobs=self._jobs)],
            tags={node: {"host": node} for node in ("n1", "n2")},
            task_slots=2,
            healed_s=400.0,
            end_s=500.0,
            **parts,
        )
