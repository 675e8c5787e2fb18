"""Validate, save and report a change to one job, for `horae job update` and `horae job edit`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from executor.http.signing import SECRET_MASK
from horae.cli.apply.diff import Change, changes_as_json, diff_job, format_diff, read_desired
from horae.cli.apply.execute import update_job
from horae.cli.job.bulk import warn_not_effective
from horae.cli.support.output import Json, format_next_run, sanitize, show
from httpapi.client.client import Client
from node.interface.errors import FieldError

VERSION_CONFLICT = 412


class Outcome(NamedTuple):
    """The job after a change, and the fields that changed."""

    job: Json
    changes: Sequence[Change]
    is_dry_run: bool


async def change_job(client: Client, current: Json, manifest: Any, *, is_dry_run: bool = False) -> Outcome:
    """Replace the definition of the job `current`. Raises Invalid, or Refused (VERSION_CONFLICT if it has changed)."""
    desired = read_desired(manifest, team=current["team"], now_ms=0)
    changes = diff_job(desired, current)
    changes += [
        Change(path=f"{part}.signing_secret", old=SECRET_MASK, new="(new secret)")
        for part in desired.new_secrets
        if (current[part] or {}).get("signing_secret") == SECRET_MASK
    ]
    if is_dry_run:
        return Outcome(current, changes, is_dry_run)
    after = await update_job(client, desired, current)
    return Outcome(after, () if after["version"] == current["version"] else changes, is_dry_run)


def show_outcome(outcome: Outcome, output: str | None) -> None:
    """Print the changed fields."""
    job = outcome.job
    result = "updated" if outcome.changes else "unchanged"
    would = "would be " if outcome.is_dry_run and outcome.changes else ""
    lines = [f"{would}{result} {sanitize(job['team'])}/{sanitize(job['name'])}", *format_diff(outcome.changes)]
    if outcome.changes and not outcome.is_dry_run:
        lines.append(format_next_run(job))
    value = {
        "result": result,
        "dry_run": outcome.is_dry_run,
        **{name: job[name] for name in ("team", "name", "job_id", "version", "next_run_at")},
        "effective": job.get("effective", True),
        "changes": changes_as_json(outcome.changes),
    }
    show(value, output, lambda _: "\n".join(lines))
    if not value["effective"]:
        warn_not_effective()


def format_errors(errors: Sequence[FieldError]) -> list[str]:
    """Return one printable line for each invalid field."""
    return [sanitize(f"{error.path}: {error.message}" if error.path else error.message) for error in errors]
