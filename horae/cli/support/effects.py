"""Report what a job change has done, or would do, to work that is already due, and its warnings."""

from typing import Any

import click

from horae.cli.support.output import Json, sanitize
from node.base.wording import plural
lazy from httpapi.formats.job_warnings import job_warnings


def effects_of(*responses: Json) -> dict[str, Any]:
    """Return the combined `dropped_runs` and `already_started` of responses or dry-run results, if they have any."""
    effects = {
        "dropped_runs": sum(response.get("dropped_runs", 0) for response in responses),
        "already_started": any(response.get("already_started") for response in responses),
    }
    return {name: value for name, value in effects.items() if value}


def format_effects(response: Json) -> str:
    """Return a suffix for the line that reports a change, or "" if the change affects no due work."""
    text = f" (drops {plural(response['dropped_runs'], 'due run')})" if response.get("dropped_runs") else ""
    return text + (" (its run at the old time has already started)" if response.get("already_started") else "")


def show_warnings(job: Json, name: object, response: Json) -> None:
    """Print the warnings about a job's definition, and those of the server, which alone knows the calendars."""
    own = job_warnings(job.get("args"), job.get("schedule"))
    for warning in dict.fromkeys([*own, *response.get("warnings", ())]):
        click.echo(sanitize(f"warning: {name}: {warning}"), err=True)


def warn_not_effective() -> None:
    """Warn that a node has not confirmed a change. It can still start its claimed runs until its session expires."""
    click.echo("not effective yet: an unresponsive node may still start a run in the next few seconds", err=True)
