"""The `horae job explain` command."""

import re

import click

from horae.cli.support.api import call, client_options, find_job_id
from horae.cli.support.findings import COLORS, finding_lines, paragraph
from horae.cli.support.options import TIME, job_argument, team_option
from horae.cli.support.output import Json, sanitize, show
lazy from horae_sdk import AsyncClient, ClientError

LOG_LINES = 10
LOG_LINE_LENGTH_MAX = 500
LOG_BYTES_MAX = 64 * 1024
_ANSI_ESCAPE = re.compile(r"\x1b\[[0-?]*[ -/]*[@-~]")


@click.command()
@job_argument
@click.option("--at", type=TIME, help="Explain the tick at this time, or the last one before it.")
@click.option("--run", "run_id", metavar="RUN_ID", help="Explain this run of the job.")
@team_option
@client_options
def explain(server: str, output: str | None, team: str | None, job: str, at: str | None, run_id: str | None) -> None:
    """Explain why a job is failing, late or not running.

    Each finding comes with a remedy, and a failure with the last lines of its log. Without options, the job's present
    state is explained. Times are shown in the local time zone.

    \b
    Examples:
      horae job explain nightly-report
      horae job explain nightly-report --at 02:00
      horae job explain nightly-report --at 'yesterday 23:00'
      horae job explain nightly-report --at '2026-11-30 02:00'
    """
    if at is not None and run_id is not None:
        raise click.UsageError("--at and --run cannot be combined")

    async def work(client: AsyncClient) -> Json:
        found: Json = await client.explain_job(await find_job_id(client, job, team), at=at, run_id=run_id)
        for finding in found["findings"]:
            if finding["attempt"] is not None:
                finding["log_tail"] = await _log_tail(client, finding["run_id"], finding["attempt"])
        return found

    show(call(server, work), output, _as_text)


async def _log_tail(client: AsyncClient, run_id: str, attempt: int) -> list[str]:
    """Return the last lines of a log. The explanation is still useful if the log is out of reach."""
    try:
        log = (await client.stored_log(run_id, attempt=attempt, max_bytes=LOG_BYTES_MAX)).output
    except ClientError as error:
        return [f"(the log is unavailable: {error.detail})"]
    lines = _ANSI_ESCAPE.sub("", log.decode(errors="replace")).rstrip().splitlines()
    return [line[:LOG_LINE_LENGTH_MAX] for line in lines[-LOG_LINES:]]


def _as_text(found: Json) -> str:
    lines = [click.style(paragraph(found["summary"], ""), fg=COLORS.get(found["severity"]), bold=True)]
    if found["run_id"] is not None:
        lines.append(f"Run {sanitize(found['run_id'])}")
    if found.get("description"):
        lines.append(paragraph(f"Description: {found['description']}", ""))
    if found.get("runbook_url"):
        lines.append(f"Runbook: {sanitize(found['runbook_url'])}")
    for finding in found["findings"]:
        lines += ["", *finding_lines(finding)]
    return "\n".join(lines)
