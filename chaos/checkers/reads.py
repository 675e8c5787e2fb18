"""I10: reads are linearizable, and local ones are no older than they say.

Each name of a team is a register: free, or held by a job. Creates, deletes, reads and lists of it must go in some
order, each between its call and its answer (linearizability.py). A local read counts as one that was called as much
earlier as it says it may be stale. And answers name the index that they stand at, which orders them too.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from http import HTTPStatus
from typing import Literal

from chaos.checkers.linearizability import CONFIGURATIONS_MAX, Call, linearize
from chaos.history.events import History, JobAutoChanged, Operation, Pruned, Violation
from node.interface import FINAL_STATES, RunState

DRIFT = 0.01
"""How wrong the clock may run by which a node measures its staleness."""
SEEN_LATE_S = 1.0
"""When what the cluster did by itself was applied is known (of real nodes) so much too late at most."""
FREE = ""
OVER = FINAL_STATES - {RunState.DEAD}
NAME_TAKEN = 409
NOT_FOUND = 404


@dataclass(frozen=True, kw_only=True, slots=True)
class Act:
    """What was done with a name, and what was answered. `job_id` of a look: who was found to hold it; FREE if nobody;
    None if it was somebody."""

    kind: Literal["create", "delete", "change", "holds", "holds_not", "look"]
    job_id: str | None
    version: int | None = 1
    """Of a change: None if nobody was told."""
    known: bool = True
    """False: it may have changed nothing."""

    def __str__(self) -> str:
        seen = "nobody" if self.job_id == FREE else f"version {self.version} of {self.job_id}"
        return f"a look that found {seen}" if self.kind in ("look", "holds") else f"{self.kind} {self.job_id}"


Holder = tuple[str, int]
"""(job id, version); (FREE, 0) if the name is free; ("?" and a number, 1): a job whose id nobody was told."""


class NameRegister:
    """One name of a team."""

    initial: Holder = (FREE, 0)

    def after(self, state: Holder, act: Act) -> Holder | None:
        holder, _ = state
        match act.kind:
            case "create":
                made = (act.job_id or "?", 1)
                return made if holder == FREE else _unless_known(state, act)
            case "delete":
                return self.initial if holder == act.job_id else _unless_known(state, act)
            case "change":
                return _changed(state, act)
            case "holds_not":
                return state if holder != act.job_id else None
            case _:
                return _looked_at(state, act)

    def only_looks(self, act: Act) -> bool:
        return act.kind not in ("create", "delete", "change")


def _unless_known(state: Holder, act: Act) -> Holder | None:
    return None if act.known else state


def _changed(state: Holder, act: Act) -> Holder | None:
    """By one version; or by none, if the job was that way already."""
    holder, version = state
    if holder.startswith("?") and act.known and act.version is not None:
        return (act.job_id or holder, act.version)
    if holder != act.job_id:
        return _unless_known(state, act)
    if act.version is None:
        return (holder, version + 1)
    return (holder, act.version) if act.version in (version, version + 1) else None


def _looked_at(state: Holder, act: Act) -> Holder | None:
    """A look may tell the id of a job that was made without anybody being told."""
    holder, _ = state
    if act.job_id is None:
        return state if holder != FREE else None
    found = (act.job_id, (act.version or 0) if act.job_id != FREE else 0)
    if holder.startswith("?") and act.job_id != FREE:
        return found
    return state if state == found else None


def job_names_are_linearizable(history: History) -> Iterator[Violation]:
    """I10: whatever clients were told of a name can have happened in one order; so two creates of a name never both
    succeed, and no read is stale."""
    for name, calls in sorted(calls_by_name(history).items()):
        result = linearize(calls, NameRegister(), CONFIGURATIONS_MAX)
        if not result.decided:
            yield Violation(
                guarantee="linearizable-reads", message=f"name {name}: too many orders to look at", decided=False
            )
        elif result.unexplained is not None:
            call = result.unexplained
            held = " or ".join(holder or "nobody" for holder, _ in result.states)
            what = f"name {name}: {call.act} at {call.invoked_s:.3f} to {call.returned_s:.3f}, held by {held}"
            yield Violation(guarantee="linearizable-reads", message=what)


def calls_by_name(history: History) -> dict[str, list[Call[Act]]]:
    """Every operation as calls of the names that it says something about; and what jobs did by themselves."""
    names = _names(history.operations)
    calls: defaultdict[str, list[Call[Act]]] = defaultdict(list)
    itself = {(entry.job_id, entry.version): entry for entry in history.truth if isinstance(entry, JobAutoChanged)}
    for number, operation in enumerate(history.operations):
        for name, act in _acts(operation, number, names):
            if act.kind == "change":
                act = _without_what_followed(act, operation, itself)
            invoked_s = operation.invoked_s - operation.stale_s * (1 + DRIFT)
            returned_s = float("inf") if operation.result == "info" else operation.ended_s
            calls[name].append(Call(invoked_s=invoked_s, returned_s=returned_s, act=act))
    for entry in history.truth:
        if isinstance(entry, JobAutoChanged) and entry.job_id in names:
            what: Literal["delete", "change"] = "delete" if entry.version is None else "change"
            act = Act(kind=what, job_id=entry.job_id, version=entry.version)
            call = Call(invoked_s=entry.at_s - SEEN_LATE_S, returned_s=entry.at_s, act=act)
            calls[names[entry.job_id]].append(call)
    return calls


def _without_what_followed(
    act: Act, operation: Operation, itself: Mapping[tuple[str, int | None], JobAutoChanged]
) -> Act:
    """The answer to a change is the job as it stands then: a resumed job may have paused itself again meanwhile."""
    version = act.version
    while version is not None and (entry := itself.get((operation.subject or "", version))) is not None:
        if not operation.invoked_s <= entry.at_s <= operation.ended_s + SEEN_LATE_S:
            break
        version -= 1
    return replace(act, version=version)


def _names(operations: Sequence[Operation]) -> dict[str, str]:
    """Job id -> name, of all jobs that anybody was told of."""
    names: dict[str, str] = {}
    for operation in operations:
        if operation.kind == "create" and operation.subject is not None and operation.name is not None:
            names[operation.subject] = operation.name
        if operation.observed is not None:
            names.update({job_id: name for job_id, (name, _) in operation.observed.jobs.items()})
    return names


def _acts(operation: Operation, number: int, names: dict[str, str]) -> Iterator[tuple[str, Act]]:
    match operation.kind:
        case "create" if operation.name is not None:
            act = _create_act(operation, number)
            if act is not None:
                yield operation.name, act
        case "delete" | "read" if operation.subject in names:
            act = _delete_act(operation) if operation.kind == "delete" else _read_act(operation)
            if act is not None:
                yield names[operation.subject], act
        case "pause" | "resume" | "update" if operation.subject in names:
            act = _change_act(operation)
            if act is not None:
                yield names[operation.subject], act
        case "list":
            yield from _list_acts(operation, set(names.values()))


def _create_act(operation: Operation, number: int) -> Act | None:
    if operation.result == "fail":
        return Act(kind="look", job_id=None) if operation.error_status == NAME_TAKEN else None
    known = operation.result == "ok"
    return Act(kind="create", job_id=operation.subject if known else f"?{number}", known=known)


def _delete_act(operation: Operation) -> Act | None:
    if operation.result == "fail":
        return Act(kind="holds_not", job_id=operation.subject) if operation.error_status == NOT_FOUND else None
    return Act(kind="delete", job_id=operation.subject, known=operation.result == "ok")


def _change_act(operation: Operation) -> Act | None:
    if operation.result == "fail":
        return Act(kind="holds_not", job_id=operation.subject) if operation.error_status == NOT_FOUND else None
    known = operation.result == "ok"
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
        yield name, Act(kind="look", job_id=job_id, version=version)
    if operation.observed.complete:
        for name in names - listed.keys():
            yield name, Act(kind="look", job_id=FREE)


def listed_names_are_unique(history: History) -> Iterator[Violation]:
    """I10: no list holds two jobs of one name."""
    for operation in history.operations:
        if operation.observed is not None:
            names = [name for name, _ in operation.observed.jobs.values()]
            for name in sorted({name for name in names if names.count(name) > 1}):
                yield Violation(
                    guarantee="linearizable-reads",
                    message=f"a list at {operation.ended_s:.3f} holds {name} more than once",
                )


def read_indexes_are_monotonic(history: History) -> Iterator[Violation]:
    """I10: a read stands at no lower index than any read that was answered before it was called; a local one than any
    that was answered longer before than it says it may be stale."""
    answered = sorted(
        (operation.ended_s, operation.observed.applied_index)
        for operation in history.operations
        if operation.observed is not None and operation.observed.applied_index is not None
    )
    called = sorted(_reads_with_index(history.operations), key=lambda read: read[:2])
    highest, place = 0, 0
    for since_s, index, operation in called:
        while place < len(answered) and answered[place][0] < since_s:
            highest = max(highest, answered[place][1])
            place += 1
        if index < highest:
            what = (
                f"a read on {operation.node} at {operation.invoked_s:.3f} stood at {index}, another before at {highest}"
            )
            yield Violation(guarantee="linearizable-reads", message=what)


def _reads_with_index(operations: Sequence[Operation]) -> Iterator[tuple[float, int, Operation]]:
    for operation in operations:
        seen = operation.observed
        if seen is not None and seen.applied_index is not None:
            yield operation.invoked_s - operation.stale_s * (1 + DRIFT), seen.applied_index, operation


def same_index_reads_agree(history: History) -> Iterator[Violation]:
    """I10, I6: two answers that name one index agree about every job that both say something about."""
    versions: dict[tuple[int, str], int] = {}
    listed: dict[int, set[str]] = {}
    for operation in history.operations:
        seen = operation.observed
        if seen is None or seen.applied_index is None:
            continue
        for job_id, (_, version) in seen.jobs.items():
            before = versions.setdefault((seen.applied_index, job_id), version)
            if before != version:
                what = f"job {job_id} has versions {before} and {version} at index {seen.applied_index}"
                yield Violation(guarantee="linearizable-reads", message=what)
        if operation.kind == "list" and seen.complete:
            for job_id in sorted(seen.jobs.keys() ^ listed.setdefault(seen.applied_index, set(seen.jobs))):
                what = f"job {job_id} is and is not there at index {seen.applied_index}"
                yield Violation(guarantee="linearizable-reads", message=what)


def run_reads_are_monotonic(history: History) -> Iterator[Violation]:
    """I10: a run that a client was told of is found by every later read until the history lets go of it (when that may
    be: check_retention.py), and never goes back: its token does not fall, and what is final stays as it is, unless it
    is dead: that may be redriven."""
    made_s = {
        operation.subject: operation.ended_s
        for operation in history.operations
        if operation.kind == "run_now" and operation.result == "ok"
    }
    forgotten_s = {entry.run_id: entry.at_s - SEEN_LATE_S for entry in history.truth if isinstance(entry, Pruned)}
    last: dict[str, tuple[float, str, int]] = {}
    for operation in sorted(history.operations, key=lambda one: one.ended_s):
        if operation.kind != "read_run" or operation.result != "ok" or operation.subject is None:
            continue
        seen, run_id = operation.observed, operation.subject
        if seen is None or operation.local:
            continue
        if seen.run is None:
            is_kept = operation.ended_s < forgotten_s.get(run_id, float("inf"))
            if is_kept and operation.invoked_s > made_s.get(run_id, float("inf")):
                yield Violation(
                    guarantee="linearizable-reads", message=f"run {run_id} was not found at {operation.ended_s:.3f}"
                )
            continue
        state, token = seen.run
        ended_s, state_before, token_before = last.get(run_id, (float("inf"), state, token))
        back = token < token_before or (state_before in OVER and state != state_before)
        if operation.invoked_s > ended_s and back:
            what = f"run {run_id} is {state}, token {token}, and was {state_before}, token {token_before}, before"
            yield Violation(guarantee="linearizable-reads", message=what)
        last[run_id] = (operation.ended_s, state, token)


REFUSED = range(400, 500)


def idempotency_keys_hold(history: History) -> Iterator[Violation]:
    """I5: an idempotency key that was acknowledged answers the same again, and nothing else is made under it."""
    for operation in history.operations:
        if operation.result != "ok":
            continue
        if operation.kind == "misuse":
            what = f"a key that made {operation.original_job_id} was reused for {operation.subject}"
            yield Violation(guarantee="durability", message=what)
        elif operation.kind == "repeat" and operation.subject != operation.original_job_id:
            what = f"the key of {operation.original_job_id} answered {operation.subject} when it was used again"
            yield Violation(guarantee="durability", message=what)


def repeats_are_accepted(history: History) -> Iterator[Violation]:
    """I5: nor is such a repeat refused, however late it comes and whatever became of the job. A node whose disk is full
    refuses every create, without a look at its key."""
    for operation in history.operations:
        if operation.kind == "repeat" and operation.error_status not in (None, HTTPStatus.INSUFFICIENT_STORAGE):
            what = f"repeat of {operation.original_job_id} was refused: {operation.error_status} {operation.detail}"
            yield Violation(guarantee="durability", message=what)


def invalid_requests_are_rejected(history: History) -> Iterator[Violation]:
    """What is beyond a limit is refused, by a status that says that it is the client's fault, and makes nothing."""
    for operation in history.operations:
        if operation.kind != "excess":
            continue
        refused = operation.error_status is not None and operation.error_status in REFUSED
        if operation.result == "ok" or (operation.error_status is not None and not refused):
            what = (
                f"what is beyond a limit was answered {operation.result}, {operation.error_status} {operation.detail}"
            )
            yield Violation(guarantee="no-errors", message=what)
