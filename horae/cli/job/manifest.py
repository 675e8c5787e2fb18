"""Convert a job to a manifest, merge concurrent changes, and save a changed manifest."""

import copy
from collections.abc import Sequence
from typing import Any, NamedTuple

import click

from horae.cli.apply.diff import diff_job, format_diff, read_desired
from horae.cli.apply.ownership import file_of, is_original
from horae.cli.apply.writes import DryRun, update_job
from horae.cli.support.effects import effects_of, format_effects, show_warnings, warn_not_effective
from horae.cli.support.job_options import job_flags
from horae.cli.support.output import Json, format_next_run, sanitize, show
from horae_sdk import AsyncClient
from httpapi.formats.job_definition import MISSING, Change, changes_as_json, is_same
from node.base.clock import SystemClock
from node.interface.placeholders import credentials_of
from node.interface.timeouts import default_timeout_s
from node.policy.validation import TZ_WITHOUT_WALL_TIMES
from statemachine.model.job_spec import DEFAULT_RETRIES, DEFINITION_FIELDS


def definition_of(job: Json) -> dict[str, Any]:
    """Return a copy of every field that a user can set. `source` is omitted, because an update keeps it."""
    return {name: copy.deepcopy(job[name]) for name in DEFINITION_FIELDS if name in job and name != "source"}


def manifest_of(job: Json) -> dict[str, Any]:
    """Return the job's definition without the fields that have their default values."""
    manifest = definition_of(job)
    own_defaults = _dependent_defaults(job)
    for flag in job_flags().of(job["target"]["type"]):
        *parents, name = flag.keys
        place = manifest
        for parent in parents:
            place = place.get(parent) or {}
        value = place.get(name, MISSING)
        default = own_defaults.get(flag.path, flag.schema.get("default", MISSING))
        if flag.path != "team" and value == (list(default) if isinstance(default, tuple) else default):
            place.pop(name, None)
        elif flag.kind == "number" and isinstance(value, float) and value.is_integer():
            place[name] = int(value)
    for part in (manifest["target"], manifest):
        for name in [name for name, value in part.items() if value is None]:
            del part[name]
    return manifest


def _dependent_defaults(job: Json) -> Json:
    """Return the defaults that depend on other fields (see node/policy/validation.py)."""
    schedules = [job["schedule"]] if isinstance(job["schedule"], str) else job["schedule"] or []
    return {
        "timeout_s": default_timeout_s(job["target"]["type"]),
        "max_retries": DEFAULT_RETRIES[job["delivery"]],
        "misfire_policy": "skip" if job["run_at"] is None else "run_once",
        "tz": TZ_WITHOUT_WALL_TIMES if all(text.startswith("@every") for text in schedules) else None,
    }


def masked_paths(manifest: Json) -> list[str]:
    """Return the paths of the credentials that the manifest shows only as placeholders."""
    return [one.path for one in credentials_of(manifest)]


def merge(base: Any, ours: Any, theirs: Any, conflicts: list[Change], path: str = "") -> Any:
    """Merge two edits of `base`. Where both changed a field, keep ours and append their change to `conflicts`."""
    if is_same(ours, base):
        return theirs
    if is_same(theirs, base) or is_same(theirs, ours):
        return ours
    ancestor = {} if base is MISSING else base
    parts = (ancestor, ours, theirs)
    if not all(isinstance(part, dict) for part in parts) or (
        path == "target" and any(part.get("type") != ancestor.get("type") for part in parts)
    ):
        conflicts.append(Change(path=path, old=base, new=theirs))
        return ours
    merged = {
        name: merge(ancestor.get(name, MISSING), ours.get(name, MISSING), theirs.get(name, MISSING), conflicts, below)
        for name in ours | theirs
        for below in [f"{path}.{name}" if path else name]
    }
    return {name: value for name, value in merged.items() if value is not MISSING}


class Outcome(NamedTuple):
    """The job after a change, and the fields that changed."""

    job: Json
    changes: Sequence[Change]
    is_dry_run: bool


async def change_job(client: AsyncClient, current: Json, manifest: Any, *, is_dry_run: bool = False) -> Outcome:
    """Replace the definition of the job `current`. Raises Invalid, or Refused (VERSION_CONFLICT if it has changed)."""
    has_delay = isinstance(manifest, dict) and manifest.get("run_in") is not None
    desired = read_desired(manifest, team=current["team"], now_ms=SystemClock().wall_ms() if has_delay else 0)
    # The manifest was made from the job, so a missing timeout means the default, and never the stored value.
    desired.request["timeout_s"] = desired.definition["timeout_s"]
    changes = diff_job(desired, current)
    shown = {one.keys: one.shown for one in credentials_of(current)}
    changes += [
        Change(path=one.path, old=one.shown, new="(new secret)")
        for one in desired.new_secrets
        if one.can_change_unseen and shown.get(one.keys) == one.shown
    ]
    if is_dry_run:
        return Outcome(await update_job(client, desired, current, DryRun()), changes, is_dry_run)
    after = await update_job(client, desired, current)
    return Outcome(after, () if after["version"] == current["version"] else changes, is_dry_run)


def show_outcome(outcome: Outcome, output: str | None, *, note: str = "") -> None:
    """Print the changed fields. `note` follows the job's name."""
    job = outcome.job
    result = "updated" if outcome.changes else "unchanged"
    would = "would be " if outcome.is_dry_run and outcome.changes else ""
    effects = effects_of(job) if outcome.changes else {}
    note += format_effects(effects)
    lines = [f"{would}{result} {sanitize(job['team'])}/{sanitize(job['name'])}{note}", *format_diff(outcome.changes)]
    if outcome.changes and not outcome.is_dry_run:
        lines.append(format_next_run(job))
    value = {
        "result": result,
        "dry_run": outcome.is_dry_run,
        **{name: job[name] for name in ("team", "name", "job_id", "version", "next_run_at")},
        "effective": job.get("effective", True),
        **effects,
        "changes": changes_as_json(outcome.changes),
    }
    show(value, output, lambda _: "\n".join(lines))
    if not outcome.is_dry_run:  # The job of a dry run still has the old definition.
        show_warnings(job, job["name"], job)
    if not value["effective"]:
        warn_not_effective()
    if outcome.changes and (record := file_of(job["source"])) and is_original(job):
        file = "a manifest" if (path := record["keys"][0]) == "-" else sanitize(path)
        click.echo(f"warning: {file} manages this job. Make it match, or the next `job apply` undoes this.", err=True)
