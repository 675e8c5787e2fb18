"""The `horae run` command group."""

import click

from horae.cli.run.dead import dead, dismiss, redrive
from horae.cli.run.listing import list_runs, show_request, show_run
from horae.cli.run.logs import logs
from horae.cli.run.state import cancel, complete, heartbeat
from horae.cli.support.suggestions import ResourceGroup


@click.group(
    cls=ResourceGroup,
    commands=[
        cancel,
        complete,
        dead,
        dismiss,
        heartbeat,
        list_runs,
        logs,
        redrive,
        show_request,
        show_run,
    ],
)
def run() -> None:
    """Inspect and manage runs (to start one, use `horae job run`).

    A run is one execution of a job, including its retries. This command does not start runs: `horae job run JOB` starts
    one now.

    \b
    Example:
      horae run list hello
    """
