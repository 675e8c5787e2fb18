"""`horae job`: create, list, show, run, delete; apply is in cli_apply.py, pause and resume are in cli_job_turns.py."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import IO, TYPE_CHECKING, Any

import click

from horae.cli.apply.command import apply
from horae.cli.commands.backfill import backfill_job
from horae.cli.support.api import call, find_job, server_option
from horae.cli.support.completers import complete_jobs, complete_teams
from horae.cli.support.job_options import build_draft, draft_options, parse_json
from horae.cli.support.options import team_option
from horae.cli.support.output import Json, cell, clean, fields, output_option, paint, show, table, wants_table
from horae.cli.support.paging import page_options, page_work, with_more
from horae.cli.support.progress import progress
from horae.cli.support.watch import answer_or_watch, watch_option

if TYPE_CHECKING:
    from httpapi.client.client import Client

LINES_MAX = 500
BYTES_MAX = 4 * 1024 * 1024
"""Of one request: it is answered, also by a busy cluster, within the time that a request has."""
LINE_BYTES_MAX = 1024 * 1024
PROGRESS_FROM = 20
CREATED, THERE = 201, 200


@dataclass(kw_only=True)
class Part:
    """Lines that go in one request. `first`: the number of the first of them in the file."""

    first: int
    lines: list[bytes] = field(default_factory=list)
    size: int = 0


@click.command()
@click.argument("file", type=click.File("rb"))
@click.option("--idempotency-key", help="Repeating the command with the same key and file makes no second jobs.")
@server_option
@output_option
def batch(server: str, output: str | None, file: IO[bytes], idempotency_key: str | None) -> None:
    """Create the jobs of FILE, one JSON object a line (NDJSON); - reads standard input.

    Each line has its own verdict, and one that is refused does not hold up the others: the exit code is 1 then. On a
    terminal only those are shown, in a pipe there is a line of JSON for each.

    \b
    Examples:
      horae job batch jobs.ndjson
      horae job batch jobs.ndjson --idempotency-key import-7 -o json | jq 'select(.status > 201)'
      jq -c '.[]' jobs.json | horae job batch -
    """
    if output == "yaml":
        raise click.UsageError("-o yaml is not for this command: verdicts are lines of JSON.")
    parts = list(parts_of(file))
    total = sum(len(part.lines) for part in parts)
    counts = dict.fromkeys(("created", "there", "refused"), 0)
    as_table = wants_table(output)

    async def work(client: Client) -> None:
        with progress("creating", total, least=PROGRESS_FROM) as told:
            for number, part in enumerate(parts):
                key = None if idempotency_key is None else f"{idempotency_key}-{number}"
                for verdict in await client.create_jobs(part.lines, idempotency_key=key):
                    _tell({**verdict, "line": part.first + verdict["line"] - 1}, counts, as_table=as_table)
                told(len(part.lines))

    call(server, work)
    words = f"{counts['created']} created, {counts['there']} there already, {counts['refused']} refused"
    click.echo(words, err=True)
    if counts["refused"]:
        raise SystemExit(1)


def parts_of(file: IO[bytes]) -> Iterator[Part]:
    """The lines of a file in requests. The same file has the same parts, so that a repeat has the same keys."""
    part = Part(first=1)
    for number, text in enumerate(file, 1):
        line = text.rstrip(b"\r\n")
        if len(line) > LINE_BYTES_MAX:
            raise click.ClickException(f"line {number} has more than {LINE_BYTES_MAX} bytes; nothing was sent")
        if part.lines and (len(part.lines) == LINES_MAX or part.size + len(line) > BYTES_MAX):
            yield part
            part = Part(first=number)
        part.lines.append(line)
        part.size += len(line)
    if part.lines:
        yield part


def _tell(verdict: Json, counts: dict[str, int], *, as_table: bool) -> None:
    import msgspec

    status = verdict["status"]
    counts["created" if status == CREATED else "there" if status == THERE else "refused"] += 1
    if not as_table:
        click.echo(msgspec.json.encode(verdict))
    elif status not in (CREATED, THERE):
        problem = verdict["problem"]
        faults = [f"{one.get('path') or 'line'}: {one.get('message')}" for one in problem.get("errors", ())]
        why = "; ".join(faults) or problem.get("detail") or cell(status)
        click.echo(f"line {verdict['line']} {paint('refused')}: {clean(str(why))}")


@click.command("list")
@click.option("--team", shell_complete=complete_teams, help="Only this team's jobs.")
@click.option("--name", help="Only jobs of this name.")
@click.option("-q", "--search", "q", help="Only jobs with this text in their name.")
@click.option("-l", "--label", metavar="NAME[=VALUE]", help="Only jobs with this label.")
@click.option("--state", type=click.Choice(["active", "paused", "quarantined"]), help="Only jobs in this state.")
@click.option("--target", type=click.Choice(["http", "container", "command", "noop"]), help="Only of this kind.")
@click.option("--sort", type=click.Choice(["name", "next_run_at"]), help="By what. [default: name]")
@page_options()
@watch_option
@server_option
@output_option
def list_jobs(
    server: str,
    output: str | None,
    limit: int,
    cursor: str | None,
    every: bool,
    watch: bool,
    **filters: str | None,
) -> None:
    """List jobs.

    \b
    Examples:
      horae job list
      horae job list --sort next_run_at --watch
      horae job list --team billing --label tier=gold -o json | jq -r '.items[].name'
    """
    work = page_work(lambda client, **at: client.jobs(**at, **filters), limit=limit, cursor=cursor, every=every)
    answer_or_watch(server, work, output, _table, watch=watch)


def _table(page: Json) -> str:
    columns = ("NAME", "TEAM", "SCHEDULE", "TZ", "TARGET", "STATE", "NEXT RUN", "LAST", "JOB ID")
    return with_more(table(columns, [_row(one) for one in page["items"]]), page)


def _row(one: Json) -> Sequence[Any]:
    when = one["schedule"] if one["schedule"] is not None else f"once {one['run_at']}"
    return (
        *(one["name"], one["team"], when, one["tz"], _target(one["target"])),
        *(one["state"], one["next_run_at"], one["stats"]["last_outcome"], one["job_id"]),
    )


def _target(target: Json) -> str:
    return f"{target['method']} {target['url']}" if target["type"] == "http" else str(target["type"])


if TYPE_CHECKING:
    from httpapi.client.client import Client

_version_option = click.option("--version", type=click.IntRange(1), help="Only if the job still has this version.")
_key_option = click.option("--idempotency-key", help="Repeating the command with the same key does it no second time.")


@click.command()
@click.argument("job", metavar="NAME|ID", shell_complete=complete_jobs)
@click.option("--reason", help="Why, for those who will wonder.")
@_version_option
@_key_option
@team_option
@server_option
@output_option
def pause(server: str, output: str | None, team: str | None, job: str, reason: str | None, **options: Any) -> None:
    """Stop a job's schedule: what has not started will not, and no tick runs until `horae job resume`.

    \b
    Example:
      horae job pause nightly-report --reason 'the warehouse is being moved'
    """

    async def work(client: Client) -> Json:
        found = await find_job(client, job, team)
        return await client.pause_job(found["job_id"], reason=reason, **_given(options))

    _show(call(server, work), output, "paused")


@click.command()
@click.argument("job", metavar="NAME|ID", shell_complete=complete_jobs)
@click.option(
    "--from",
    "from_",
    type=click.Choice(["now", "paused_at"]),
    default="now",
    show_default=True,
    help="now: what was due meanwhile is skipped; paused_at: the job's misfire policy decides.",
)
@_version_option
@_key_option
@team_option
@server_option
@output_option
def resume(server: str, output: str | None, team: str | None, job: str, from_: Any, **options: Any) -> None:
    """Let a paused job go on.

    \b
    Examples:
      horae job resume nightly-report
      horae job resume nightly-report --from paused_at
    """

    async def work(client: Client) -> Json:
        found = await find_job(client, job, team)
        return await client.resume_job(found["job_id"], from_=from_, **_given(options))

    _show(call(server, work), output, "resumed")


@click.command()
@click.argument("job", metavar="NAME|ID", shell_complete=complete_jobs)
@team_option
@server_option
@output_option
def release(server: str, output: str | None, team: str | None, job: str) -> None:
    """Release a job from quarantine. Requires the admin role.

    \b
    Example:
      horae job release nightly-report
    """

    async def work(client: Client) -> Json:
        found = await find_job(client, job, team)
        released = await client.release_job(found["job_id"])
        if found["state"] != "quarantined":
            click.echo(f"Job {cell(found['name'])} was not quarantined.", err=True)
        return released

    show(call(server, work), output, lambda job: f"{cell(job['name'])} is {job['state']}")


def warn_if_not_effective(changed: Json) -> None:
    """A node that does not answer may still start what it holds, until its session is over."""
    if not changed["effective"]:
        text = "not effective yet: a node that does not answer may still start a run that it holds, for a few seconds"
        click.echo(text, err=True)


def _given(options: dict[str, Any]) -> dict[str, Any]:
    return {"version": options["version"], "idempotency_key": options["idempotency_key"]}


def _show(changed: Json, output: str | None, done: str) -> None:
    show(changed, output, lambda job: f"{done} {cell(job['name'])}, next run {job['next_run_at'] or 'never'}")
    warn_if_not_effective(changed)


if TYPE_CHECKING:
    from httpapi.client.client import Client


@click.group()
def job() -> None:
    """Create, apply, list, show, run, pause, resume, backfill and delete jobs.

    \b
    Example:
      horae job create --name hello --schedule '@every 5s' --noop
    """


@job.command()
@draft_options
@click.option("--idempotency-key", help="Repeating the command with the same key makes no second job.")
@server_option
@output_option
def create(server: str, output: str | None, idempotency_key: str | None, **options: Any) -> None:
    """Create a job from options, or from JSON with -f.

    \b
    Examples:
      horae job create --name hello --schedule '@every 5s' --noop
      horae job create --name report --schedule '0 2 * * *' --tz Europe/Berlin \\
          --url https://billing.example/report --header 'X-Env: prod' --args '{"kind": "daily"}'
      horae job create --name once --run-at 2030-01-01T09:00:00 --tz Asia/Tokyo --url https://a.example
      horae job create --name export --schedule @daily --tz UTC --image registry.example/export:4 \\
          --command 'export --full' --env REGION=eu --memory-mb 512 --cpu 0.5
      horae job create --name sync --schedule '@every 5m' --command 'rsync -a /srv/in /srv/out'
      horae job create -f job.json
    """
    draft = build_draft(options)

    async def work(client: Client) -> Json:
        return await client.create_job(draft, idempotency_key=idempotency_key)

    show(call(server, work), output, _created)


@job.command("show")
@click.argument("job", metavar="NAME|ID", shell_complete=complete_jobs)
@team_option
@watch_option
@server_option
@output_option
def show_job(server: str, output: str | None, team: str | None, job: str, watch: bool) -> None:
    """Show a job: its definition, its next run and its history added up.

    \b
    Examples:
      horae job show nightly-report --team billing
      horae job show nightly-report --watch
    """
    answer_or_watch(server, lambda client: find_job(client, job, team), output, _job_fields, watch=watch)


@job.command("run")
@click.argument("job", metavar="NAME|ID", shell_complete=complete_jobs)
@click.option("--args", help="JSON that takes the place of the job's args.")
@click.option("--overlap-policy", help="Takes the place of the job's for this run.")
@click.option("--idempotency-key", help="Repeating the command with the same key makes no second run.")
@team_option
@server_option
@output_option
def run_job(
    server: str,
    output: str | None,
    team: str | None,
    job: str,
    args: str | None,
    overlap_policy: str | None,
    idempotency_key: str | None,
) -> None:
    """Run a job now, besides its schedule.

    \b
    Examples:
      horae job run nightly-report --args '{"kind": "full"}'
      horae job run nightly-report --overlap-policy allow
    """
    replacement = {} if args is None else {"args": parse_json("--args", args)}
    if overlap_policy is not None:
        replacement["overlap_policy"] = overlap_policy

    async def work(client: Client) -> Json:
        found = await find_job(client, job, team)
        return await client.run_job(found["job_id"], idempotency_key=idempotency_key, **replacement)

    show(call(server, work), output, lambda run: f"run {run['run_id']} is {run['state']}")


@job.command()
@click.argument("job", metavar="NAME|ID", shell_complete=complete_jobs)
@click.option("--version", type=click.IntRange(1), help="Only if the job still has this version.")
@team_option
@server_option
def delete(server: str, team: str | None, job: str, version: int | None) -> None:
    """Delete a job. Its history stays.

    \b
    Example:
      horae job delete nightly-report
    """

    async def work(client: Client) -> tuple[Json, Json]:
        found = await find_job(client, job, team)
        return found, await client.delete_job(found["job_id"], version=version)

    found, deleted = call(server, work)
    click.echo(f"deleted {cell(found['name'])} ({found['job_id']})", err=True)
    warn_if_not_effective(deleted)


job.add_command(list_jobs)
job.add_command(batch)
job.add_command(apply)
job.add_command(pause)
job.add_command(resume)
job.add_command(release)
job.add_command(backfill_job)


def _created(answer: Json) -> str:
    return f"job {answer['job_id']}, next run {answer['next_run_at'] or 'never'}"


def _job_fields(one: Json) -> str:
    import msgspec

    one = dict(one)
    stats = one.pop("stats")
    shown = [(name, value) for name, value in one.items() if value is not None or name == "next_run_at"]
    shown += list(_history(stats))
    return fields(
        [
            (name, msgspec.json.encode(value).decode() if isinstance(value, dict | list) else value)
            for name, value in shown
        ]
    )


def _history(stats: Json) -> Iterator[tuple[str, Any]]:
    """What has become of the job's runs, without what has not happened yet."""
    yield "runs", ", ".join(f"{count} {outcome}" for outcome, count in stats["runs"].items() if count) or "none yet"
    for name in ("last_run", "last_success", "last_failure"):
        if stats[name] is not None:
            yield name, f"{stats[name]['at']} {stats[name]['run_id']}"
    for name in ("consecutive_failures", "attempts_retried", "ticks_skipped"):
        if stats[name]:
            yield name, stats[name]
