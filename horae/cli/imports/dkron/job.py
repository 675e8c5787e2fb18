"""Conversion of a Dkron job, as returned by `GET /v1/jobs` of Dkron 3 and 4."""

from dataclasses import dataclass
from typing import Any, Literal

import msgspec

from horae.cli.imports.dkron.executors import convert_executor
from horae.cli.imports.entry import Imported
from horae.cli.imports.go_cron import convert_schedule, field_values, manual_only, split_zone
from horae.cli.imports.labels import convert_labels
from horae.cli.support.manifests import Document
from node.cron.syntax.fields import KINDS, FieldKind

SECOND = FieldKind(name="second", first=0, last=59, hashed_last=59)
_STATUS_FIELDS = ("id", "success_count", "error_count", "last_success", "last_error", "status", "next")


@dataclass(frozen=True, kw_only=True, slots=True)
class Settings:
    """The options of `horae dkron import`."""

    tz: str | None = None
    team: str | None = None
    cluster: str | None = None
    is_one_node: bool = False
    notifies_owner: bool = False


class DkronJob(msgspec.Struct, forbid_unknown_fields=True):
    """The definition of a Dkron job, without its status."""

    name: str
    executor: str
    displayname: str = ""
    schedule: str = ""
    timezone: str = ""
    starts_at: str = ""
    expires_at: str = ""
    owner: str = ""
    owner_email: str = ""
    disabled: bool = False
    ephemeral: bool = False
    retries: int = 0
    concurrency: Literal["", "allow", "forbid"] = ""
    parent_job: str = ""
    dependent_jobs: list[str] = []
    tags: dict[str, str] = {}
    metadata: dict[str, str] = {}
    processors: dict[str, Any] = {}
    executor_config: dict[str, str] = {}


def convert_job(document: Document, settings: Settings) -> Imported:
    """Convert a document to a job, or to the reason why it cannot be imported."""
    fields = document.body if isinstance(document.body, dict) else {}
    name = str(fields.get("name") or "")
    source = ":".join(filter(None, ("dkron", settings.cluster)))
    line = document.line
    imported = Imported(file=document.file, line=line, text=f"job {name or '?'}", source=source, key=name)
    definition = {field: value for field, value in fields.items() if value is not None and field not in _STATUS_FIELDS}
    try:
        imported.body = _convert(msgspec.convert(definition, DkronJob), settings, imported.notes)
    except msgspec.ValidationError as error:
        imported.errors.append(f"is not a Dkron job ({str(error).replace('$.', '')}); use the output of GET /v1/jobs")
    except ValueError as error:
        imported.errors.append(str(error))
    return imported


def _convert(job: DkronJob, settings: Settings, notes: list[str]) -> dict[str, Any]:
    if job.parent_job:
        raise ValueError(
            f"parent_job: jobs have no dependencies; make {job.parent_job} call `horae job run` at its end"
        )
    if job.dependent_jobs:
        notes.append(f"dependent_jobs: {', '.join(job.dependent_jobs)} will not be started after this job")
    if job.processors:
        notes.append(f"processors: {', '.join(job.processors)} is ignored; output goes to the run log")
    body: dict[str, Any] = {"name": job.name} | ({"team": settings.team} if settings.team else {})
    try:
        body |= _schedule(job, settings.tz, notes)
    except ValueError as error:
        raise ValueError(f"schedule: {error}") from None
    if "schedule" not in body and (job.starts_at or job.expires_at):
        notes.append("starts_at and expires_at: ignored, because the job does not repeat")
    body |= _placement(job.tags, settings.is_one_node, notes)
    body |= {"overlap_policy": "skip" if job.concurrency == "forbid" else "allow", "max_retries": job.retries}
    if job.concurrency == "forbid" and "all_nodes" in body:
        notes.append("concurrency: forbid applies to each node separately")
    if job.ephemeral:
        body |= {"after_completion": "delete"} | ({} if "run_at" in body else {"max_runs": 1})
        notes.append("ephemeral: the job is deleted after its first scheduled run, even if that run fails")
    if job.disabled:
        body |= {"state": "paused", "pause_reason": "disabled in Dkron"}
    if job.owner_email and settings.notifies_owner:
        body["notify"] = {"to": [job.owner_email]}
    elif job.owner_email:
        notes.append("owner_email: no mail is sent; pass --notify-owner for failures and recoveries")
    about = {"displayname": job.displayname, "owner": job.owner, "owner_email": job.owner_email}
    if labels := convert_labels({name: value for name, value in about.items() if value} | job.metadata, notes):
        body["labels"] = labels
    return body | convert_executor(job.executor, job.executor_config, job.name, notes)


