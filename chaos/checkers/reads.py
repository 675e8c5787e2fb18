"""Checkers for API responses: linearizable reads, idempotency keys and the rejection of invalid requests.

Each job name is modelled as a register that is free or held by one job. Its creates, changes, deletes, reads and lists
must be linearizable. A local read is backdated by the staleness that it reports. Responses also carry their applied
index, which gives a second order to check.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from http import HTTPStatus
from math import inf
from typing import Literal, NamedTuple

from chaos.checkers.linearizability import CONFIGURATIONS_MAX, Call, linearize
from chaos.history.allowances import MAINTENANCE_S, OBSERVATION_LAG_S, Allowance
from chaos.history.events import History, JobAutoChanged, JobRescheduled, Operation, Pruned, Violation
from chaos.history.queries import acknowledged
from chaos.history.windows import has_fault
from statemachine.model.limits import PRUNE_AFTER_MS
from statemachine.model.records import FINAL_STATES, RunState

DRIFT = Allowance(0.01)
"""Maximum relative drift of the clock with which a node measures its staleness."""
FREE = ""
IMMUTABLE_STATES = FINAL_STATES - {RunState.DEAD}
NAME_TAKEN = 409
NOT_FOUND = 404
CLIENT_ERRORS = range(400, 500)


@dataclass(frozen=True, kw_only=True, slots=True)
class Act:
    """An operation on a name, with its result.

    For a lookup, `job_id` is the holder that was found: FREE if there was none, or None if its ID is unknown.
    """

    kind: Literal["create", "delete", "change", "holds", "holds_not", "lookup"]
    job_id: str | None
    version: int | None = 1
    """Version of the job, or None for a change that got no response."""
    known: bool = True
    """False if the operation may have had no effect."""

    def __str__(self) -> str:
        seen = "no job" if self.job_id == FREE else f"version {self.version} of {self.job_id}"
        return f"a read that found {seen}" if self.kind in ("lookup", "holds") else f"{self.kind} {self.job_id}"


Holder = tuple[str, int]
"""(job ID, version), or (FREE, 0). An ID that starts with "?" stands for a job whose create got no response."""


class NameRegister:
    """Sequential model of one job name in a team."""

    initial: Holder = (FREE, 0)

    def after(self, state: Holder, act: Act) -> Holder | None:
        holder, _ = state
        match act.kind:
            case "create":
                created = (act.job_id or "?", 1)
                return created if holder == FREE else _unless_known(state, act)
            case "delete":
                return self.initial if holder == act.job_id else _unless_known(state, act)
            case "change":
                return _changed(state, act)
            case "holds_not":
                return state if holder != act.job_id else None
            case _:
                return _read(state, act)

    def is_read(self, act: Act) -> bool:
        return act.kind not in ("create", "delete", "change")


def _unless_known(state: Holder, act: Act) -> Holder | None:
    return None if act.known else state


def _changed(state: Holder, act: Act) -> Holder | None:
    """Apply a change to the job. The version rises by one, or stays the same if the change had no effect."""
    holder, version = state
    if holder.startswith("?") and act.known and act.version is not None:
        return (act.job_id or holder, act.version)
    if holder != act.job_id:
        return _unless_known(state, act)
    if act.version is None:
        return (holder, version + 1)
    return (holder, act.version) if act.version in (version, version + 1) else None


def _read(state: Holder, act: Act) -> Holder | None:
    """Apply a read. It may reveal the ID of a job whose create got no response."""
    holder, _ = state
    if act.job_id is None:
        return state if holder != FREE else None
    found = (act.job_id, (act.version or 0) if act.job_id != FREE else 0)
    if holder.startswith("?") and act.job_id != FREE:
        return found
    return state if state == found else None


def job_names_are_linearizable(history: History) -> Iterator[Violation]:
    """Check that the operations on each job name are linearizable: no stale reads and no duplicate creates."""
    for name, calls in sorted(calls_by_name(history).items()):
        result = linearize(calls, NameRegister(), CONFIGURATIONS_MAX)
        if not result.decided:
            yield Violation("linearizable-reads", f"name {name}: the search exceeded its limit", decided=False)
        elif result.unexplained is not None:
            call = result.unexplained
            held = " or ".join(holder or "no job" for holder, _ in result.states)
            during = f"from {call.invoked_s:.3f} to {call.returned_s:.3f}"
            yield Violation(
                "linearizable-reads",
                f"name {name}: {call.act} {during} is not linearizable; the name was held by {held}",
            )


class Swap(NamedTuple):
    """An operation on the value of a name: the values that it needs, if any, and the value that it leaves."""

    kind: str
    needs: Literal["anything", "a job"] | tuple[str]
    leaves: str | None


class ValueRegister:
    """Sequential model of the definition that a name has, or FREE."""

    initial = FREE

    def after(self, state: str, act: Swap) -> str | None:
        if act.needs in ("anything", (state,)) or (act.needs == "a job" and state != FREE):
            return state if act.leaves is None else act.leaves
        return None

    def is_read(self, act: Swap) -> bool:
        return act.leaves is None


def writes_by_name_are_linearizable(history: History) -> Iterator[Violation]:
    """Check that the puts, gets, renames and deletes of each name are linearizable, and that no put has a conflict."""
    renamed = {op.subject for op in acknowledged(history, "rename")} - {None}
    for op in acknowledged(history, "remove"):
        if op.subject in renamed:
            yield Violation("linearizable-reads", f"deleting {op.name} removed {op.subject}, which was renamed")
    calls: defaultdict[str, list[Call[Swap]]] = defaultdict(list)
    for op in history.operations:
        if op.kind in ("put", "remind") and op.error_status in CLIENT_ERRORS:
            yield Violation("linearizable-reads", f"a put of {op.name} was rejected: {op.error_status} {op.detail}")
        elif (act := _swap(op)) is not None:
            returned_s = inf if op.result == "info" else op.ended_s
            calls[str(op.name)].append(Call(invoked_s=op.invoked_s, returned_s=returned_s, act=act))
    for name, own in sorted(calls.items()):
        result = linearize(own, ValueRegister(), CONFIGURATIONS_MAX)
        if not result.decided:
            yield Violation("linearizable-reads", f"name {name}: the search exceeded its limit", decided=False)
        elif (call := result.unexplained) is not None:
            during = f"from {call.invoked_s:.3f} to {call.returned_s:.3f}"
            yield Violation("linearizable-reads", f"name {name}: {call.act} {during} is impossible in {result.states}")


def _swap(op: Operation) -> Swap | None:
    value = op.value or FREE
    if op.result == "fail":
        return Swap(op.kind, (FREE,), None) if op.kind in ("get", "remove") and op.error_status == NOT_FOUND else None
    match op.kind, op.result:
        case "put", "ok":
            return Swap("put", (FREE,) if op.created else "a job", value)
        case "put", _:
            return Swap("put", "anything", value)
        case "get", "ok":
            return Swap("get", (value,), None)
        case "rename", _:
            return Swap("rename", (value,), FREE)
        case "remove", _:
            return Swap("remove", "a job", FREE)
    return None


def repeated_puts_create_one_job(history: History) -> Iterator[Violation]:
    """Check that the unchanged puts of a one-off job all return one job, even after it has run and deleted itself."""
    job_ids: dict[str | None, str | None] = {}
    for op in acknowledged(history, "remind"):
        if (first := job_ids.setdefault(op.name, op.subject)) != op.subject:
            yield Violation("one-run-per-tick", f"repeating the put of {op.name} created {op.subject} after {first}")


def calls_by_name(history: History) -> dict[str, list[Call[Act]]]:
    """Convert the operations and the cluster's own changes into register calls, grouped by job name."""
    names = _names(history.operations)
    calls: defaultdict[str, list[Call[Act]]] = defaultdict(list)
    unrequested = [entry for entry in history.truth if isinstance(entry, JobAutoChanged | JobRescheduled)]
    automatic = {(entry.job_id, entry.version): entry for entry in unrequested}
    for number, operation in enumerate(history.operations):
        for name, act in _acts(operation, number, names):
            if act.kind == "change":
                act = _without_automatic_versions(act, operation, automatic)
            invoked_s = operation.invoked_s - operation.stale_s * (1 + DRIFT)
            returned_s = float("inf") if operation.result == "info" else operation.ended_s
            calls[name].append(Call(invoked_s=invoked_s, returned_s=returned_s, act=act))
    for entry in unrequested:
        if entry.job_id in names:
            kind: Literal["delete", "change"] = "delete" if entry.version is None else "change"
            act = Act(kind=kind, job_id=entry.job_id, version=entry.version)
            call = Call(invoked_s=entry.at_s - history.observation_lag_s, returned_s=entry.at_s, act=act)
            calls[names[entry.job_id]].append(call)
    return calls


