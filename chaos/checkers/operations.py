"""Checkers for the effects of client operations: cancel, pause, resume, update, delete, redrive and dismiss."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping

from chaos.history.allowances import MAINTENANCE_S, OBSERVATION_LAG_S
from chaos.history.events import (
    Archived,
    Claimed,
    Completed,
    FinalState,
    Finished,
    History,
    Operation,
    Redriven,
    RunChanged,
    TargetCall,
    Violation,
)
from chaos.history.queries import (
    accepted_claims,
    acknowledged,
    claims_of,
    first_deliveries,
    latest_state,
    leased_claims,
    pulled_claims,
    with_pulls_as_calls,
)
from chaos.history.windows import is_preempted_start, outlasts
from chaos.model.retention import Retention
from statemachine.model.records import Run, RunState

CHANGES = ("pause", "resume", "update")


def cancels_are_durable(history: History) -> Iterator[Violation]:
    """Check that a run whose cancellation was acknowledged ends cancelled on every node, whatever its result."""
    for cancel in acknowledged(history, "cancel"):
        for state in history.states:
            run = state.runs.get(cancel.subject or "")
            if run is None or (run.state is not RunState.CANCELLED and not _awaits_lease(history, run)):
                found = "unknown" if run is None else run.state.value
                message = f"{state.node}: run {cancel.subject} is {found}, but was cancelled at {cancel.ended_s:.3f}"
                yield Violation("effective-changes", message)


def _awaits_lease(history: History, run: Run) -> bool:
    """Return whether a cancelled run still had to keep its lock when the test ended."""
    if run.lease is None or run.ending is None or not (run.stop or "").startswith("cancelled"):
        return False
    return history.healthy_s_since(run.lease.until_ms) <= MAINTENANCE_S


def cancelled_runs_stop(history: History) -> Iterator[Violation]:
    """Check that once a cancellation is acknowledged as effective, no attempt of the run starts or is still running.

    A suspended node may kill its attempt when it resumes. Requests that a killed node had already sent are exempt, and
    so is a completed attempt whose 202 response is still in flight. A task without a lock stops at its next heartbeat.
    """
    stoppable = leased_claims(history) & {(call.run_id, call.token) for call in history.calls}
    exempt = accepted_claims(history, Completed) | (pulled_claims(history).keys() - stoppable)
    history = with_pulls_as_calls(history)
    effects: defaultdict[str, list[TargetCall]] = defaultdict(list)
    for call in history.calls:
        effects[call.run_id].append(call)
    ends = {(end.run_id, end.token, end.node): end.at_s for end in history.call_ends}
    for cancel in acknowledged(history, "cancel"):
        if not cancel.effective:
            continue
        for call in effects[cancel.subject or ""]:
            ended_s = ends.get((call.run_id, call.token, call.node), history.end_s)
            if call.at_s > cancel.ended_s:
                message = f"run {call.run_id} started at {call.at_s:.3f}, after its cancel at {cancel.ended_s:.3f}"
                yield Violation("effective-changes", message)
            elif (call.run_id, call.token) in exempt:
                continue
            elif outlasts(history, call, ended_s, cancel.ended_s):
                message = f"{call.node} ran {call.run_id} until {ended_s:.3f}, after its cancel at {cancel.ended_s:.3f}"
                yield Violation("effective-changes", message)


def old_definitions_start_nothing(history: History) -> Iterator[Violation]:
    """Check that after a pause, resume or update is effective, no attempt starts under an earlier definition.

    The version comes from the claim, because a run that is redelivered ends with a newer one. The run's final version
    applies if the node was suspended between its lease check and its call.
    """
    runs = latest_state(history).runs
    claims = claims_of(history)
    for change, call in _calls_after_changes(history, with_pulls_as_calls(history).calls):
        claim = claims.get((call.run_id, call.token))
        use_run = claim is None or is_preempted_start(history, call, claim.release_ms)
        started = runs.get(call.run_id) if use_run else claim
        if started is not None and change.version is not None and started.job_version < change.version:
            message = (
                f"run {call.run_id} of version {started.job_version} started at {call.at_s:.3f}; the {change.kind} to "
                f"version {change.version} was effective at {change.ended_s:.3f}"
            )
            yield Violation("effective-changes", message)


def paused_cluster_starts_nothing(history: History) -> Iterator[Violation]:
    """Check that no attempt starts between an effective pause of the cluster and the next request to resume it."""
    resumes_s = [op.invoked_s for op in history.operations if op.kind == "resume_cluster"]
    pulled = pulled_claims(history)
    for pause in acknowledged(history, "pause_cluster"):
        until_s = min((at_s for at_s in resumes_s if at_s > pause.invoked_s), default=history.end_s)
        for call in with_pulls_as_calls(history).calls:
            latest_s = pulled.get((call.run_id, call.token), call).at_s
            if pause.ended_s + OBSERVATION_LAG_S < call.at_s and latest_s < until_s:
                message = f"run {call.run_id} started at {call.at_s:.3f}, after the pause at {pause.ended_s:.3f}"
                yield Violation("effective-changes", message)


def deleted_jobs_start_nothing(history: History) -> Iterator[Violation]:
    """Check that no run of a job has its first delivery after the job's deletion is acknowledged."""
    deleted = {op.subject: op.ended_s for op in acknowledged(history, "delete") if op.effective is not False}
    for call in first_deliveries(with_pulls_as_calls(history)):
        deleted_s = deleted.get(call.job_id)
        if deleted_s is not None and call.at_s > deleted_s:
            message = f"run {call.run_id} started at {call.at_s:.3f}, after its job was deleted at {deleted_s:.3f}"
            yield Violation("effective-changes", message)


