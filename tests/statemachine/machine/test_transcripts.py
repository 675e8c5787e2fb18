"""Replay the transcripts in testdata/ and compare their output.

Set HORAE_REWRITE_TRANSCRIPTS=1 to write the current output into the files, then review the diff. Line syntax:

    # TEXT                  a comment
    at MS                   set the clock
    by NODE                 set the proposer
    > COMMAND               consecutive commands form one proposal; `> repair` covers every row
    ? QUERY                 show part of the state
    ! drop TABLE RUN        corrupt a table by removing a row
    ! add TABLE RUN AT      corrupt a table by adding a row

Indented lines are the expected output.
"""

import os
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from statemachine.model.records import Run, RunState, TimerEntry, WaitsFor
from statemachine.queries.read_view import ReadView
from tests.support.paths import ROOT
from tests.support.statemachine.damage import add, drop, find_stuck, repair_everything
from tests.support.statemachine.driver import Driver
from tests.support.statemachine.notation import (
    format_event,
    format_record,
    format_reply,
    format_value,
    long_run_id,
    parse_command,
)

FOLDER = ROOT / "tests" / "statemachine" / "testdata"
FILES = sorted(FOLDER.glob("*.txt"))
RUN_FIELDS = (
    *("state", "reason", "attempt", "token", "node", "ahead", "waits_for", "stop", "retry_at_ms", "count", "until_ms"),
    *("lease", "attempts", "fan_out"),
)


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_transcript(path: Path, driver: Driver) -> None:
    text = path.read_text()
    played = "".join(f"{line}\n" for line in play(text.splitlines(), driver))
    if os.environ.get("HORAE_REWRITE_TRANSCRIPTS"):
        path.write_text(played)
    else:
        assert played == text


def test_transcripts_are_found() -> None:
    assert len(FILES) >= 8


def play(lines: list[str], driver: Driver) -> Iterator[str]:
    """Yield the transcript with its output lines regenerated."""
    now_ms, node, pending = 0, "n1", []
    for line, after in zip(lines, [*lines[1:], ""], strict=True):
        if line.startswith("at "):
            now_ms = int(line.removeprefix("at "))
        elif line.startswith("by "):
            node = line.removeprefix("by ")
        elif line.startswith("! "):
            damage(driver, *line.removeprefix("! ").split())
        elif line == "> repair":
            pending += repair_everything(driver, now_ms)
        elif line.startswith("> "):
            pending.append(parse_command(line.removeprefix("> "), now_ms))
        if not line.startswith("  "):
            yield line
        if pending and not after.startswith("> "):
            yield from proposed(driver, pending, node)
            pending = []
        if line.startswith("? "):
            yield from run_query(driver, line.removeprefix("? "))


def damage(driver: Driver, how: str, table: str, short: str, *at: str) -> None:
    {"drop": drop, "add": add}[how](driver, table, long_run_id(short), *at)


def proposed(driver: Driver, commands: list, node: str) -> Iterator[str]:
    outcome = driver.apply(*commands, node=node)
    yield from (f"  {format_reply(reply)}" for reply in outcome.replies)
    yield from (f"  {format_event(topic, event)}" for topic, event in outcome.events)


def run_query(driver: Driver, query: str) -> Iterator[str]:
    name, *words = query.split()
    with driver.read_view() as view:
        yield from (f"  {line}" for line in QUERIES[name](view, *words))


def format_run(run: Run) -> str:
    """Show `waits_for` only where it is a surprise: in a queued run that waits for something other than a node."""
    is_held_back = run.state is RunState.QUEUED and run.waits_for is not WaitsFor.NODE
    return format_record(run if is_held_back else replace(run, waits_for=False), *RUN_FIELDS)


def show_run(view: ReadView, short: str) -> Iterator[str]:
    run = view.run(long_run_id(short))
    yield "unknown" if run is None else format_run(run)


def show_runs(view: ReadView, job_id: str, *states: str) -> Iterator[str]:
    for run in view.runs_of_job(job_id, [RunState(state) for state in states]).items:
        yield f"{format_value(run.run_id)} {format_run(run)}"


