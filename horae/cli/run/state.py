"""The `horae run` commands that cancel a run, or report on its asynchronous attempt."""

from typing import IO, Any

import click

from horae.cli.support.api import call, client_options
from horae.cli.support.completers import complete_runs
from horae.cli.support.output import Json, sanitize, show
from node.base.text import MIB, UnreadableText, read_text

LOG_FILE_BYTES_MAX = MIB
"""The size limit of a request, which the log must fit in."""

_run_argument = click.argument("run_id", envvar="HORAE_RUN_ID", shell_complete=complete_runs)


_fence_token_option = click.option(
    "--fence-token",
    envvar="HORAE_FENCE_TOKEN",
    show_envvar=True,
    required=True,
    type=click.IntRange(0),
    help="Fencing token that identifies the attempt. The target receives it in the Horae-Fence-Token header.",
)


@click.command()
@click.argument("run_id", shell_complete=complete_runs)
@click.option("--reason", help="Reason for cancelling the run.")
@client_options
def cancel(server: str, output: str | None, run_id: str, reason: str | None) -> None:
    """Cancel an unfinished run.

    A running attempt is stopped, and the run is not retried. A command or container gets its job's --kill-grace to
    exit, so it may still be running when this command returns.

    \b
    Example:
      horae run cancel 0193f2a0c0de-01JDZ5T6W8Q9R0S1T2V3W4X5Y6 --reason 'wrong input'
    """
    show(call(server, lambda client: client.cancel_run(run_id, reason=reason)), output, _cancelled)


def _cancelled(run: Json) -> str:
    if run["effective"]:
        return format_state(run)
    return f"run {run['run_id']} is being cancelled. {sanitize(run['detail'])}"


@click.command()
@_run_argument
@_fence_token_option
@click.option(
    "--outcome",
    type=click.Choice(["succeeded", "failed"]),
    default="succeeded",
    show_default=True,
    help="Outcome of the attempt.",
)
@click.option("--detail", help="One-line message to record with the attempt.")
@click.option("--no-retry", "retry", flag_value=False, default=None, help="Do not retry the run if the attempt failed.")
@click.option("--log-file", type=click.File("rb"), help="File to store as the attempt's log. Use - for standard input.")
@client_options
def complete(server: str, output: str | None, run_id: str, log_file: IO[bytes] | None, **report: Any) -> None:
    """Report the result of an asynchronous attempt, or free a run's lock.

    An attempt is asynchronous if its target responded with status 202 and the header `Horae-Completion: async`.
    A run keeps its lock while its target may still be working. `horae job explain` shows the command that frees it.

    \b
    Examples:
      horae run complete 0193f2a0c0de-01JDZ5T6W8Q9R0S1T2V3W4X5Y6 --fence-token 1 --log-file work.log
      horae run complete 0193f2a0c0de-01JDZ5T6W8Q9R0S1T2V3W4X5Y6 --fence-token 1 --outcome failed --detail 'disk full'
    """
    try:
        log = None if log_file is None else read_text(log_file, LOG_FILE_BYTES_MAX, errors="replace")
    except UnreadableText as error:
        raise click.UsageError(f"--log-file: {error}. Pass its end, for example with `tail -c 500000`.") from None
    show(call(server, lambda client: client.complete_run(run_id, output=log, **report)), output, format_state)


@click.command()
@_run_argument
@_fence_token_option
@click.option("--progress", help="Progress message to show with the run.")
@client_options
def heartbeat(server: str, output: str | None, run_id: str, fence_token: int, progress: str | None) -> None:
    """Report that an asynchronous attempt is still running.

    This resets the attempt's heartbeat timeout. Exits with 1 if the attempt has already ended, in which case the target
    should stop working on it.

    \b
    Example:
      horae run heartbeat 0193f2a0c0de-01JDZ5T6W8Q9R0S1T2V3W4X5Y6 --fence-token 1 --progress '40 of 100 files'
    """
    response = call(server, lambda client: client.heartbeat_run(run_id, fence_token=fence_token, progress=progress))
    show(response, output, _extended)


def _extended(run: Json) -> str:
    until = run["lease_until"]
    return f"run {run['run_id']} is in progress" + (f"; send the next heartbeat before {until}" if until else "")


def format_state(run: Json) -> str:
    return f"run {run['run_id']} is {run['state']}"