def _without_automatic_versions(
    act: Act, operation: Operation, automatic: Mapping[tuple[str, int | None], JobAutoChanged | JobRescheduled]
) -> Act:
    """Subtract the cluster's own changes from a response's version. For example, a resumed job may pause itself."""
    version = act.version
    while version is not None and (entry := automatic.get((operation.subject or "", version))) is not None:
        if not operation.invoked_s <= entry.at_s <= operation.ended_s + OBSERVATION_LAG_S:
            break
        version -= 1
    return replace(act, version=version)


def _names(operations: Sequence[Operation]) -> dict[str, str]:
    """Map job ID to name, for every job that appears in a response."""
    names: dict[str, str] = {}
    for operation in operations:
        if operation.kind == "create" and operation.subject is not None and operation.name is not None:
            names[operation.subject] = operation.name
        if operation.observed is not None:
            names.update({job_id: name for job_id, (name, _) in operation.observed.jobs.items()})
    return names


def _acts(operation: Operation, number: int, names: dict[str, str]) -> Iterator[tuple[str, Act]]:
    if operation.kind == "list":
        yield from _list_acts(operation, set(names.values()))
    elif operation.kind == "create":
        if operation.name is not None and (act := _create_act(operation, number)) is not None:
            yield operation.name, act
    elif operation.subject in names and (act := _job_act(operation)) is not None:
        yield names[operation.subject], act