def show_sessions(view: ReadView) -> Iterator[str]:
    for session in view.sessions():
        fields = ("node", "incarnation", "live", "held_due", "held_ahead", "renewal", "draining", "suspect")
        yield format_record(session, *fields)
    for node, incarnation in view.ended_sessions():
        yield f"claims to revoke: {node} {incarnation}"


def show_queue(view: ReadView) -> Iterator[str]:
    depth = {priority: count for priority, count in enumerate(view.queue_depth()) if count}
    yield " ".join(f"{count} of priority {priority}" for priority, count in depth.items()) or "empty"


def show_claims(view: ReadView, node: str, incarnation: str) -> Iterator[str]:
    yield " ".join(f"{format_value(run_id)}#{token}" for run_id, token in view.claims_of(node, int(incarnation)))


def show_outbox(view: ReadView) -> Iterator[str]:
    notifications = list(view.notifications_until(2**47 - 1))
    assert len(notifications) == view.notifications_pending()
    yield from (format_record(notification) for notification in notifications) if notifications else ["empty"]


def show_failures(view: ReadView, job_id: str) -> Iterator[str]:
    yield from [format_record(failure) for failure in view.notification_failures(job_id)] or ["none"]


def show_timers(view: ReadView) -> Iterator[str]:
    for at_ms, _, run_id, token, team, kind in view.timers_until(2**47 - 1):
        entry = TimerEntry(token=token, kind=kind, team=team)
        yield f"{at_ms} {format_value(run_id)} {format_record(entry)}"


def show_teams(view: ReadView) -> Iterator[str]:
    for name in view.team_names():
        use = view.team_use(name)
        team = view.team(name)
        settings = "the defaults" if team is None else format_record(team)
        yield f"{name}: {use.jobs} jobs, holds {use.held} ({use.held_ahead} ahead); {settings}"


def show_deadlines(view: ReadView) -> Iterator[str]:
    for at_ms, _, run_id in view.deadlines_until(2**47 - 1):
        yield f"{at_ms} {format_value(run_id)}"


def show_dead(view: ReadView) -> Iterator[str]:
    yield " ".join(map(format_value, view.run_index().finished(RunState.DEAD, None, "g"))) or "none"


def show_dead_groups(view: ReadView) -> Iterator[str]:
    groups = view.dead_list.groups(None, None, None)
    yield ", ".join(f"{group.job_id} {group.cause}: {group.runs}" for group in groups) or "none"


def show_stuck(view: ReadView) -> Iterator[str]:
    found = list(find_stuck(view))
    yield from (f"{table}: {format_value(name)}" for table, name in found) if found else ["nothing"]


def show_parked(view: ReadView, job_id: str) -> Iterator[str]:
    """Show the job's parked runs in release order."""
    parked = sorted((run for run in view.runs_of_job(job_id).items if run.parked), key=lambda run: run.release_ms)
    yield " ".join(format_value(run.run_id) for run in parked) or "none"


QUERIES: dict[str, Callable[..., Iterator[str]]] = {
    "run": show_run,
    "runs": show_runs,
    "sessions": show_sessions,
    "queue": show_queue,
    "claims": show_claims,
    "timers": show_timers,
    "parked": show_parked,
    "stuck": show_stuck,
    "dead": show_dead,
    "dead_groups": show_dead_groups,
    "deadlines": show_deadlines,
    "teams": show_teams,
    "outbox": show_outbox,
    "failures": show_failures,
    "source": lambda view, source: iter([" ".join(view.job_index().by_source(source)) or "none"]),
    "next": lambda view, job_id: iter([format_value(view.next_run_ms(job_id))]),
    "calendars": lambda view: iter([format_record(calendar) for calendar in view.calendars()]),
    "backfills": lambda view, job_id: iter([format_record(backfill) for backfill in view.backfills_of(job_id)]),
    "clock": lambda view: iter([format_value(view.clock_ms())]),
    "late": lambda view, job_id: iter([format_value(view.tick_index().late_cause(job_id))]),
    "timekeeping": lambda view: iter([format_value(view.timekeeping())]),
    "outages": lambda view: iter([format_record(outage) for outage in view.outages()] or ["none"]),
    "stats": lambda view, job_id: iter([format_record(view.job_stats(job_id)) or "nothing"]),
    "counters": lambda view: iter([format_record(view.counters())]),
    "job": lambda view, job_id: iter([format_value(view.job(job_id))]),
}
