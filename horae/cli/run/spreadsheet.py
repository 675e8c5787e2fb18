"""The columns of `horae run list -o csv`."""

from collections.abc import Awaitable, Callable
from datetime import datetime

import click

from horae.cli.support.output import Json
from horae.cli.support.paging import LIMIT_MAX
from horae.cli.support.spreadsheet import Cell, write_csv

COLUMNS = (
    *("run_id", "job_id", "job_name", "team", "kind", "state", "due_at", "started_at", "finished_at"),
    *("duration_s", "ticks", "attempts", "node", "status", "reason", "detail"),
)


async def write_runs(page_at: Callable[..., Awaitable[Json]], *, limit: int, cursor: str | None, every: bool) -> None:
    """Print the first page that has runs or, with `every`, each page as it arrives, so that any number fits."""
    after, header = None if every else cursor, [COLUMNS]
    while True:
        page = await page_at(limit=LIMIT_MAX if every else limit, cursor=after)
        write_csv([*header, *map(_row, page["items"])])
        if page["next_cursor"] in (None, after):
            return
        after, header = page["next_cursor"], []
        if page["items"] and not every:
            click.echo(f"next page: --cursor {after} (or --all)", err=True)
            return


def _row(run: Json) -> list[Cell]:
    last = run["attempts"][-1] if run["attempts"] else {}
    cells = {
        **run,
        "duration_s": _seconds_between(run["started_at"], run["finished_at"]),
        "ticks": run.get("count", 1),
        "attempts": last.get("attempt", 0),
        "node": run.get("worker") or run["node"],
        "status": last.get("status"),
        "detail": last.get("detail"),
    }
    return [cells[name] for name in COLUMNS]


def _seconds_between(start: str | None, end: str | None) -> float | None:
    if start is None or end is None:
        return None
    return max((datetime.fromisoformat(end) - datetime.fromisoformat(start)).total_seconds(), 0)
