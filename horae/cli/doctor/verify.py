"""The `horae verify` command."""

from collections import Counter
from collections.abc import Iterator
from typing import Any

import click

from horae.cli.support.api import call, client_options, find_job_id
from horae.cli.support.completers import complete_teams
from horae.cli.support.options import TIME, optional_job_argument
from horae.cli.support.output import Json, readable_time, show, status_line, table
from node.base.wording import plural
lazy from horae_sdk import AsyncClient

RANGES_MAX = 100_000
"""Ranges of each kind that are kept in memory. The counts include the others."""
UNVERIFIABLE_SHOWN_MAX = 20
_BY_REASON = ("skipped", "pending", "unverifiable", "backfilled")
_MISSED = ("misfire", "deadline")
"""The skip reasons of ticks that should have run, but could not start in time."""
_MEANINGS = {
    "lost": "the tick has neither a run nor a recorded skip",
    "doubled": "the tick has more than one record",
    "unexpected": "the job ran at a time that is not in its schedule",
    "wrong_count": "a skipped range does not count the ticks that it spans",
    "overdue": "the tick has not been fired for over an hour; run `horae job explain`",
    "keep_days": "the runs are older than the job's retention",
    "keep_runs": "the job keeps only its newest runs",
    "earlier_retention": "the runs were deleted under a shorter retention, or to free disk space",
    "file_removed": "their history file expired or was forgotten",
    "definition": "the job's definition at that time is no longer stored, or this node cannot evaluate it",
    "before_upgrade": "an earlier release did not record whether retention, max_runs or a delete explains the gap",
}


@click.command()
@optional_job_argument
@click.option("--since", "--from", "from_", type=TIME, help="Check ticks from this time on, such as 30d. [default: 1d]")
@click.option("--until", "--to", "to", type=TIME, help="Check ticks before this time. [default: now]")
@click.option("--team", shell_complete=complete_teams, help="Check only this team's jobs. [default: all your teams]")
@click.option("--require-success", is_flag=True, help="Exit with status 1 unless all finished work succeeded.")
@client_options
def verify(
    server: str,
    output: str | None,
    job: str | None,
    from_: str | None,
    to: str | None,
    team: str | None,
    require_success: bool,
) -> None:
    """Check that every tick has exactly one run or recorded skip.

    Ticks are recomputed from the jobs' past definitions and compared with the run history. Exits with status 1 if any
    tick is unaccounted for. Manual runs and backfills are not ticks.

    With --require-success, the check also fails if a tick is dead, cancelled, unverifiable, or skipped for a misfire or
    deadline, or if none has succeeded. A tick whose backfill run has succeeded counts as a success.

    \b
    Examples:
      horae verify --since 30d
      horae verify nightly-report --since 2026-11-01 --until 2026-12-01
      horae verify --team billing --require-success -o json
    """

    async def work(client: AsyncClient) -> Json:
        job_id = None if job is None else await find_job_id(client, job, team)
        total: dict[str, Any] = {}
        teams = [team] if job or team is not None else await _own_teams(client)
        with status_line() as show_status:
            show_status("0%")
            for done, name in enumerate(teams):
                start, end, cursor = total.get("from_at", from_), total.get("to_at", to), None
                while True:
                    page = await client.verify_ticks(team=name, job_id=job_id, from_=start, to=end, cursor=cursor)
                    _add(total, page)
                    show_status(f"{(done + page['progress']) / len(teams):.0%}  {_summary(total)}")
                    if (cursor := page["next_cursor"]) is None:
                        break
        return total

    total = call(server, work)
    if total["from_at"] == total["to_at"]:
        raise click.BadParameter("must be in the past, or there is nothing to check", param_hint="--since")
    if team is not None and job is None and not total["jobs"]:  # A misspelled team must not pass a scheduled check.
        raise click.BadParameter(f"team {team} has no jobs to check; see `horae team list`", param_hint="--team")
    show(total, output, _as_text)
    if require_success and (objections := [*_failures(total), *_doubts(total)]):
        raise click.ClickException("\n  ".join(["--require-success is not met:", *objections]))
    if total["unaccounted"]:
        raise click.exceptions.Exit(1)


async def _own_teams(client: AsyncClient) -> list[str | None]:
    """Return the teams of a person, or [None] if a request without a team covers all that the caller can see."""
    roles = (await client.whoami()).get("roles")
    return [*roles] if roles and "*" not in roles else [None]