def _calls_after_changes(history: History, calls: Iterable[TargetCall]) -> Iterator[tuple[Operation, TargetCall]]:
    """Yield (change, call) for each of the calls that reached its target after a change to its job was effective."""
    effects: defaultdict[str, list[TargetCall]] = defaultdict(list)
    for call in calls:
        effects[call.job_id].append(call)
    for change in history.operations:
        if change.kind in CHANGES and change.result == "ok" and change.effective and change.subject is not None:
            for call in effects[change.subject]:
                if call.at_s > change.ended_s:
                    yield change, call


def redriven_runs_are_dispatched(history: History) -> Iterator[Violation]:
    """Check that a redriven run is dispatched again with a higher attempt number and fencing token.

    A run that is skipped, cancelled or still waiting is exempt. So is one that gives up on its destination, for which
    causes.py requires an outage. The number of an attempt that was claimed but never ran may be reused.
    """
    runs = latest_state(history).runs
    executed = {(call.run_id, call.token) for call in history.calls}
    # The simulator injects fenced reports, also for claims that never started.
    executed |= {(one.run_id, one.token) for one in history.truth if isinstance(one, Finished) and one.code != "fenced"}
    last_executed: dict[str, int] = {}
    last: dict[str, tuple[int, int]] = {}
    pending: dict[str, Redriven] = {}
    for entry in history.truth:
        if isinstance(entry, Redriven):
            yield from _never_claimed(pending.get(entry.run_id))
            pending[entry.run_id] = entry
        elif isinstance(entry, RunChanged) and entry.state is RunState.DEAD and _gave_up(entry):
            pending.pop(entry.run_id, None)
        elif isinstance(entry, Claimed):
            token, attempt = last.get(entry.run_id, (0, 0))
            attempt_min = max(attempt, last_executed.get(entry.run_id, 0) + 1)
            if pending.pop(entry.run_id, None) is not None and (entry.token <= token or entry.attempt < attempt_min):
                message = (
                    f"run {entry.run_id} was redriven as attempt {entry.attempt} with token {entry.token}, after "
                    f"attempt {attempt} with token {token}"
                )
                yield Violation("at-least-once", message)
            last[entry.run_id] = (entry.token, entry.attempt)
            if (entry.run_id, entry.token) in executed:
                last_executed[entry.run_id] = entry.attempt
    for run_id, entry in pending.items():
        run = runs.get(run_id)
        if run is None or run.state in (RunState.DEAD, RunState.SUCCEEDED):
            yield from _never_claimed(entry)


def _gave_up(death: RunChanged) -> bool:
    return (death.reason or "").partition(":")[0] == "unavailable"


def _never_claimed(redriven: Redriven | None) -> Iterator[Violation]:
    if redriven is not None:
        message = f"run {redriven.run_id} was redriven at index {redriven.index} but finished without an attempt"
        yield Violation("at-least-once", message)


