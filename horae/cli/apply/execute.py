"""The API requests that apply manifests and prune jobs."""

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from typing import Any, Literal

from horae.cli.apply.diff import (
    DesiredJob,
    diff_job,
    read_desired,
)
from horae.cli.apply.documents import JOB, TEAM, declared, duplicates, key_of, kind_of, misspellings, used_teams
from horae.cli.apply.file_set import ANONYMOUS, FileSet, is_from_files
from horae.cli.apply.resources import Resource, read_resource
from horae.cli.apply.writes import (
    DryRun,
    create_job,
    errors_of,
    raise_problem,
    step,
    try_steps,
    update_job,
    validate_job,
    validate_new_job,
)
from horae.cli.support.api import FORBIDDEN, for_each, if_found
from horae.cli.support.effects import effects_of
from horae.cli.support.manifests import STANDARD_INPUT, Document
from horae.cli.support.output import PROGRESS_MIN_ITEMS, Json, progress
from horae_sdk import AsyncClient, NoQuorum, Refused
from httpapi.formats.job_definition import Change
from node.base.names import identifier_error
from node.interface.errors import FieldError, Invalid
from statemachine.model.job_spec import DEFAULT_TEAM
from statemachine.model.limits import TEAM_LENGTH_MAX

Result = Literal["created", "updated", "unchanged", "completed", "skipped", "pruned", "refused"]

CONCURRENT_REQUESTS = 8
"""Enough concurrent requests to share Raft commits without overloading a node."""
TRIES_MAX = 5
"""Maximum tries per job when it is modified concurrently."""
VERSION_CONFLICT = 412


@dataclass(frozen=True, kw_only=True)
class ApplyResult:
    """The result of applying a document, or of pruning a job (`document` is None).

    If `effective` is False, a run of the previous definition may still start in the next few seconds.
    """

    document: Document | None
    team: str | None
    name: str | None
    result: Result
    kind: str = JOB
    job_id: str | None = None
    version: int | None = None
    changes: Sequence[Change] = ()
    errors: Sequence[FieldError] = ()
    effective: bool = True
    effects: Json = field(default_factory=dict)