def _add(total: dict[str, Any], page: Json) -> None:
    total |= {name: page[name] for name in ("from_at", "to_at")}
    for name in ("jobs", "due", "ran", "unaccounted"):
        total[name] = total.get(name, 0) + page[name]
    before = total.get("results", {})
    total["results"] = {name: before.get(name, 0) + ticks for name, ticks in page["results"].items()}
    for name in _BY_REASON:
        total[name] = dict(Counter(total.get(name, {})) + Counter(page[name]))
    for name in ("unaccounted_ranges", "unverifiable_ranges"):
        ranges = total.setdefault(name, [])
        ranges += page[name][: RANGES_MAX - len(ranges)]


def _failures(total: Json) -> Iterator[str]:
    """Describe the work that has ended without success, and that no backfill has made up for."""
    counts = Counter(total["skipped"] | total["results"]) - Counter(total["backfilled"])
    for state in ("dead", "cancelled"):
        if counts[state]:
            yield f"{plural(counts[state], f'{state} run')}; see `horae run list --state {state}`"
    if missed := sum(counts[reason] for reason in _MISSED):
        yield f"{plural(missed, 'tick')} could not start in time; see `horae run list --state skipped`"


def _doubts(total: Json) -> Iterator[str]:
    """Describe the evidence of success that is missing."""
    if not (total["results"]["succeeded"] or total["backfilled"]):
        yield "no run of this period has succeeded; see `horae status`, or use an earlier --since"
    if total["unverifiable_ranges"]:  # The counts leave out a range whose schedule is unknown.
        yield "the results of unverifiable ticks are unknown; use a later --since, or keep the history for longer"


def _summary(total: Json) -> str:
    results = total["results"]
    parts = [f"{total['due']:,} due", f"{results['succeeded']:,} succeeded"]
    parts += (f"{results[name]:,} {name}" for name in ("dead", "cancelled", "running") if results[name])
    skipped = {reason: ticks for reason, ticks in total["skipped"].items() if reason not in results}
    for name, by_reason in (
        ("waiting", total["pending"]),
        ("skipped", skipped),
        ("unverifiable", total["unverifiable"]),
    ):
        if counts := Counter[str](by_reason):
            named = (item for item in counts.most_common() if item[0] != name)
            reasons = ", ".join(reason if len(counts) == 1 else f"{ticks:,} {reason}" for reason, ticks in named)
            parts.append(f"{counts.total():,} {name}" + (reasons and f" ({reasons})"))
    if backfilled := sum(total["backfilled"].values()):
        parts.append(f"{backfilled:,} backfilled")
    return ", ".join([*parts, f"{total['unaccounted']:,} unaccounted"])


def _as_text(total: Json) -> str:
    period = f"from {readable_time(total['from_at'])} to {readable_time(total['to_at'])}"
    unverifiable, unaccounted = _per_job(total["unverifiable_ranges"]), total["unaccounted_ranges"]
    lines = _section("Unverifiable", unverifiable[:UNVERIFIABLE_SHOWN_MAX])
    if len(unverifiable) > UNVERIFIABLE_SHOWN_MAX:
        lines.insert(-1, f"Use -o json to see {len(unverifiable) - UNVERIFIABLE_SHOWN_MAX:,} more.")
    lines += _section("Unaccounted", unaccounted)
    if unlisted := total["unaccounted"] - sum(item["ticks"] for item in unaccounted):
        lines.insert(-1, f"Narrow the check to see {unlisted:,} more.")
    is_open = total["pending"] or any(_doubts(total))
    color = "red" if total["unaccounted"] or any(_failures(total)) else "yellow" if is_open else "green"
    summary = click.style(_summary(total), fg=color, bold=True)
    return "\n".join([*lines, f"Checked {plural(total['jobs'], 'job')} {period}", summary])


def _per_job(ranges: list[Json]) -> list[Json]:
    """Join the ranges of each job and reason, which pages divide."""
    joined: dict[tuple[str, str], Json] = {}
    for item in ranges:
        if (first := joined.setdefault(key := (item["job_id"], item["reason"]), item)) is not item:
            ticks = first["ticks"] and item["ticks"] and first["ticks"] + item["ticks"]
            joined[key] = {**first, "last_at": item["last_at"], "ticks": ticks}
    return list(joined.values())


def _section(title: str, ranges: list[Json]) -> list[str]:
    if not ranges:
        return []
    rows = [[item[name] for name in ("team", "job_name", "first_at", "last_at", "ticks", "reason")] for item in ranges]
    reasons = {item["reason"] for item in ranges}
    legend = [f"{reason}: {meaning}" for reason, meaning in _MEANINGS.items() if reason in reasons]
    return [f"{title}:", table(("team", "job", "first", "last", "ticks", "reason"), rows), *legend, ""]
