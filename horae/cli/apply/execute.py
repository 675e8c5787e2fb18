"""The API requests that apply manifests and prune jobs."""

from __future__ import annotations

import datetime
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Literal

from horae.cli.apply.diff import Change, DesiredJob, build_patch, diff_job, job_key, read_desired
from horae.cli.support.api import for_each
from horae.cli.support.manifests import Document
from horae.cli.support.output import PROGRESS_MIN_ITEMS, progress
from httpapi.client.client import Client, NoQuorum, Refused
from node.base.clock import SystemClock
from node.interface.errors import FieldError, Invalid

Result = Literal["created", "updated", "unchanged", "pruned", "refused"]

CONCURRENT_REQUESTS = 8
"""Enough concurrent requests to share Raft commits without overloading a node."""
TRIES_MAX = 5
"""Maximum tries per job when it is modified concurrently."""
VERSION_CONFLICT = 412
FAR_FUTURE = datetime.datetime(2999, 1, 1, tzinfo=datetime.UTC).isoformat()
"""Temporary start time that keeps a new job from firing before it is paused."""


@dataclass(frozen=True, kw_only=True)
class ApplyResult:
    """The result of applying a document, or of pruning a job (`document` is None).

    If `effective` is False, a run of the previous definition may still start in the next few seconds.
    """

    document: Document | None
    team: str | None
    name: str | None
    result: Result
    job_id: str | None = None
    version: int | None = None
    changes: Sequence[Change] = ()
    errors: Sequence[FieldError] = ()
    effective: bool = True


async def apply_documents(
    client: Client, documents: Sequence[Document], results: dict[int, ApplyResult], *, team: str | None, dry_run: bool
) -> None:
    """Create or update the documents' jobs concurrently, and record each result under its document's index.

    A rejected document does not affect the others. Raises ClientError if the cluster is unavailable.
    """
    now_ms = SystemClock().wall_ms()
    keys = [job_key(document.body, team) for document in documents]
    first = dict(zip(reversed(keys), reversed(documents), strict=True))

    async def apply(number: int) -> None:
        document, key = documents[number], keys[number]
        try:
            if key is not None and first[key] is not document:
                message = f"duplicate job, already defined in {first[key].at('')}"
                raise Invalid(errors=[FieldError(path="name", message=message)])
            results[number] = await _apply(client, document, team=team, now_ms=now_ms, dry_run=dry_run)
        except NoQuorum:
            raise
        except (Invalid, Refused) as rejected:
            owner, name = key or (None, None)
            errors = errors_of(rejected)
            results[number] = ApplyResult(document=document, team=owner, name=name, result="refused", errors=errors)
        advance()

    with progress("applying", len(documents), min_total=PROGRESS_MIN_ITEMS) as advance:
        await for_each(range(len(documents)), apply, at_once=CONCURRENT_REQUESTS)


async def _apply(client: Client, document: Document, *, team: str | None, now_ms: int, dry_run: bool) -> ApplyResult:
    owner, name = read_desired(document.body, team=team, now_ms=0).key
    for _ in range(TRIES_MAX):
        current = await _find_by_name(client, owner, name)
        # An existing job may have times in the past; a new one must not.
        desired = read_desired(document.body, team=team, now_ms=now_ms if current is None else 0)
        _check_source(desired, current)
        changes = diff_job(desired, current)
        result: Result
        try:
            if current is None:
                after, result = {} if dry_run else await _create(client, desired), "created"
            elif dry_run:
                after, result = current, "updated" if changes else "unchanged"
            else:
                after = await update_job(client, desired, current)
                result = "unchanged" if after["version"] == current["version"] else "updated"
        except Refused as rejected:
            if _is_conflict(rejected, is_new=current is None):
                continue
            raise
        return ApplyResult(
            document=document,
            team=owner,
            name=name,
            result=result,
            job_id=after.get("job_id"),
            version=after.get("version"),
            changes=changes,
            effective=after.get("effective", True),
        )
    raise Invalid(errors=[FieldError(path="", message="the job keeps being modified concurrently; try again")])


async def _find_by_name(client: Client, team: str, name: str) -> Mapping[str, Any] | None:
    async for job in client.all_jobs(team=team, name=name):
        if (job["team"], job["name"]) == (team, name):
            return job
    return None


async def _create(client: Client, desired: DesiredJob) -> Mapping[str, Any]:
    if desired.masked:
        message = "is a masked placeholder, but a new job has no stored secret to keep; provide the actual secret"
        raise Invalid(errors=[FieldError(path=f"{part}.signing_secret", message=message) for part in desired.masked])
    return await create_job(client, desired)