@dataclass(kw_only=True)
class Applier:
    """One pass over the documents. With `adopts`, the files become the source of the existing jobs that they define."""

    documents: Sequence[Document]
    files: FileSet
    team: str | None
    adopts: bool
    dry_run: DryRun | None
    results: dict[int, ApplyResult] = field(default_factory=dict)
    """The results so far, by the index of their document."""
    former_sources: Counter[str | None] = field(default_factory=Counter)
    """The number of adopted jobs by the name of their former source."""
    other_owners: Counter[str] = field(default_factory=Counter)
    """The number of jobs that remain with another set of files, by a description of their file."""
    new_teams: set[str] = field(default_factory=set)
    """The teams that the documents use, and that neither existed nor are declared."""
    _diffs: dict[int, Sequence[Change]] = field(default_factory=dict)
    """The changes that were attempted, by index, to show them if they are rejected."""

    async def run(self, client: AsyncClient) -> None:
        """Apply the teams, calendars and groups, then the jobs. A rejected document does not stop the others.

        Raises ClientError if the cluster is unavailable.
        """
        documents, repeated = self.documents, duplicates(self.documents)
        teams = {name for _, name in declared(documents, TEAM)}
        self.new_teams, misspelled = await check_teams(client, used_teams(documents), teams)
        for number, document in enumerate(documents):
            with self._rejections(number):
                if error := repeated.get(number) or misspelled.get((key_of(document) or [""])[0]):
                    raise error
        kinds = {number: kind_of(document) for number, document in enumerate(documents) if number not in self.results}
        others = sorted((number for number in kinds if kinds[number] != JOB), key=lambda number: kinds[number] != TEAM)
        await self._apply_resources(client, others)

        async def apply(number: int) -> None:
            with self._rejections(number):
                self.results[number] = await self._apply(client, number)
            advance()

        jobs = [number for number in kinds if kinds[number] == JOB]
        with progress("validating" if self.dry_run else "applying", len(jobs), min_total=PROGRESS_MIN_ITEMS) as advance:
            await for_each(jobs, apply, at_once=CONCURRENT_REQUESTS)

    @contextmanager
    def _rejections(self, number: int) -> Iterator[None]:
        """Record an error about a document as its result."""
        try:
            yield
        except NoQuorum:
            raise
        except (Invalid, Refused) as rejected:
            self._record(number, "refused", errors=errors_of(rejected))

    def _record(self, number: int, result: Result, **fields: Any) -> None:
        document, changes = self.documents[number], self._diffs.get(number, ())
        team, name = key_of(document) or (None, None)
        self.results[number] = ApplyResult(
            document=document,
            kind=kind_of(document),
            team=team or None,
            name=name,
            result=result,
            changes=changes,
            **fields,
        )

    async def _apply_resources(self, client: AsyncClient, numbers: Sequence[int]) -> None:
        """Apply documents in order. A dry run tries all writes together, so that limits count all of them."""
        changed = {}
        for number in numbers:
            with self._rejections(number):
                resource = read_resource(self.documents[number])
                await self._apply_resource(client, number, resource)
                if self.results[number].result in ("created", "updated"):
                    changed[number] = resource
        if self.dry_run:
            results = await try_steps(client, [resource.step for resource in changed.values()])
            for number, result in zip(changed, results, strict=True):
                with self._rejections(number):
                    raise_problem(result)
                    self.dry_run.resources.append(changed[number])

    async def _apply_resource(self, client: AsyncClient, number: int, resource: Resource) -> None:
        for _ in range(TRIES_MAX):
            current = await resource.get(client)
            if current is None and await resource.is_foreign_team(client):
                return self._record(number, "skipped")
            changes = self._diffs[number] = resource.diff(current)
            version = 0 if current is None else current["version"]
            result: Result = "created" if current is None else "updated" if changes else "unchanged"
            try:
                if not self.dry_run and (current is None or changes or resource.may_differ_unseen(current)):
                    version = (await resource.put(client, version))["version"]
            except Refused as rejected:
                if rejected.status == VERSION_CONFLICT:
                    continue
                if (rejected.status, result) != (FORBIDDEN, "unchanged"):
                    raise
            return self._record(number, result, version=version or None)
        raise Invalid.of_field("", "keeps being modified concurrently; try again")

    async def _apply(self, client: AsyncClient, number: int) -> ApplyResult:
        document = self.documents[number]
        given = read_desired(document.body, team=self.team, now_ms=0)  # The server checks for times in the past.
        team, name = given.key
        for _ in range(TRIES_MAX):
            current = await _find(client, given)
            desired = self._with_source(given, document.file, current)
            try:
                result, desired, after = await self._save(client, desired, current)
            except Refused as rejected:
                if _is_conflict(rejected, is_new=current is None):
                    continue
                self._diffs[number] = diff_job(desired, current)
                raise
            source, former = desired.definition["source"], current and (current["source"] or {}).get("name")
            if current is not None and is_from_files(source) and source["name"] != former:
                self.former_sources[former or None] += 1
            if current is not None and source is None and (owner := _other_owner(given, current)):
                self.other_owners[owner] += 1
            return ApplyResult(
                document=document,
                team=team,
                name=name,
                result=result,
                job_id=after.get("job_id"),
                version=after.get("version"),
                changes=() if result == "completed" else diff_job(desired, current),
                effective=after.get("effective", True),
                effects=effects_of(after) if result == "updated" else {},
            )
        raise Invalid.of_field("", "the job keeps being modified concurrently; try again")

    async def _save(
        self, client: AsyncClient, desired: DesiredJob, current: Json | None
    ) -> tuple[Result, DesiredJob, Json]:
        """Create or update a job. Return the result, the manifest that was used, and the job."""
        if current is not None and self.dry_run:
            changes = diff_job(desired, current)
            try:
                current = await update_job(client, desired, current, self.dry_run)
            except Refused as rejected:
                # A job with a masked secret is always written. A viewer must still be able to find it unchanged.
                if changes or rejected.status != FORBIDDEN or rejected.errors:
                    raise
            return "updated" if changes else "unchanged", desired, current
        if current is not None:
            after = await update_job(client, desired, current)
            return "unchanged" if after["version"] == current["version"] else "updated", desired, after
        desired, is_completed = await _with_former_progress(client, desired, self.dry_run)
        remaining = await validate_new_job(client, desired, self.dry_run)
        if remaining is None:
            return "completed", desired, {}
        # A job that completed under its former name is created without a tick. The cluster then remembers the new name
        # too, so that removing `renamed_from` does not repeat the work.
        after = await create_job(client, remaining, self.dry_run)
        return "completed" if is_completed else "created", remaining, after

    def _with_source(self, desired: DesiredJob, file: str, current: Json | None) -> DesiredJob:
        """Return the manifest with the source that its job should have. Raises Invalid."""
        given, own = desired.definition["source"], self.files.source_of(file, *desired.key)
        stored = None if current is None else current["source"]
        if given and not is_from_files(given):  # An import wrote the manifest.
            if current is not None and given["name"] != (stored or {}).get("name"):
                message = f"is taken by a job that does not come from {given['name']}"
                raise Invalid.of_field("name", f"{message}; change the name, or remove `source`")
            return desired
        if stored and self.files.is_part_of(stored, file):
            message = f"was applied as {stored['keys'][0]}; pass -f for the whole directory that --source names"
            raise Invalid.of_field("name", message)
        if current is None:
            # A pipe has no identity, but the cluster remembers a completed job only if it had a source.
            is_anonymous = own["name"] == ANONYMOUS and desired.definition["after_completion"] == "keep"
            is_kept = given and not self.adopts and given["name"] != own["name"]
            source = given if is_kept or is_anonymous else own
        elif stored is None or is_from_files(stored):
            source = own if self.adopts or (stored and self.files.includes(stored, file)) else None
        else:
            source = None
        request = {name: value for name, value in desired.request.items() if name != "source"}
        return replace(
            desired,
            request=request | ({"source": source} if source else {}),
            definition=desired.definition | {"source": source},
        )


