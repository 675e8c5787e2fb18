"""The `horae job` command group."""

import click

from horae.cli.apply.command import apply
from horae.cli.apply.offline import schema, validate
from horae.cli.commands.backfill import backfill_job
from horae.cli.job.batch import batch
from horae.cli.job.definition import create, edit, update
from horae.cli.job.explain import explain
from horae.cli.job.export import export
from horae.cli.job.history import diff, history, rollback
from horae.cli.job.listing import list_jobs, show_job
from horae.cli.job.logs import logs
from horae.cli.job.state import delete, pause, release, resume
from horae.cli.job.ticks import ticks
from horae.cli.job.trigger import run_job
from horae.cli.support.suggestions import ResourceGroup


@click.group(
    cls=ResourceGroup,
    commands=[
        apply,
        backfill_job,
        batch,
        create,
        delete,
        diff,
        edit,
        explain,
        export,
        history,
        list_jobs,
        logs,
        pause,
        release,
        resume,
        rollback,
        run_job,
        schema,
        show_job,
        ticks,
        update,
        validate,
    ],
)
def job() -> None:
    """Manage jobs.

    \b
    Example:
      horae job create --name hello --schedule '@every 5s' --noop
    """
