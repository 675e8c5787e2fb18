"""Count the dead runs that a filter selects, and redrive or dismiss no others."""

from collections.abc import Awaitable, Callable
from typing import NamedTuple

import click

from horae.cli.run.dead_table import group_table
from horae.cli.support.api import CommandFailed
from horae.cli.support.output import PROGRESS_MIN_ITEMS, Json, progress
from horae.cli.support.paging import LIMIT_MAX
from node.base.wording import plural
lazy from horae_sdk import AsyncClient

UNKNOWN_RESULTS = ("attempt lost", "timeout", "run timeout")
"""The causes that leave open what the target has done."""


class Confirmed(NamedTuple):
    """The number of selected runs, and the fields of a request that takes only those."""

    total: int
    request: Json


async def confirmed_runs(client: AsyncClient, scope: Json, cause: str | None, *, question: str | None) -> Confirmed:
    """Count the runs, and ask for confirmation if `question` has a verb. Fail for a cause that none of them has."""
    page: Json = await client.dead_run_groups(**scope, cause=cause, by="cause", limit=LIMIT_MAX)
    total = page["total_runs"]
    if cause is not None and not total:
        await _fail_if_misspelt(client, scope, cause)
    if total and question is not None:
        click.echo(group_table(page["items"]), err=True)
        if lost := sum(group["count"] for group in page["items"] if group["cause"] in UNKNOWN_RESULTS):
            click.echo(f"{plural(lost, 'lost or timed-out run')} may already have done the work.", err=True)
            if question == "Redrive":
                click.echo("Lost and timed-out at_most_once runs are left out.", err=True)
        click.confirm(f"{question} {plural(total, 'dead run')}?", abort=True, err=True)
    return Confirmed(total, {**scope, "cause": cause, "as_of": page["as_of"]})


async def _fail_if_misspelt(client: AsyncClient, scope: Json, cause: str) -> None:
    if groups := (await client.dead_run_groups(**scope, by="cause"))["items"]:
        causes = ", ".join(f"'{group['cause']}'" for group in groups)
        raise CommandFailed(f"No selected dead run has the cause '{cause}'. Their causes are {causes}.")


async def act_on_all(
    send: Callable[..., Awaitable[Json]], runs: Confirmed, label: str, counted: tuple[str, ...]
) -> Json:
    """Send the request page by page, and return the sums of the `counted` fields. Say how far a failed one came."""
    sums, cursor = dict.fromkeys(counted, 0), None
    try:
        with progress(label, runs.total, min_total=PROGRESS_MIN_ITEMS) as advance:
            while True:
                done = await send(**runs.request, cursor=cursor)
                counts = {name: done.get(name, 0) for name in counted}  # During an upgrade, a node may lack one.
                sums = {name: sums[name] + counts[name] for name in counted}
                advance(sum(counts.values()))
                if (cursor := done["next_cursor"]) is None:
                    break
    except BaseException:  # Also after Ctrl-C.
        so_far = f"at least {sums[counted[0]]} of {plural(runs.total, 'run')} {counted[0]}"
        click.echo(f"Stopped with {so_far}. `horae run dead` shows the rest.", err=True)
        raise
    if (gone := runs.total - sum(sums.values())) > 0:
        click.echo(f"{plural(gone, 'run')} had already left the dead list.", err=True)
    return sums
