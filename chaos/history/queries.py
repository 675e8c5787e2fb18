"""History queries that several checkers share."""

from collections.abc import Iterator
from dataclasses import replace

from chaos.history.events import (
    Claimed,
    Completed,
    Detached,
    FinalState,
    Finished,
    History,
    Operation,
    Redriven,
    Released,
    Started,
    TargetCall,
    Withdrawn,
)
from statemachine.model.job_spec import JobRequest
from statemachine.model.records import Job, Run

_EMPTY = FinalState(node="", applied_index=0, digest="", jobs={}, next_ms={}, runs={})


def latest_state(history: History) -> FinalState:
    """Return the final state of the most advanced replica, or an empty state if there is none."""
    return max(history.states, key=lambda state: state.applied_index, default=_EMPTY)


class Redrives:
    """The records that redrives replaced. With them, a checker can judge each life of a run by its own record."""

    def __init__(self, history: History) -> None:
        self._deaths: dict[str, list[Run]] = {}
        for entry in history.truth:
            if isinstance(entry, Redriven) and entry.dead is not None:
                self._deaths.setdefault(entry.run_id, []).append(entry.dead)

    def deaths(self, run: Run) -> list[Run]:
        """Return the run's record before each of its redrives, oldest first."""
        return self._deaths.get(run.run_id, [])

    def original(self, run: Run) -> Run:
        """Return the record before the first redrive, or `run` if there was none."""
        return self.of_claim(run, 0)

    def of_claim(self, run: Run, token: int) -> Run:
        """Return the last record of the life in which the run was claimed with `token`."""
        return next((dead for dead in self.deaths(run) if token <= dead.token), run)


def claims_of(history: History) -> dict[tuple[str, int], Claimed]:
    """Map (run ID, token) to the claim."""
    return {(entry.run_id, entry.token): entry for entry in history.truth if isinstance(entry, Claimed)}


def pulled_claims(history: History) -> dict[tuple[str, int], Claimed]:
    """Map (run ID, token) to each claim that a task worker took."""
    return {key: claim for key, claim in claims_of(history).items() if claim.is_pulled}


def with_pulls_as_calls(history: History) -> History:
    """Return the history in which a task starts when its poll commits, because no change can recall the response.

    A live test observes the commit late, so each such call has its earliest possible time. The claim has the latest.
    """
    pulled = pulled_claims(history)
    lag_s = history.observation_lag_s
    pulls = (
        TargetCall(
            at_s=one.at_s - lag_s, node=one.node, run_id=run_id, job_id=one.job_id, attempt=one.attempt, token=token
        )
        for (run_id, token), one in pulled.items()
    )
    return replace(
        history, calls=[*(call for call in history.calls if (call.run_id, call.token) not in pulled), *pulls]
    )


def accepted_claims(history: History, kind: type[Finished | Completed | Withdrawn | Detached]) -> set[tuple[str, int]]:
    """Return (run ID, token) of the reports of this kind that the state machine accepted."""
    return {(entry.run_id, entry.token) for entry in history.truth if isinstance(entry, kind) and entry.code == "ok"}


def acknowledged(history: History, kind: str) -> Iterator[Operation]:
    """Yield the operations of this kind that succeeded."""
    return (op for op in history.operations if op.kind == kind and op.result == "ok")


def leased_claims(history: History) -> set[tuple[str, int]]:
    """Return (run ID, token) of the claims that got an attempt lease."""
    return {(entry.run_id, entry.token) for entry in history.truth if isinstance(entry, Started) and entry.leased}


def runs_of(state: FinalState, job_id: str) -> list[Run]:
    """Return the job's runs of every kind."""
    return [run for run in state.runs.values() if run.job_id == job_id]