def _schedule(job: DkronJob, default_tz: str | None, notes: list[str]) -> dict[str, Any]:
    tz, schedule = split_zone(job.schedule)
    if schedule == "@manually":
        return manual_only(notes)
    if schedule.startswith("@at "):
        return {"run_at": schedule.removeprefix("@at ")}
    if not schedule.startswith("@"):
        tz, schedule = tz or job.timezone, _without_seconds(_resolve_hashes(schedule, job.name), notes)
    elif schedule == "@minutely":
        schedule = "* * * * *"
    elif job.timezone and not tz and not schedule.startswith("@every"):
        notes.append(f"timezone: ignored as in Dkron, which runs {schedule} in its servers' time zone")
    fields = convert_schedule(schedule, tz or default_tz or "UTC", notes)
    if "tz" in fields and not tz and not default_tz:
        notes.append("assuming that Dkron's servers use UTC (override with --tz)")
    bounds = {"starts_at": job.starts_at, "ends_at": job.expires_at} if "schedule" in fields else {}
    return fields | {name: value for name, value in bounds.items() if value}


def _resolve_hashes(schedule: str, name: str) -> list[str]:
    """Split a schedule into six fields, and replace `~` with the value that Dkron derives from the job's name."""
    fields, seed = schedule.split(), sum(map(ord, name))
    if len(fields) != len(KINDS) + 1:
        raise ValueError(f"{schedule!r} does not have six fields, starting with seconds")
    values = (kind.first + seed % (kind.hashed_last - kind.first + 1) for kind in (SECOND, *KINDS))
    return [field.replace("~", str(value)) for field, value in zip(fields, values, strict=True)]


def _without_seconds(fields: list[str], notes: list[str]) -> str:
    seconds = field_values(SECOND, fields[0])
    if len(seconds) == 1:
        if seconds != [0]:
            notes.append(f"runs {seconds[0]} s earlier, because schedules have no seconds field")
        return " ".join(fields[1:])
    if seconds and set(fields[1:]) <= {"*", "?"} and seconds == list(range(0, 60, step := 60 // len(seconds))):
        return f"@every {step}s"
    raise ValueError(f"the seconds {fields[0]!r} have no exact equivalent, because schedules have no seconds field")


def _placement(tags: dict[str, str], is_one_node: bool, notes: list[str]) -> dict[str, Any]:
    """Convert tags such as `role: web:1`. The smallest count is the number of nodes; without one, all nodes run."""
    run_on, counts = {}, []
    for name, text in tags.items():
        run_on[name], has_count, count = text.partition(":")
        if has_count:
            counts.append(int(count) if count.isascii() and count.isdigit() else 0)
    fields: dict[str, Any] = {"run_on": run_on} if run_on else {}
    if run_on:
        notes.append(f"tags: start nodes with {' '.join(f'--tag {name}={value}' for name, value in run_on.items())}")
    if min(counts, default=1) == 0:
        raise ValueError("tags: the count selects no node; write a tag as web or web:1")
    if is_one_node or min(counts, default=0) == 1:
        return fields
    if counts:
        raise ValueError(f"tags: a job runs on one node or on all, not on {min(counts)}; pass --one-node")
    notes.append("as in Dkron, each tick runs on every matching node; pass --one-node to run it once")
    return fields | {"all_nodes": True}
