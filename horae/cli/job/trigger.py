"""The `horae job run` command."""

lazy import asyncio

import click

from horae.cli.run.state import format_state
from horae.cli.support.api import call, client_options, find_job
from horae.cli.support.job_options import parse_json
from horae.cli.support.options import POSITIVE_DURATION, job_argument, key_option, team_option
from horae.cli.support.output import Json, show
from node.base.durations import format_duration
lazy from horae.cli.job.wait import wait_for_run
lazy from horae_sdk import AsyncClient

EXIT_CODES = {"succeeded": 0, "dead": 4, "cancelled": 5, "skipped": 6}
"""Exit codes of --wait by the run's final state. 1 to 3 keep the meanings that they have for every command."""
EXIT_WAIT_TIMEOUT = 7
EXIT_INTERRUPTED = 130


@click.command("run")
@job_argument
@click.option("--args", help="JSON value that overrides the job's args for this run.")
@click.option(
    "--overlap-policy", help="Handling of this run if an earlier run is unfinished. [default: the job's overlap policy]"
)
@click.option("-w", "--wait", is_flag=True, help="Stream the log until the run finishes, and exit with its result.")
@click.option(
    "--wait-timeout", type=POSITIVE_DURATION, help="Stop waiting after this time. The run continues. Implies --wait."
)
@key_option
@team_option
@client_options
def run_job(
    server: str,
    output: str | None,
    team: str | None,
    job: str,
    args: str | None,
    overlap_policy: str | None,
    wait: bool,
    wait_timeout: float | None,
    idempotency_key: str | None,
) -> None:
    """Run a job now, in addition to its schedule.

    With --wait, the log of every attempt goes to stdout and progress to stderr. With -o json or -o yaml, the finished
    run goes to stdout and the log to stderr. Ctrl-C stops waiting but does not cancel the run.

    \b
    Exit codes with --wait:
      0    the run succeeded
      1-3  as for every command; the run's result is unknown
      4    the run is dead (it failed and has no retries left)
      5    the run was cancelled
      6    the run was skipped
      7    --wait-timeout expired
      130  interrupted

    \b
    Examples:
      horae job run nightly-report --wait
      horae job run nightly-report --args '{"kind": "full"}'
      horae job run nightly-report --overlap-policy allow
    """
    replacement = {} if args is None else {"args": parse_json("--args", args)}
    if overlap_policy is not None:
        replacement["overlap_policy"] = overlap_policy

    async def work(client: AsyncClient) -> tuple[Json, Json]:
        found = await find_job(client, job, team)
        return found, await client.run_job(found["job_id"], idempotency_key=idempotency_key, **replacement)

    found, run = call(server, work)
    if not wait and wait_timeout is None:
        show(run, output, format_state)
        return
    is_structured = output in ("json", "yaml")
    run = _wait(server, run, wait_timeout, all_nodes=found.get("all_nodes", False), log_to_stderr=is_structured)
    if is_structured:
        show(run, output, str)
    raise SystemExit(EXIT_CODES[run["state"]])


def _wait(server: str, run: Json, timeout_s: float | None, **options: bool) -> Json:
    """Return the finished run. If the wait ends before the run does, say how to follow it, and exit."""

    async def work(client: AsyncClient) -> Json:
        async with asyncio.timeout(timeout_s):
            return await wait_for_run(client, run, **options)

    run_id = run["run_id"]
    continues = f"The run continues.\n  Follow it: horae run logs -f {run_id}\n  Cancel it: horae run cancel {run_id}"
    click.echo(f"--- run {run_id}", err=True)
    try:
        return call(server, work)
    except KeyboardInterrupt:
        click.echo(f"\nStopped waiting. {continues}", err=True)
        raise SystemExit(EXIT_INTERRUPTED) from None
    except TimeoutError:
        click.echo(f"Stopped waiting after {format_duration(timeout_s or 0)}. {continues}", err=True)
        raise SystemExit(EXIT_WAIT_TIMEOUT) from None
    except click.ClickException:
        click.echo(f"Stopped waiting. For the run's result, use `horae run show {run_id}`.", err=True)
        raise