async def update_job(client: Client, desired: DesiredJob, current: Mapping[str, Any]) -> Mapping[str, Any]:
    """Change the job `current` to `desired` and return it. Raises Invalid, or Refused (412 if the job has changed)."""
    job_id, after = current["job_id"], current
    paths = {change.path for change in diff_job(desired, current)}
    if "state" in paths and desired.state == "paused":
        after = await client.pause_job(job_id, reason=desired.pause_reason, version=after["version"])
    if desired.masked:
        after = await client.patch_job(job_id, build_patch(desired, current), version=after["version"])
    elif desired.has_secret or paths - {"state"}:
        after = await client.update_job(job_id, _without_key(desired.request), version=after["version"])
    if "state" in paths and desired.state == "active":
        after = await client.resume_job(job_id, version=after["version"])
    return after


async def create_job(client: Client, desired: DesiredJob) -> Mapping[str, Any]:
    """Create a job. If it must be paused, a temporary far-future start time keeps it from firing until it is."""
    if desired.state != "paused":
        return await client.create_job(desired.request)
    is_one_off = "run_at" in desired.request
    created = await client.create_job(
        desired.request | ({} if is_one_off else {"starts_at": FAR_FUTURE, "ends_at": None})
    )
    paused = await client.pause_job(created["job_id"], reason=desired.pause_reason)
    if is_one_off:
        return paused
    return await client.update_job(created["job_id"], _without_key(desired.request), version=paused["version"])


def _check_source(desired: DesiredJob, current: Mapping[str, Any] | None) -> None:
    """Raise Invalid if a manifest that an import wrote would replace an unrelated job."""
    source = desired.definition["source"]
    if source and current and source["name"] != (current.get("source") or {}).get("name"):
        message = f"is taken by a job that does not come from {source['name']}; change the name, or remove `source`"
        raise Invalid(errors=[FieldError(path="name", message=message)])


async def jobs_to_prune(
    client: Client, documents: Sequence[Document], *, team: str | None, labels: Sequence[str]
) -> list[Mapping[str, Any]]:
    """Return the jobs of `team` (None for all teams) that have all `labels` and appear in no document."""
    kept = {job_key(document.body, team) for document in documents}
    return [job async for job in client.all_jobs(team=team, label=labels) if (job["team"], job["name"]) not in kept]


async def prune(client: Client, jobs: Sequence[Mapping[str, Any]]) -> list[ApplyResult]:
    """Delete the jobs unless they changed since being listed. Raises NoQuorum or a connection error."""
    done = []
    for job in jobs:
        errors: Sequence[FieldError] = ()
        effective = True
        try:
            effective = (await client.delete_job(job["job_id"], version=job["version"]))["effective"]
        except NoQuorum:
            raise
        except Refused as rejected:
            errors = () if rejected.status == 404 else errors_of(rejected)
        done.append(pruned(job, errors=errors, effective=effective))
    return done


def pruned(job: Mapping[str, Any], *, errors: Sequence[FieldError] = (), effective: bool = True) -> ApplyResult:
    return ApplyResult(
        document=None,
        team=job["team"],
        name=job["name"],
        result="refused" if errors else "pruned",
        job_id=job["job_id"],
        errors=errors,
        effective=effective,
    )


def _is_conflict(rejected: Refused, *, is_new: bool) -> bool:
    """Return True if another client created, changed or deleted the job since it was read."""
    if is_new:
        return rejected.status == 409 and [error.get("path") for error in rejected.errors] == ["name"]
    return rejected.status in (404, VERSION_CONFLICT)


def _without_key(request: Mapping[str, Any]) -> dict[str, Any]:
    """Remove the idempotency key, which only applies to creation."""
    return {name: value for name, value in request.items() if name != "idempotency_key"}


def errors_of(rejected: Invalid | Refused) -> Sequence[FieldError]:
    """Return the errors that the client or the server found in a job."""
    if isinstance(rejected, Invalid):
        return rejected.errors
    found = [FieldError(path=str(item.get("path")), message=str(item.get("message"))) for item in rejected.errors]
    return found or [FieldError(path="", message=str(rejected))]


def format_errors(rejected: Invalid | Refused) -> list[str]:
    """Return one message for each of `errors_of(rejected)`."""
    return [f"{error.path}: {error.message}" if error.path else error.message for error in errors_of(rejected)]