def _create_act(operation: Operation, number: int) -> Act | None:
    if operation.result == "fail":
        return Act(kind="lookup", job_id=None) if operation.error_status == NAME_TAKEN else None
    known = operation.result == "ok"
    return Act(kind="create", job_id=operation.subject if known else f"?{number}", known=known)


def _job_act(operation: Operation) -> Act | None:
    """Return the act of an operation that names a job by its ID, or None if it says nothing about the name."""
    if operation.kind == "read":
        return _read_act(operation)
    if operation.kind not in ("delete", "pause", "resume", "update"):
        return None
    if operation.result == "fail":
        return Act(kind="holds_not", job_id=operation.subject) if operation.error_status == NOT_FOUND else None
    known = operation.result == "ok"
    if operation.kind == "delete":
        return Act(kind="delete", job_id=operation.subject, known=known)
    return Act(kind="change", job_id=operation.subject, version=operation.version if known else None, known=known)


def _read_act(operation: Operation) -> Act | None:
    seen = operation.observed
    if operation.result != "ok" or seen is None or operation.subject is None:
        return None
    if operation.subject in seen.jobs:
        return Act(kind="holds", job_id=operation.subject, version=seen.jobs[operation.subject][1])
    return Act(kind="holds_not", job_id=operation.subject)


def _list_acts(operation: Operation, names: set[str]) -> Iterator[tuple[str, Act]]:
    if operation.result != "ok" or operation.observed is None:
        return
    listed = {name: (job_id, version) for job_id, (name, version) in operation.observed.jobs.items()}
    for name, (job_id, version) in listed.items():
        yield name, Act(kind="lookup", job_id=job_id, version=version)
    if operation.observed.complete:
        for name in names - listed.keys():
            yield name, Act(kind="lookup", job_id=FREE)


def listed_names_are_unique(history: History) -> Iterator[Violation]:
    """Check that no list contains two jobs with the same name."""
    for operation in history.operations:
        if operation.observed is not None:
            names = [name for name, _ in operation.observed.jobs.values()]
            for name in sorted({name for name in names if names.count(name) > 1}):
                yield Violation(
                    "linearizable-reads", f"a list at {operation.ended_s:.3f} contains {name} more than once"
                )


def read_indexes_are_monotonic(history: History) -> Iterator[Violation]:
    """Check that a read never returns a lower index than an earlier read, allowing for reported staleness."""
    returned = sorted(
        (operation.ended_s, operation.observed.applied_index)
        for operation in history.operations
        if operation.observed is not None and operation.observed.applied_index is not None
    )
    called = sorted(_reads_with_index(history.operations), key=lambda read: read[:2])
    highest, position = 0, 0
    for since_s, index, operation in called:
        while position < len(returned) and returned[position][0] < since_s:
            highest = max(highest, returned[position][1])
            position += 1
        if index < highest:
            message = f"a read on {operation.node} at {operation.invoked_s:.3f} returned index {index} after {highest}"
            yield Violation("linearizable-reads", message)


def _reads_with_index(operations: Sequence[Operation]) -> Iterator[tuple[float, int, Operation]]:
    for operation in operations:
        seen = operation.observed
        if seen is not None and seen.applied_index is not None:
            yield operation.invoked_s - operation.stale_s * (1 + DRIFT), seen.applied_index, operation


def same_index_reads_agree(history: History) -> Iterator[Violation]:
    """Check that responses at the same index agree about every job."""
    versions: dict[tuple[int, str], int] = {}
    listed: dict[int, set[str]] = {}
    for operation in history.operations:
        seen = operation.observed
        if seen is None or seen.applied_index is None:
            continue
        for job_id, (_, version) in seen.jobs.items():
            before = versions.setdefault((seen.applied_index, job_id), version)
            if before != version:
                message = f"job {job_id} has versions {before} and {version} at index {seen.applied_index}"
                yield Violation("linearizable-reads", message)
        if operation.kind == "list" and seen.complete:
            for job_id in sorted(seen.jobs.keys() ^ listed.setdefault(seen.applied_index, set(seen.jobs))):
                message = f"job {job_id} is both present and absent at index {seen.applied_index}"
                yield Violation("linearizable-reads", message)