async def check_teams(
    client: AsyncClient, used: Counter[str], known: Collection[str] = ()
) -> tuple[set[str], dict[str, Invalid]]:
    """Return the used teams that neither exist nor are `known`, and an error for those that misspell another of them.

    The server compares a name only with the teams that exist, so its answer would depend on the order of the writes.
    """
    names = [
        team for team in used if team not in (DEFAULT_TEAM, *known) and not identifier_error(team, TEAM_LENGTH_MAX)
    ]
    new = {team for team in names if await if_found(client.team(team)) is None}
    return new, dict(misspellings(used, {*known, *used} - new))


def _other_owner(given: DesiredJob, current: Json) -> str | None:
    """Describe the file whose --prune can delete a job, unless the manifest names it itself, as an export does."""
    source = current["source"]
    if not is_from_files(source) or source["keys"][0] == STANDARD_INPUT or given.definition["source"]:
        return None
    return f"{source['keys'][0]} in {source['name']}"


async def _find(client: AsyncClient, desired: DesiredJob) -> Json | None:
    """Return the job that a manifest defines, under its name or its former one. Raises Invalid if both exist."""
    team, name = desired.key
    found = [
        job
        for wanted in dict.fromkeys(filter(None, (name, desired.renamed_from)))
        async for job in client.all_jobs(team=team, name=wanted)
        if (job["team"], job["name"]) == (team, wanted)
    ]
    if len(found) > 1:
        message = f"both {desired.renamed_from} and {name} exist; delete one of these jobs, or remove this field"
        raise Invalid.of_field("renamed_from", message)
    return found[0] if found else None


async def _with_former_progress(
    client: AsyncClient, desired: DesiredJob, dry_run: DryRun | None
) -> tuple[DesiredJob, bool]:
    """Return a new job with the work that was done under its former name, and whether that was all of its work."""
    if not desired.renamed_from:
        return desired, False
    former = replace(desired, request=desired.request | {"name": desired.renamed_from, "finished": True})
    try:
        found = await validate_job(client, former, dry_run)
    except NoQuorum:
        raise
    except Refused:  # An error that also applies to the new name is reported for that.
        return desired, False
    done = {"runs_used": found.get("runs_used"), "finished": bool(found.get("completed_at"))}
    request = desired.request | {name: value for name, value in done.items() if value}
    return replace(desired, request=request), bool(done["finished"])


async def missing_jobs(client: AsyncClient, files: FileSet, defined: set[tuple[str, str] | None]) -> list[Json]:
    """Return the jobs that belong to the files, and whose (team, name) is not `defined`. Raises ManifestError."""
    jobs: list[Json] = [
        job
        for name in files.names
        async for job in client.all_jobs(source=name)
        if (job["team"], job["name"]) not in defined
    ]
    return [job for job, is_owned in zip(jobs, files.owned([job["source"] for job in jobs]), strict=True) if is_owned]


async def prune(client: AsyncClient, jobs: Sequence[Mapping[str, Any]]) -> list[ApplyResult]:
    """Delete the jobs unless they changed since being listed. Raises NoQuorum or a connection error."""
    done = []
    for job in jobs:
        errors: Sequence[FieldError] = ()
        response: Json = {}
        try:
            response = await client.delete_job_by_id(job["job_id"], version=job["version"])
        except NoQuorum:
            raise
        except Refused as rejected:
            errors = () if rejected.status == 404 else errors_of(rejected)
        done.append(pruned(job, response, errors=errors))
    return done


async def try_prune(client: AsyncClient, jobs: Sequence[Json]) -> list[ApplyResult]:
    """Return the results that `prune` would have."""
    results = await try_steps(client, [step("delete_job", job) for job in jobs])
    problems = [result.get("problem") for result in results]
    return [
        pruned(job, result, errors=errors_of(Refused(problem)) if problem and problem["status"] != 404 else ())
        for job, result, problem in zip(jobs, results, problems, strict=True)
    ]


def pruned(job: Mapping[str, Any], response: Json, *, errors: Sequence[FieldError] = ()) -> ApplyResult:
    return ApplyResult(
        document=None,
        team=job["team"],
        name=job["name"],
        result="refused" if errors else "pruned",
        job_id=job["job_id"],
        errors=errors,
        effective=response.get("effective", True),
        effects=effects_of(response),
    )


def _is_conflict(rejected: Refused, *, is_new: bool) -> bool:
    """Return True if another client created, changed or deleted the job since it was read."""
    if is_new:
        return rejected.status == 409 and [error.get("path") for error in rejected.errors] == ["name"]
    return rejected.status in (404, VERSION_CONFLICT)
