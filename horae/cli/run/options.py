"""Options that several `horae run` commands share."""

from __future__ import annotations

import click

from horae.cli.support.completers import complete_jobs
from horae.cli.support.output import Command


def job_argument(command: Command) -> Command:
    """Add the optional argument JOB. It can also be given as --job, like for `horae run redrive`."""

    def remember(context: click.Context, parameter: click.Parameter, job: str | None) -> None:
        context.meta[__name__] = job

    def choose(context: click.Context, parameter: click.Parameter, job: str | None) -> str | None:
        option: str | None = context.meta.get(__name__)
        if job is not None and option is not None:
            raise click.UsageError("Specify either JOB or --job.", context)
        return option if job is None else job

    option = click.option("--job", "job_option", hidden=True, is_eager=True, expose_value=False, callback=remember)
    argument = click.argument("job", metavar="[JOB]", required=False, callback=choose, shell_complete=complete_jobs)
    return argument(option(command))