def requested_definitions(history: History, *, current: bool = False) -> dict[str, list[JobRequest]]:
    """Map each job ID to the requested definitions that took effect or may have, oldest first.

    If `current` is true, omit definitions that an acknowledged update replaced. A job whose create got no response is
    absent.
    """
    sent = [op for op in history.operations if op.definition is not None and op.result != "fail"]
    sent.sort(key=lambda item: item.invoked_s)
    last = {op.subject: op for op in sent if op.result == "ok"}
    definitions: dict[str, list[JobRequest]] = {}
    for op in sent:
        # An earlier try of a retried request may still take effect late.
        is_replaced = op.result == "ok" and op.tries == 1 and last[op.subject] is not op
        if op.subject and op.definition is not None and not (current and is_replaced):
            definitions.setdefault(op.subject, []).append(op.definition)
    return definitions


def requested_retries(definition: JobRequest | Job) -> int:
    """Return `max_retries`, or its documented default."""
    if definition.max_retries is not None:
        return definition.max_retries
    return 0 if definition.delivery == "at_most_once" else 3


def requested_outage_retries(definition: JobRequest | Job) -> int:
    """Return `outage_retries`, or its documented default."""
    if definition.outage_retries is not None:
        return definition.outage_retries
    return 0 if definition.delivery == "at_most_once" or requested_retries(definition) == 0 else 7


def jobs_with_constant(history: History, *fields: str) -> list[Job]:
    """Return the jobs in which no client changed any of `fields`. Pausing and resuming change none."""
    changed = {
        job_id
        for job_id, definitions in requested_definitions(history).items()
        if any(
            getattr(definition, name) != getattr(definitions[0], name) for definition in definitions for name in fields
        )
    }
    return [job for job in latest_state(history).jobs.values() if job.job_id not in changed]


def first_deliveries(history: History) -> list[TargetCall]:
    """Return the first call that a target received for each run, whatever its attempt number or token.

    Calls after a redrive are excluded, because a client requested them.
    """
    redriven: set[str] = set()
    after_redrive: set[tuple[str, int]] = set()
    for entry in history.truth:
        if isinstance(entry, Redriven):
            redriven.add(entry.run_id)
        elif isinstance(entry, Claimed) and entry.run_id in redriven:
            after_redrive.add((entry.run_id, entry.token))
    first: dict[str, TargetCall] = {}
    for call in sorted(history.calls, key=lambda call: call.at_s):
        first.setdefault(call.run_id, call)
    return [call for call in first.values() if (call.run_id, call.token) not in after_redrive]


def first_tries(history: History) -> list[TargetCall]:
    """Return the first deliveries that are not retries. A target sees no call of an attempt that failed to connect."""
    failed: set[str] = set()
    retried: set[str] = set()
    retries: set[tuple[str, int]] = set()
    for entry in history.truth:
        if isinstance(entry, Finished) and entry.code == "ok" and entry.is_unsent:
            failed.add(entry.run_id)
        elif isinstance(entry, Released) and entry.run_id in failed:  # A move to another node has no release.
            retried.add(entry.run_id)
        elif isinstance(entry, Claimed):
            failed.discard(entry.run_id)
            if entry.run_id in retried:
                retries.add((entry.run_id, entry.token))
    return [call for call in first_deliveries(history) if (call.run_id, call.token) not in retries]


def is_recorded(history: History, job: Job | JobRequest | None) -> bool:
    """Return whether calls of the job's target are recorded in `history.calls`."""
    return job is not None and type(job.target).__struct_config__.tag in history.recorded_targets


def parent_id_of(run_id: str) -> str:
    """Return the ID of a node run's parent. The third part of its own ID is "n", that of the parent's, "_" and more."""
    due, job_id, suffix = run_id.split("-", 2)
    parent_suffix = suffix[1:].rpartition("_")[0]
    return "-".join(filter(None, (due, job_id, parent_suffix)))


def backfill_id_of(run_id: str) -> str | None:
    """Return the ID of the run's backfill, or None. It is the third part of the run ID, after a "b"."""
    parts = run_id.split("-", 2)
    return parts[2][1:] if len(parts) == 3 and parts[2].startswith("b") else None