def redrives_are_durable(history: History) -> Iterator[Violation]:
    """Check that every acknowledged redrive was applied, to at least as many runs as its response reported."""
    runs = latest_state(history).runs
    for operation in history.operations:
        if operation.result != "ok" or operation.kind not in ("redrive", "redrive_dead"):
            continue
        applied = sum(_is_about(entry, operation, runs) for entry in _redriven(history, operation))
        reported = 1 if operation.kind == "redrive" else operation.redriven or 0
        if applied < reported:
            message = (
                f"redrive of {operation.subject} at {operation.ended_s:.3f} reported {reported} runs, but had {applied}"
            )
            yield Violation("durability", message)


def no_unrequested_redrives(history: History) -> Iterator[Violation]:
    """Check that no run is redriven more often than requested, counting each try of a request."""
    runs = latest_state(history).runs
    requested: Counter[str] = Counter()
    for operation in history.operations:
        if operation.kind in ("redrive", "redrive_dead"):
            requested[operation.subject or ""] += operation.tries
    for run_id, count in Counter(entry.run_id for entry in history.truth if isinstance(entry, Redriven)).items():
        job_id = runs[run_id].job_id if run_id in runs else ""
        if count > requested[run_id] + requested[job_id]:
            message = (
                f"run {run_id} was redriven {count} times, but requested {requested[run_id] + requested[job_id]} times"
            )
            yield Violation("at-least-once", message)


def _redriven(history: History, operation: Operation) -> Iterator[Redriven]:
    return (
        entry
        for entry in history.truth
        if isinstance(entry, Redriven)
        and operation.invoked_s <= entry.at_s <= operation.ended_s + history.observation_lag_s
    )


def _is_about(entry: Redriven, operation: Operation, runs: Mapping[str, Run]) -> bool:
    if operation.kind == "redrive":
        return entry.run_id == operation.subject
    return entry.run_id in runs and runs[entry.run_id].job_id == operation.subject


def dismissals_are_durable(history: History) -> Iterator[Violation]:
    """Check that a run whose dismissal was acknowledged is not in the dead list, unless it has been redriven since."""
    redriven_s = {entry.run_id: entry.at_s for entry in history.truth if isinstance(entry, Redriven)}
    # A bulk dismissal keeps an archived run that shares a slice with a later one.
    archived_s = {entry.run.run_id: entry.at_s for entry in reversed(history.truth) if isinstance(entry, Archived)}
    for operation in _dismissals(history, "ok"):
        for state in history.states:
            for run in _dead_runs(state, is_listed=True):
                if operation.kind == "dismiss":
                    is_exempt = redriven_s.get(run.run_id, 0.0) >= operation.invoked_s
                else:
                    is_exempt = (
                        archived_s.get(run.run_id, float("inf")) <= operation.ended_s + history.observation_lag_s
                    )
                if _selects(operation, run) and not is_exempt:
                    message = f"{state.node}: run {run.run_id} is listed, but was dismissed at {operation.ended_s:.3f}"
                    yield Violation("durability", message)


def no_unrequested_dismissals(history: History) -> Iterator[Violation]:
    """Check that a dead run is in the dead list, unless a request may have dismissed it or it may have expired."""
    requests = _dismissals(history, "ok", "info")
    for state in history.states:
        retention = Retention(history, state)
        for run in _dead_runs(state, is_listed=False):
            if not any(_selects(one, run) for one in requests) and not retention.may_have_expired(run.run_id):
                yield Violation("indexes", f"{state.node}: dead run {run.run_id} is not listed, but was not dismissed")


def _dead_runs(state: FinalState, *, is_listed: bool) -> list[Run]:
    return [run for run in state.runs.values() if state.dead_list.get(run.run_id) is is_listed]


def _dismissals(history: History, *results: str) -> list[Operation]:
    return [one for one in history.operations if one.kind in ("dismiss", "dismiss_dead") and one.result in results]


def _selects(operation: Operation, run: Run) -> bool:
    if operation.as_of is None:
        return operation.subject == run.run_id
    return operation.subject == run.job_id and (run.death is None or run.death.stamp <= operation.as_of)
