"""The `horae job` commands that create and change the definitions of jobs."""

from collections.abc import Sequence
from difflib import get_close_matches
from typing import Any, cast

import click

from horae.cli.apply.report import NEW_TEAM
from horae.cli.support.api import CommandFailed, call, client_options, find_job, optional
from horae.cli.support.effects import show_warnings
from horae.cli.support.job_options import (
    TIMING_FLAGS,
    JobCommand,
    JobUpdateCommand,
    build_request,
    given_flags,
    job_flags,
    target_type,
)
from horae.cli.support.options import job_argument, key_option, team_option, version_option
from horae.cli.support.output import Json, format_next_run, sanitize, show
lazy from horae.cli.apply.writes import TRIES_MAX, VERSION_CONFLICT, format_errors
lazy from horae.cli.job.edit_session import EditSession
lazy from horae.cli.job.manifest import Outcome, change_job, definition_of, manifest_of, show_outcome
lazy from horae_sdk import AsyncClient, Refused
lazy from horae_sdk.models import JobRequest
lazy from node.interface.errors import Invalid


@click.command(cls=JobCommand)
@click.option(
    "-f", "--file", type=click.File("rb"), help="Read the job from a JSON file, or from standard input with -."
)
@key_option
@client_options
def create(server: str, output: str | None, idempotency_key: str | None, **options: Any) -> None:
    """Create a job from options or from a JSON file.

    Select the target with --url, --image, --command, --namespace, --grpc, --application or --noop. A DURATION is a
    number with units, such as 90s, 5m, 1h30m or 2d. A plain number means seconds, or days for --keep-days.

    \b
    Examples:
      horae job create --name hello --schedule '@every 5s' --noop
      horae job create --name report --schedule '0 2 * * *' --tz Europe/Berlin \\
          --url https://billing.example/report --header 'X-Env: prod' --args '{"kind": "daily"}'
      horae job create --name once --run-at 2030-01-01T09:00:00 --tz Asia/Tokyo --url https://a.example
      horae job create --name reminder --run-in 3d --url https://a.example/remind
      horae job create --name export --schedule @daily --tz UTC --image registry.example/export:4 \\
          --command 'export --full' --env REGION=eu --memory-mb 512 --cpu 0.5
      horae job create --name sync --schedule '@every 5m' --timeout 4m --command 'rsync -a /srv/in /srv/out'
      horae job create -f job.json
    """
    body = cast("JobRequest", build_request(options))
    created = call(server, lambda client: client.create_job(body, idempotency_key=idempotency_key))
    show(created, output, lambda job: f"created job {job['job_id']}, {format_next_run(job)}")
    show_warnings(body, body["name"], created)
    if (name := body.get("team", "default")) != "default":
        team = call(server, lambda client: optional(client.team(name)))
        if team is not None and (team["version"], team["jobs"]) == (0, 1):
            click.echo(NEW_TEAM.format(name), err=True)


@click.command(cls=JobUpdateCommand)
@job_argument
@click.option(
    "--unset",
    multiple=True,
    metavar="FIELD[.KEY]",
    shell_complete=lambda context, parameter, prefix: _complete_fields(prefix),
    help="Reset a field to its default, or remove one entry of a map. Name it by its flag or by its path in a "
    "manifest, such as timeout, label.env, header.X-Env, env.DEBUG, notify or target.tls. Can be repeated.",
)
@click.option("--dry-run", "--diff", is_flag=True, help="Show the changes field by field without applying them.")
@version_option
@team_option
@client_options
def update(
    server: str,
    output: str | None,
    job: str,
    team: str | None,
    unset: tuple[str, ...],
    dry_run: bool,
    version: int | None,
    **options: Any,
) -> None:
    """Change the given fields of a job and keep all others.

    Flags for maps (--label, --header, --env, --run-on) add or replace single entries. Flags for lists (--schedule,
    --notify-to, --mount) replace the whole list. A flag that selects another target type replaces the whole target.
    A DURATION is a number with units, such as 90s, 5m or 2d.

    \b
    Examples:
      horae job update nightly-report --timeout 10m --max-retries 5
      horae job update nightly-report --schedule '0 3 * * *' --dry-run
      horae job update nightly-report --header 'X-Env: prod' --unset label.legacy
      horae job update export --image registry.example/export:5
    """
    given = given_flags(options)
    if not given and not unset:
        raise click.UsageError("Specify a field to change, such as --timeout 5m, or use `horae job edit`.")
    if len(TIMING_FLAGS.keys() & given.keys()) > 1:
        raise click.UsageError("Specify only one of --schedule, --run-at and --run-in.")
    values: dict[str, Any] = {}

    async def work(client: AsyncClient) -> Outcome:
        current = await find_job(client, job, team)
        for _ in range(TRIES_MAX):
            if version not in (None, current["version"]):
                raise CommandFailed(f"The job has version {current['version']}, not {version}.")
            try:
                return await change_job(client, current, _updated(current, given, unset, values), is_dry_run=dry_run)
            except Invalid as invalid:
                lines = ["The job is invalid.", *map(sanitize, format_errors(invalid))]
                raise CommandFailed("\n  ".join(lines)) from None
            except Refused as rejection:
                if rejection.status != VERSION_CONFLICT:
                    raise
            current = dict(await client.job(current["job_id"]))
        raise CommandFailed("The job keeps being modified concurrently. Try again.")

    outcome = call(server, work)
    show_outcome(outcome, output)
    changed = {change.path: change.new for change in outcome.changes}
    keeps_retries = outcome.job["max_retries"] and "max_retries" not in changed and "--max-retries" not in given
    if changed.get("delivery") == "at_most_once" and keeps_retries:
        click.echo("Failed attempts are still retried. To never repeat a run, also set --max-retries 0.", err=True)


