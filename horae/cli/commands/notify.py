"""The `horae notify` commands."""

import click

from horae.cli.support.api import call, client_options, find_job
from horae.cli.support.completers import complete_jobs
from horae.cli.support.options import team_option
from horae.cli.support.output import Json, sanitize, show
lazy from horae_sdk import AsyncClient


@click.group()
def notify() -> None:
    """Test notification destinations.

    \b
    Example:
      horae notify test nightly-report --team billing
    """


@notify.command()
@click.argument("job", metavar="[NAME|ID]", required=False, shell_complete=complete_jobs)
@click.option("--to", multiple=True, help="E-mail address, Apprise URL or ${secret:NAME} to test. Repeatable.")
@team_option
@client_options
def test(server: str, output: str | None, team: str | None, job: str | None, to: tuple[str, ...]) -> None:
    """Send a test message to the destinations of a job, to a team's defaults, or to --to.

    The server sends it, with its own mail server, egress rules and proxy. Exits with 1 if a delivery fails.

    \b
    Examples:
      horae notify test nightly-report --team billing
      horae notify test --team billing
      horae notify test --to ops@example.com --to '${secret:slack}' --team billing
    """
    if job is not None and to:
        raise click.UsageError("Specify either a job or --to.")

    async def work(client: AsyncClient) -> Json:
        if job is None:
            return await client.test_notifications(team=team, to=to)
        return await client.test_notifications(job_id=(await find_job(client, job, team))["job_id"])

    response = call(server, work)
    show(response, output, _results)
    if any(result["error"] is not None for result in response["results"]):
        raise SystemExit(1)


def _results(response: Json) -> str:
    return "\n".join(
        sanitize(f"{result['destination']}: " + ("sent" if result["error"] is None else f"failed: {result['error']}"))
        for result in response["results"]
    )
