"""The `horae job create` command."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from horae.cli.job.options import key_option
from horae.cli.support.api import call
from horae.cli.support.connection import server_option
from horae.cli.support.job_options import JobCommand, build_request
from horae.cli.support.output import Json, format_next_run, output_option, show

if TYPE_CHECKING:
    from httpapi.client.client import Client


@click.command(cls=JobCommand)
@click.option(
    "-f", "--file", type=click.File("rb"), help="Read the job from a JSON file, or from standard input with -."
)
@key_option
@server_option
@output_option
def create(server: str, output: str | None, idempotency_key: str | None, **options: Any) -> None:
    """Create a job from options or from a JSON file.

    Select the target with --url, --image, --command, --namespace, --grpc or --noop. A DURATION is a number with units,
    such as 90s, 5m, 1h30m or 2d. A plain number means seconds, or days for --keep-days.

    \b
    Examples:
      horae job create --name hello --schedule '@every 5s' --noop
      horae job create --name report --schedule '0 2 * * *' --tz Europe/Berlin \\
          --url https://billing.example/report --header 'X-Env: prod' --args '{"kind": "daily"}'
      horae job create --name once --run-at 2030-01-01T09:00:00 --tz Asia/Tokyo --url https://a.example
      horae job create --name export --schedule @daily --tz UTC --image registry.example/export:4 \\
          --command 'export --full' --env REGION=eu --memory-mb 512 --cpu 0.5
      horae job create --name sync --schedule '@every 5m' --timeout 4m --command 'rsync -a /srv/in /srv/out'
      horae job create -f job.json
    """
    body = build_request(options)

    async def work(client: Client) -> Json:
        return await client.create_job(body, idempotency_key=idempotency_key)

    show(call(server, work), output, _created)


def _created(job: Json) -> str:
    return f"created job {job['job_id']}, {format_next_run(job)}"