def run_reads_are_monotonic(history: History) -> Iterator[Violation]:
    """Check that an acknowledged run stays readable until it is pruned, and that reads never show it going backwards.

    Its token never decreases, and a terminal state never changes, except that a dead run may be redriven.
    """
    created_s = {operation.subject: operation.ended_s for operation in acknowledged(history, "run_now")}
    pruned_s = {
        entry.run_id: entry.at_s - history.observation_lag_s for entry in history.truth if isinstance(entry, Pruned)
    }
    last: dict[str, tuple[float, str, int]] = {}
    for operation in sorted(history.operations, key=lambda item: item.ended_s):
        if operation.kind != "read_run" or operation.result != "ok" or operation.subject is None:
            continue
        seen, run_id = operation.observed, operation.subject
        if seen is None or operation.local:
            continue
        if seen.run is None:
            is_kept = operation.ended_s < pruned_s.get(run_id, float("inf"))
            if is_kept and operation.invoked_s > created_s.get(run_id, float("inf")):
                yield Violation("linearizable-reads", f"run {run_id} was not found at {operation.ended_s:.3f}")
            continue
        state, token = seen.run
        ended_s, state_before, token_before = last.get(run_id, (float("inf"), state, token))
        regressed = token < token_before or (state_before in IMMUTABLE_STATES and state != state_before)
        if operation.invoked_s > ended_s and regressed:
            message = f"run {run_id} regressed from {state_before} (token {token_before}) to {state} (token {token})"
            yield Violation("linearizable-reads", message)
        last[run_id] = (operation.ended_s, state, token)


def idempotency_keys_hold(history: History) -> Iterator[Violation]:
    """Check that a reused idempotency key returns the original job, and is rejected with a different request."""
    for operation in history.operations:
        if operation.result != "ok":
            continue
        if operation.kind == "misuse":
            message = (
                f"the key of job {operation.original_job_id} was accepted for a different request ({operation.subject})"
            )
            yield Violation("durability", message)
        elif operation.kind == "repeat" and operation.subject != operation.original_job_id:
            message = f"the key of job {operation.original_job_id} returned {operation.subject} when repeated"
            yield Violation("durability", message)


def repeats_are_accepted(history: History) -> Iterator[Violation]:
    """Check that a repeated create is rejected with 409 if its job was deleted, and is accepted otherwise.

    A job that deleted itself still counts as created, until retention may have removed it. A node whose disk was just
    full rejects every create before it looks up the key.
    """
    requested_s = {op.subject: op.invoked_s for op in reversed(history.operations) if op.kind == "delete"}
    deleted_s = {op.subject: op.ended_s for op in acknowledged(history, "delete")}
    may_complete = {
        op.subject for op in history.operations if op.definition and op.definition.after_completion == "delete"
    }
    for entry in history.truth:
        if isinstance(entry, JobAutoChanged) and entry.version is None:
            expired_s = entry.at_s - history.observation_lag_s + PRUNE_AFTER_MS / 1000
            requested_s[entry.job_id] = min(expired_s, requested_s.get(entry.job_id, inf))
    for operation in (op for op in history.operations if op.kind == "repeat"):
        job_id, status = operation.original_job_id, operation.error_status
        if operation.result == "ok" and job_id not in may_complete and deleted_s.get(job_id, inf) < operation.invoked_s:
            yield Violation("durability", f"repeated create of {job_id} succeeded, although the job was deleted")
        is_gone = status == HTTPStatus.CONFLICT and requested_s.get(job_id, inf) <= operation.ended_s
        is_full = status == HTTPStatus.INSUFFICIENT_STORAGE and has_fault(
            history, operation.invoked_s - MAINTENANCE_S, operation.ended_s
        )
        if status is not None and not (is_gone or is_full):
            yield Violation("durability", f"repeated create of {job_id} was rejected: {status} {operation.detail}")


def invalid_requests_are_rejected(history: History) -> Iterator[Violation]:
    """Check that a request that exceeds a limit is rejected with a 4xx status."""
    for operation in history.operations:
        if operation.kind != "excess":
            continue
        rejected = operation.error_status is not None and operation.error_status in CLIENT_ERRORS
        if operation.result == "ok" or (operation.error_status is not None and not rejected):
            message = f"an invalid request returned {operation.result}, {operation.error_status} {operation.detail}"
            yield Violation("no-errors", message)
