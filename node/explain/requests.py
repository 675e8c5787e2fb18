"""Rebuild the request of an attempt from its run and the job version that it used. Requests are never stored."""

from typing import Annotated

import msgspec

from executor.base.interface import Assignment
from executor.base.run_values import RunValues
from executor.description import Description, describe
from node.base.clock import rfc3339
from node.interface.errors import NotFound
from statemachine.model.fields import doc
from statemachine.model.records import AttemptClaim, AttemptOutcome, Run, RunKind, RunState
from statemachine.queries.read_view import ReadView
from statemachine.store.keys import parse_run_id


class RunRequestResponse(Description, frozen=True, kw_only=True):
    """The request of an attempt, with secrets shown as `***`. Fields that do not apply are null or empty."""

    attempt: Annotated[int, doc("Attempt number.")]
    job_version: Annotated[int, doc("Version of the job that the attempt used.")]
    type: Annotated[str, doc("Target type.")]


def request_of(view: ReadView, run: Run, origin: Run | None, attempt: int | None) -> RunRequestResponse:
    """Return the request of an attempt, by default the latest. Raise NotFound with the reason if it is not known.

    `origin` is the parent of a node run, or None if that has expired. For any other run, it is the run itself.
    """
    claim = _claim_of(run, attempt)
    job = view.job_version(run.job_id, claim.job_version)
    if job is None:
        raise NotFound(f"The request is no longer known: version {claim.job_version} of the job is no longer kept.")
    due_at, previous_at = rfc3339(run.due_ms), rfc3339(run.previous_success_ms or 0)
    assignment = Assignment(
        run_id=run.run_id,
        job_id=run.job_id,
        attempt=claim.attempt,
        fence_token=claim.token,
        due_at=due_at,
        target=msgspec.to_builtins(job.target),
        args=_args_override(view, origin) or job.args,
        timeout_s=job.timeout_s,
        started_ms=0,
    )
    values = RunValues(run.run_id, str(claim.attempt), due_at, previous_at, str(claim.token))
    try:
        found = describe(assignment, values if job.has_run_values else None)
    except ValueError as error:
        raise NotFound(f"The attempt had no request, because its target is invalid: {error}.") from None
    notes = [*_delivery_notes(run, claim.attempt), *found.notes]
    return RunRequestResponse(
        attempt=claim.attempt,
        job_version=claim.job_version,
        type=job.target_type,
        **msgspec.structs.asdict(msgspec.structs.replace(found, notes=notes)),
    )


def _claim_of(run: Run, attempt: int | None) -> AttemptClaim:
    if run.fan_out is not None:
        raise NotFound("A run on all nodes has no request of its own; choose one of its node runs.")
    numbers = [each.attempt for each in run.attempts] + [run.attempt] * (run.state is RunState.RUNNING)
    if not numbers:
        raise NotFound(f"The run has no request, because it has no attempt: it is {run.state}.")
    attempt = attempt or numbers[-1]
    if attempt not in numbers:
        raise NotFound(f"The run has no record of attempt {attempt}; choose one from {numbers[0]} to {numbers[-1]}.")
    for claim in (*(run.earlier_claims or ()), AttemptClaim(run.attempt, run.job_version, run.token)):
        if claim.attempt == attempt:
            return claim
    raise NotFound(f"The request of attempt {attempt} was not recorded; choose the last attempt.")


def _args_override(view: ReadView, origin: Run | None) -> bytes | None:
    key = None if origin is None else parse_run_id(origin.run_id)
    owner = view.backfill(key.nonce) if key is not None and key.kind is RunKind.BACKFILL else origin
    if owner is None:
        raise NotFound("The request is no longer known: the backfill or the parent run that had its args has expired.")
    return owner.args


def _delivery_notes(run: Run, number: int) -> list[str]:
    attempt = next((each for each in run.attempts if each.attempt == number), None)
    if attempt is None or attempt.status is not None or attempt.token or attempt.outcome is AttemptOutcome.SUCCEEDED:
        return []
    if attempt.outcome is AttemptOutcome.UNREACHABLE:
        return ["The node could not reach the target, so this request was not sent."]
    return ["The attempt got no result from the target, which may not have received this request."]
