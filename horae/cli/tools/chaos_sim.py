"""`horae chaos sim`: run deterministic cluster simulations and report the results."""

import logging
import os
import sys
from collections.abc import Collection, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import click

from bench.harness.machine import commit_of_build
from chaos.history.events import Violation
from chaos.history.file import write_history
from chaos.sim.campaign import FAULT_KINDS, STEPS, Campaign, SeedVerdict
from chaos.sim.faults import summary_of
from chaos.sim.parallel import run_campaign
from chaos.sim.shrinking import shrink_seed
from horae.cli.tools.chaos_report import PAGE, write_page
from node.base.clock import SystemClock
from node.base.wording import plural

SHOWN_MAX = 10
LINES_MAX = 20
"""Maximum number of seeds for which every result is printed. With more, only failures and summaries are printed."""
SUMMARY_EVERY = 100
SHRUNK_MAX = 3
"""Maximum number of failed simulations to reduce to a minimal set of faults."""


def parse_kinds(
    noun: str, known: Collection[str], context: click.Context, parameter: click.Parameter, value: str | None
) -> tuple[str, ...]:
    """Parse a comma-separated list of fault types. The default is all that are `known`."""
    chosen = tuple(known if value is None else (part.strip() for part in value.split(",")))
    unknown = [kind for kind in chosen if kind not in known]
    if unknown:
        raise click.BadParameter(f"unknown {noun} {unknown[0]!r}; choose from {', '.join(known)}")
    return chosen


def _numbers(context: click.Context, parameter: click.Parameter, value: str | None) -> tuple[int, ...] | None:
    if value is None:
        return None
    parts = [] if value.strip() == "none" else value.split(",")
    if not all(part.strip().isdecimal() for part in parts):
        raise click.BadParameter("expected fault numbers such as 3,7,9, or 'none'")
    return tuple(sorted({int(part) for part in parts}))


def _fault_list() -> str:
    """Return the help's list of faults. `\\b` keeps click from joining its lines."""
    width = max(map(len, FAULT_KINDS))
    return "\n".join(["\b", "Faults:", *(f"  {kind:{width}}  {summary_of(kind)}" for kind in sorted(FAULT_KINDS))])


@click.command(epilog=_fault_list())
@click.option("--seed", default=0, show_default=True, help="Random seed of the first simulation.")
@click.option(
    "--seeds",
    type=click.IntRange(1),
    default=1,
    show_default=True,
    help="Number of simulations to run, each with a different seed.",
)
@click.option("--nodes", type=click.Choice(["3", "5"]), default="3", show_default=True, help="Number of nodes.")
@click.option(
    "--steps",
    type=click.IntRange(0, 1000),
    default=STEPS,
    show_default=True,
    help="Number of faults to inject per simulation.",
)
@click.option("--brief", is_flag=True, help="Run shorter simulations, with fewer jobs and shorter fault-free periods.")
@click.option(
    "--hostile",
    is_flag=True,
    help="Test isolation between teams: one team abuses the API while another runs normal jobs.",
)
@click.option("--leases", is_flag=True, help="Test lease expiry, using long-running attempts and frequent job changes.")
@click.option("--names", is_flag=True, help="Test concurrent writes to jobs that are addressed by name.")
@click.option("--groups", is_flag=True, help="Test concurrency groups, using overloaded groups whose limits change.")
@click.option("--backlogs", is_flag=True, help="Test progress, using a queue of runs behind each kind of limit.")
@click.option(
    "--faults",
    callback=partial(parse_kinds, "fault", FAULT_KINDS),
    help="Comma-separated fault types to inject; --help describes each. [default: all]",
)
@click.option(
    "--only",
    callback=_numbers,
    help="Inject only the faults at these positions in the seed's sequence (1 to --steps), such as 3,7, or 'none'.",
)
@click.option("--jobs", type=click.IntRange(1), help="Number of parallel processes. [default: one per CPU]")
@click.option("--stop-after", type=click.IntRange(1), help="Stop after this many failed simulations.")
@click.option(
    "--shrink/--no-shrink",
    default=True,
    show_default=True,
    help="After a failure, search for the fewest faults that reproduce it.",
)
@click.option("--report", "page", type=PAGE, help="Write an HTML report to this file (single seed only).")
@click.option(
    "--history",
    "record",
    type=PAGE,
    help="Write the event history to this file for `horae chaos report` (single seed only).",
)
@click.option("--verbose", is_flag=True, help="Show node logs and run one simulation at a time.")
def sim(
    seed: int,
    seeds: int,
    nodes: str,
    jobs: int | None,
    stop_after: int | None,
    shrink: bool,
    page: Path | None,
    record: Path | None,
    verbose: bool,
    **options: Any,
) -> None:
    """Inject faults into deterministically simulated clusters.

    The simulation runs on virtual time, and a seed always produces the same result. If a guarantee is violated, prints
    a minimized command that reproduces it and exits with 1.

    \b
    Examples:
      horae chaos sim --seeds 5000
      horae chaos sim --seed 42 --nodes 5 --faults kill,partition
      horae chaos sim --seed 42 --only 3,7 --report page.html
    """
    keep = page is not None or record is not None
    if keep and seeds > 1:
        raise click.UsageError("--report and --history require a single seed")
    commit = commit_of_build() if keep else ""
    campaign = Campaign(first_seed=seed, seeds=seeds, nodes=int(nodes), commit=commit, keep_history=keep, **options)
    if campaign.hostile + campaign.leases + campaign.names + campaign.groups + campaign.backlogs > 1:
        raise click.UsageError(
            "--hostile, --leases, --names, --groups and --backlogs are different workloads; choose one"
        )
    if not verbose:
        _silence_nodes(click.get_current_context())
    workers = 1 if verbose else min(jobs or os.cpu_count() or 1, seeds)
    clock = SystemClock()
    report = _Report(seeds=seeds, started_s=clock.monotonic())
    with closing(run_campaign(campaign, clock.monotonic, jobs=workers)) as verdicts:
        for verdict in verdicts:
            report.take(verdict, clock.monotonic())
            _write_outputs(verdict, page, record)
            if len(report.failed) == stop_after:
                break
    for failed in report.failed[:SHRUNK_MAX] if shrink else ():
        _shrink(failed, campaign, clock)
    report.conclude(clock.monotonic())
    if report.failed:
        raise SystemExit(1)