def _updated(job: Json, given: dict[str, Any], unset: Sequence[str], values: dict[str, Any]) -> dict[str, Any]:
    """Return the job's definition with the flags applied. Raises UsageError.

    `values` caches the parsed flags by path, because a file or standard input can be read only once.
    """
    definition = definition_of(job)
    for name in {"timeout_s", "max_retries", "misfire_policy"} - manifest_of(job).keys():
        del definition[name]  # These defaults depend on other fields, and follow them as in `horae job edit`.
    kind = target_type(given, job["target"]["type"])
    if kind != job["target"]["type"]:
        definition["target"] = {"type": kind}
    for text in unset:
        *parents, name = _field_keys(text, kind)
        place = definition
        for parent in parents:
            place = place.get(parent) or {}
        _remove(place, name, ignore_case=parents == ["target", "headers"])
    for flag in job_flags().of(kind):
        if flag.name not in given:
            continue
        if flag.path not in values:
            values[flag.path] = flag.parse(given[flag.name])
        *parents, name = flag.keys
        place, value = definition, values[flag.path]
        for parent in parents:
            place[parent] = place.get(parent) or {}
            place = place[parent]
        if flag.kind == "object":
            entries = place.get(name, {})
            for key in value if flag.path == "target.headers" else ():
                _remove(entries, key, ignore_case=True)
            value = entries | value
        place[name] = value
        if flag.name in TIMING_FLAGS:
            for other in set(TIMING_FLAGS.values()) - {flag.path}:
                definition.pop(other, None)
    return definition


def _remove(entries: dict[str, Any], name: str, *, ignore_case: bool) -> None:
    for key in [key for key in entries if key == name or (ignore_case and key.lower() == name.lower())]:
        del entries[key]


def _unsettable_fields(kind: str) -> dict[str, list[str]]:
    """Return the keys of every field that can be unset, by its path and by its flag name."""
    fields = {}
    for flag in job_flags().of(kind):
        fields[flag.name.removeprefix("--").removeprefix("no-")] = flag.keys
        for depth in range(1, len(flag.keys) + 1):
            path = ".".join(flag.keys[:depth])
            fields[path] = fields[path.removeprefix("target.")] = flag.keys[:depth]
    return {name: keys for name, keys in fields.items() if name not in ("name", "team", "target")}


def _field_keys(text: str, kind: str) -> list[str]:
    """Resolve a value of --unset. The key of a map entry may contain dots. Raises UsageError."""
    fields = _unsettable_fields(kind)
    if text in fields:
        return fields[text]
    maps = [flag.keys for flag in job_flags().of(kind) if flag.kind == "object"]
    for name, keys in fields.items():
        if keys in maps and text.startswith(f"{name}."):
            return [*keys, text.removeprefix(f"{name}.")]
    near = get_close_matches(text, fields, n=1)
    hint = f" Did you mean {near[0]}?" if near else ""
    raise click.UsageError(f"--unset {text!r}: a job with a target of type {kind} has no such optional field.{hint}")


def _complete_fields(prefix: str) -> list[str]:
    names = {flag.name[2:].removeprefix("no-") for kind in job_flags().targets for flag in job_flags().of(kind)}
    return sorted(name for name in names - {"name", "team"} if name.startswith(prefix))


@click.command()
@job_argument
@team_option
@client_options
def edit(server: str, output: str | None, team: str | None, job: str) -> None:
    """Edit a job as YAML in $VISUAL or $EDITOR.

    If the job is invalid, the editor reopens with the errors at the top. Changes that others make in the meantime are
    merged, and the editor reopens if they touch the same fields. If the edit cannot be saved, its file is kept. Leave
    a masked secret as it is to keep its value.

    \b
    Examples:
      horae job edit nightly-report
      EDITOR='code --wait' horae job edit nightly-report --team billing
    """
    outcome = EditSession(server, call(server, lambda client: find_job(client, job, team))).run()
    if outcome is None:
        click.echo("Edit cancelled, no changes made.", err=True)
    else:
        show_outcome(outcome, output)
