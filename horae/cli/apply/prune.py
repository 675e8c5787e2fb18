"""The rule of --prune: afterwards, the jobs that the files own are exactly those in them, or else it fails."""

from collections import defaultdict
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from http import HTTPStatus

from horae.cli.apply.documents import JOB, key_of, kind_of
from horae.cli.apply.file_set import FileSet
from horae.cli.apply.ownership import file_of, is_original
from horae.cli.apply.results import ApplyResult, Results
from horae.cli.apply.writes import errors_of
from horae.cli.support.changes import StepResult, if_unchanged, rejection_of, send_steps, step, try_steps
from horae.cli.support.effects import effects_of
from horae.cli.support.manifests import Document
from horae_sdk import AsyncClient, models
from node.interface.errors import FieldError, Invalid
from node.interface.jobs import has_labels


@dataclass(frozen=True, kw_only=True, slots=True)
class Leftovers:
    """The jobs that came from the files and are no longer in them."""

    doomed: list[models.JobResponse] = field(default_factory=list)
    refused: list[ApplyResult] = field(default_factory=list)
    """Those that this command may not delete. They would run on unnoticed, so it fails."""
    notes: list[str] = field(default_factory=list)


def find_leftovers(
    jobs: Sequence[models.JobResponse],
    files: FileSet,
    documents: Sequence[Document],
    *,
    defined: Collection[tuple[str, str] | None],
    team: str | None,
    labels: Sequence[str],
) -> Leftovers:
    """Sort the `jobs` with the files' source names that are not `defined`. Raises ManifestError.

    `team` and `labels` are the options that narrow --prune.
    """
    wanted = [(name, value if has_value else None) for name, has_value, value in (x.partition("=") for x in labels)]
    missing = [job for job in jobs if (job["team"], job["name"]) not in defined and has_labels(job["labels"], wanted)]
    namesakes = defaultdict(list)
    for document in documents if missing else ():
        if kind_of(document) == JOB and (key := key_of(document)):
            namesakes[key[1]].append(document)
    if missing:
        files.check_is_whole(filter(None, (file_of(job["source"]) for job in jobs)))
    found = Leftovers()
    for job in missing:
        record = file_of(job["source"])
        assert record is not None, "the jobs were selected by it"
        is_owned = files.owns(record)
        folder = None if is_owned else files.abandoned_in(record)
        if not (is_owned or folder):
            continue
        if files.is_left_out(record):
            if is_owned:
                note = f"is not pruned or compared, because {record['keys'][0]} is not checked out"
                found.notes.append(f"{job['team']}/{job['name']} {note}.")
        elif not is_original(job):
            note = "is not pruned, because it was copied or renamed outside these files"
            found.notes.append(f"{job['team']}/{job['name']} {note}.")
        elif team not in (None, job["team"]):
            if is_owned and (moved := _team_of(namesakes[job["name"]])):
                found.refused.append(_refused(job, f"has moved to team {moved}; prune it without --team"))
        elif not is_owned:
            remedy = f"prune it with -R -f {folder}, or delete it"
            found.refused.append(_refused(job, f"still runs, but its file {record['keys'][0]} is gone; {remedy}"))
        elif team is None and not all(document.has_team for document in namesakes[job["name"]]):
            # The same files can be applied once for each team.
            message = "its manifest names no team, so it may be meant for several; add `team` there, or pass --team"
            found.refused.append(_refused(job, message))
        else:
            found.doomed.append(job)
    return found


def _team_of(namesakes: Sequence[Document]) -> str | None:
    """Return the team that a job's name has in the files, if they name one."""
    return next((document.body["team"] for document in namesakes if document.has_team), None)


def _refused(job: models.JobResponse, message: str) -> ApplyResult:
    return _result(job, {}, [FieldError(path="", message=message)])


def reject_mistyped_renames(results: Results, doomed: Sequence[models.JobResponse]) -> None:
    """Reject each new job whose `renamed_from` matches no job, if the job that it means may be about to be pruned."""
    first_of_team = {job["team"]: job["name"] for job in reversed(doomed)}
    moving = {job["name"] for job in doomed}
    for number, item in list(results.items()):
        former = item.result == "created" and results.documents[number].body.get("renamed_from")
        if former and former not in moving and (name := first_of_team.get(item.team or "")):
            message = f"there is no job {former}, and {name} would be pruned; correct the name, or remove this field"
            results.refuse(number, Invalid.of_field("renamed_from", message))


async def delete_leftovers(
    client: AsyncClient, jobs: Sequence[models.JobResponse], results: list[ApplyResult], *, is_dry_run: bool
) -> None:
    """Delete the jobs unless they have changed since they were listed, and append to `results`. Raises ClientError."""
    steps = [if_unchanged(step("delete_job", job), job) for job in jobs]
    if is_dry_run:
        results += map(_pruned, jobs, await try_steps(client, steps), strict=True)
        return
    remaining = iter(jobs)
    async for result in send_steps(client, steps):
        results.append(_pruned(next(remaining), result))


def _pruned(job: models.JobResponse, result: StepResult) -> ApplyResult:
    rejected = rejection_of(result)
    is_gone = rejected is None or rejected.status == HTTPStatus.NOT_FOUND
    return _result(job, result, () if rejected is None or is_gone else errors_of(rejected))


def _result(job: models.JobResponse, response: StepResult, errors: Sequence[FieldError]) -> ApplyResult:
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
