"""The API requests that apply manifests and prune jobs."""

from __future__ import annotations

import datetime
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal

from horae.cli.apply.diff import Change, DesiredJob, build_patch, diff_job, job_key, read_desired
from horae.cli.support.api import for_each
from horae.cli.support.manifests import Document
from httpapi.client.client import Client, NoQuorum, Refused
from node.interface.errors import FieldError, Invalid

Result = Literal["created", "updated", "unchanged", "pruned", "refused"]

CONCURRENT_REQUESTS = 8
"""Enough concurrent requests to share Raft commits without overloading a node."""
TRIES_MAX = 5
"""Maximum tries per job when it is modified concurrently."""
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


@dataclass(kw_only=True)
class Applier:
    """A runner that creates or updates the jobs of many manifest documents concurrently.

    `outcomes` collects results by document index.
    """

    client: Client
    documents: Sequence[Document]
    team: str | None
    now_ms: int
    is_dry_run: bool
    on_progress: Callable[[], None] = lambda: None
    """Called after each document."""
    outcomes: dict[int, ApplyResult] = field(default_factory=dict)

    async def run(self) -> None:
        """Apply all documents, continuing past rejected ones. Raises ClientError if the cluster is unavailable."""
        earlier = _find_duplicates(self.documents, self.team)

        async def apply(number: int) -> None:
            document = self.documents[number]
            try:
                if number in earlier:
                    message = f"duplicate job, already defined in {earlier[number].at('')}"
                    raise Invalid(errors=[FieldError(path="name", message=message)])
                self.outcomes[number] = await self._apply(document)
            except Invalid as rejected:
                self.outcomes[number] = _rejected(document, self.team, rejected.errors)
            except NoQuorum:
                raise
            except Refused as rejected:
                self.outcomes[number] = _rejected(document, self.team, errors_of(rejected))
            self.on_progress()

        await for_each(range(len(self.documents)), apply, at_once=CONCURRENT_REQUESTS)

    async def _apply(self, document: Document) -> ApplyResult:
        read_desired(document.body, team=self.team, now_ms=0)
        for _ in range(TRIES_MAX):
            current = await self._current(document)
            # An existing job may have times in the past; a new one must not.
            now_ms = self.now_ms if current is None else 0
            desired = read_desired(document.body, team=self.team, now_ms=now_ms)
            _check_source(desired, current)
            changes = diff_job(desired, current)
            if self.is_dry_run:
                return _planned(document, desired, current, changes)
            try:
                if current is None:
                    return await self._create(document, desired, changes)
                return await self._update(document, desired, current, changes)
            except Refused as rejected:
                if not _is_conflict(rejected, is_new=current is None):
                    raise
        raise Invalid(errors=[FieldError(path="", message="the job keeps being modified concurrently; try again")])

    async def _current(self, document: Document) -> Mapping[str, Any] | None:
        key = job_key(document.body, self.team)
        assert key is not None, "a validated document has a name"
        team, name = key
        async for job in self.client.all_jobs(team=team, name=name):
            if (job["team"], job["name"]) == key:
                return job
        return None

    async def _create(self, document: Document, desired: DesiredJob, changes: Sequence[Change]) -> ApplyResult:
        if desired.keeps_secret:
            message = "is a masked placeholder, but a new job has no stored secret to keep; provide the actual secret"
            raise Invalid(
                errors=[FieldError(path=f"{part}.signing_secret", message=message) for part in desired.masked]
            )
        created = await create_job(self.client, desired)
        return _applied(document, desired, "created", created, changes)

    async def _update(
        self, document: Document, desired: DesiredJob, current: Mapping[str, Any], changes: Sequence[Change]
    ) -> ApplyResult:
        after = await update_job(self.client, desired, current)
        result: Result = "unchanged" if after["version"] == current["version"] else "updated"
        return _applied(document, desired, result, after, changes)


async def update_job(client: Client, desired: DesiredJob, current: Mapping[str, Any]) -> Mapping[str, Any]:
    """Change the job `current` to `desired` and return it. Raises Invalid, or Refused (412 if the job has changed)."""
    job_id, after = current["job_id"], current
    paths = {change.path for change in diff_job(desired, current)}
    if "state" in paths and desired.state == "paused":
        after = await client.pause_job(job_id, reason=desired.pause_reason, version=after["version"])
    if desired.keeps_secret:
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
    return rejected.status in (404, 412)


def _find_duplicates(documents: Sequence[Document], team: str | None) -> dict[int, Document]:
    """Map the index of each duplicate document to the first document for the same job."""
    first: dict[tuple[str, str], Document] = {}
    earlier: dict[int, Document] = {}
    for number, document in enumerate(documents):
        key = job_key(document.body, team)
        if key is None:
            continue
        if key in first:
            earlier[number] = first[key]
        first.setdefault(key, document)
    return earlier


def _without_key(request: Mapping[str, Any]) -> dict[str, Any]:
    """Remove the idempotency key, which only applies to creation."""
    return {name: value for name, value in request.items() if name != "idempotency_key"}


def _planned(
    document: Document, desired: DesiredJob, current: Mapping[str, Any] | None, changes: Sequence[Change]
) -> ApplyResult:
    if current is None:
        return _applied(document, desired, "created", {}, changes)
    return _applied(document, desired, "updated" if changes else "unchanged", current, changes)


def _applied(
    document: Document, desired: DesiredJob, result: Result, after: Mapping[str, Any], changes: Sequence[Change]
) -> ApplyResult:
    team, name = desired.key
    return ApplyResult(
        document=document,
        team=team,
        name=name,
        result=result,
        job_id=after.get("job_id"),
        version=after.get("version"),
        changes=changes,
        effective=after.get("effective", True),
    )


def _rejected(document: Document, team: str | None, errors: Sequence[FieldError]) -> ApplyResult:
    owner, name = job_key(document.body, team) or (None, None)
    return ApplyResult(document=document, team=owner, name=name, result="refused", errors=errors)


def errors_of(rejected: Refused) -> list[FieldError]:
    found = [FieldError(path=str(item.get("path")), message=str(item.get("message"))) for item in rejected.errors]
    return found or [FieldError(path="", message=str(rejected))]