def _silence_nodes(context: click.Context) -> None:
    """Disable logging until the command ends, then restore it for in-process callers."""
    before = logging.root.manager.disable
    context.call_on_close(lambda: logging.disable(before))
    logging.disable(logging.CRITICAL)


def _write_outputs(verdict: SeedVerdict, page: Path | None, record: Path | None) -> None:
    if verdict.history is None:
        return
    if page is not None:
        write_page(page, verdict.history)
    if record is not None:
        write_history(record, verdict.history)


@dataclass(kw_only=True)
class _Report:
    """Progress and result output for a series of simulations."""

    seeds: int
    started_s: float
    done: int = 0
    virtual_s: float = 0.0
    failed: list[SeedVerdict] = field(default_factory=list)

    def take(self, verdict: SeedVerdict, now_s: float) -> None:
        self.done += 1
        self.virtual_s += verdict.virtual_s
        if verdict.violations:
            self.failed.append(verdict)
        if self.seeds <= LINES_MAX or verdict.violations:
            self._clear()
            _show(verdict)
        elif self.done % SUMMARY_EVERY == 0:
            self._clear()
            click.echo(self._summary(now_s))
        if sys.stderr.isatty() and self.seeds > 1:
            click.echo(f"\r{self._summary(now_s)}", nl=False, err=True)

    def _clear(self) -> None:
        """Erase the progress line."""
        if sys.stderr.isatty():
            click.echo("\r\033[K", nl=False, err=True)

    def _summary(self, now_s: float) -> str:
        took_s = now_s - self.started_s
        seeds = plural(self.seeds, "seed")
        return f"{self.done} of {seeds}, {len(self.failed)} failed, {took_s / self.done:.2f} s per seed"

    def conclude(self, now_s: float) -> None:
        self._clear()
        took_s = max(now_s - self.started_s, 1e-3)
        click.echo(
            f"{'FAILED' if self.failed else 'passed'}: {self.done - len(self.failed)} of {plural(self.done, 'seed')}"
            f" had no violations; {self.virtual_s:.0f} s simulated in {took_s:.0f} s"
            f" ({self.virtual_s / took_s:.0f} times real time)"
        )


def _show(verdict: SeedVerdict) -> None:
    late = verdict.healthy_start_delay
    click.echo(
        f"seed {verdict.seed}: {'FAILED' if verdict.violations else 'ok'}, {verdict.virtual_s:.0f} s,"
        f" {verdict.operations} requests, {verdict.calls} attempts, {verdict.entries} entries,"
        f" late p99 {late.p99_s * 1000:.0f} ms, trace {verdict.trace[:16]}"
    )
    show_some(verdict.violations, SHOWN_MAX)
    if verdict.violations:
        click.echo(f"  reproduce: {verdict.replay}")


def show_some(violations: Sequence[Violation], shown_max: int) -> None:
    """Print the first violations, and count the rest."""
    for violation in violations[:shown_max]:
        click.echo(f"  {violation}")
    if len(violations) > shown_max:
        click.echo(f"  and {len(violations) - shown_max} more")


def _shrink(failed: SeedVerdict, campaign: Campaign, clock: SystemClock) -> None:
    shrunk = shrink_seed(failed, campaign, clock.monotonic)
    least = "" if shrunk.minimal else "at most "
    click.echo(
        f"seed {failed.seed}: needs {least}{shrunk.faults} of {plural(len(campaign.numbers), 'fault')}"
        f" ({plural(shrunk.tries, 'run')})"
    )
    for line in shrunk.verdict.faults:
        click.echo(f"  {line}")
    click.echo(f"  {shrunk.verdict.violations[0]}")
    click.echo(f"  reproduce: {shrunk.verdict.replay}")
