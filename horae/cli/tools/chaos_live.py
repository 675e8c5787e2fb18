"""`horae chaos live`: inject faults into real node processes."""

import asyncio
import secrets
import shutil
import signal
import tempfile
from functools import partial
from pathlib import Path

import click

from bench.harness.machine import commit_of_build
from chaos.checkers.timing import start_delay
from chaos.checkers.verdict import check_history, summary_line
from chaos.history.conditions import RECOVERED_S
from chaos.live import cpu, slow_syncs
from chaos.live.clock import libfaketime
from chaos.live.network import CommandFailed, missing_tools
from chaos.live.plan import (
    CLOCK_KINDS,
    CPU_KINDS,
    DEFAULT_KINDS,
    KINDS,
    SYNC_KINDS,
    WITHOUT_NAMESPACES,
    WORKER_KINDS,
    WORKERS,
    LivePlan,
)
from chaos.live.run import LiveRun, LiveVerdict
from chaos.live.services import minio
from horae.cli.support.options import POSITIVE_DURATION
from horae.cli.tools.chaos_report import PAGE, write_page
from horae.cli.tools.chaos_sim import parse_kinds, show_some

SHOWN_MAX = 20
COULD_NOT_RUN = 2
SEEDS = 2**31


def _build(context: click.Context, parameter: click.Parameter, folder: Path | None) -> Path | None:
    if folder is not None and not (folder / "horae" / "__main__.py").exists():
        raise click.BadParameter(f"{folder} does not contain the package `horae`")
    return folder


@click.command()
@click.option(
    "--seed",
    type=click.IntRange(0),
    help="Random seed that determines which faults are injected and when. [default: random]",
)
@click.option("--nodes", type=click.Choice(["3", "5"]), default="3", show_default=True, help="Number of nodes.")
@click.option(
    "--workers", type=click.IntRange(0, 16), default=WORKERS, show_default=True, help="Number of cluster workers."
)
@click.option(
    "--duration",
    default="10m",
    show_default=True,
    type=POSITIVE_DURATION,
    help="Duration of fault injection, excluding recovery and checks.",
)
@click.option(
    "--nemesis",
    default=",".join(DEFAULT_KINDS),
    callback=partial(parse_kinds, "nemesis", KINDS),
    help="Comma-separated fault types to inject. [default: all except power-cut, block-log and s3-down]",
)
@click.option(
    "--upgrade-to",
    type=click.Path(exists=True, file_okay=False, resolve_path=True, path_type=Path),
    callback=_build,
    help="Directory with a newer build for the upgrade fault: a source checkout, or the result of `pip install "
    "--target`. Without it, upgrades are skipped.",
)
@click.option(
    "--hostile",
    is_flag=True,
    help="Test isolation between teams: one team abuses the API while another runs normal jobs.",
)
@click.option(
    "--one-by-one",
    is_flag=True,
    help="Inject each fault type once and alone, ignoring --duration, and check the cluster's findings.",
)
@click.option(
    "--out",
    type=click.Path(file_okay=False, path_type=Path),
    help="Directory for node logs and the recorded test history, kept even if the test passes.",
)
@click.option("--report", "page", type=PAGE, help="Write an HTML report to this file.")
@click.option("--verbose", is_flag=True, help="Print each fault as it is injected.")
def live(
    seed: int | None,
    nodes: str,
    workers: int,
    duration: float,
    nemesis: tuple[str, ...],
    upgrade_to: Path | None,
    hostile: bool,
    one_by_one: bool,
    out: Path | None,
    page: Path | None,
    verbose: bool,
) -> None:
    """Inject faults into a cluster of real processes.

    Each node runs in its own network namespace, which requires root, iproute2 and iptables. Without them, nodes are
    only killed and paused. Clock faults require libfaketime. Exits with 1 if a guarantee is violated, or 2 if the test
    cannot run.

    \b
    Examples:
      horae chaos live --duration 2m
      horae chaos live --nodes 5 --nemesis kill,pause,partition --seed 7
    """
    missing = missing_tools()
    if one_by_one and hostile:
        raise click.UsageError("--one-by-one excludes --hostile")
    if one_by_one and nemesis == DEFAULT_KINDS:
        nemesis += ("block-log", "s3-down")
    kinds = tuple(kind for kind in nemesis if workers or kind not in WORKER_KINDS)
    plan = LivePlan(
        seed=secrets.randbelow(SEEDS) if seed is None else seed,
        nodes=int(nodes),
        workers=workers,
        duration_s=duration,
        nemeses=_available(kinds, missing, upgrade_to),
        hostile=hostile,
        one_by_one=one_by_one,
        upgrade_to=upgrade_to,
        isolated=not missing,
        commit=commit_of_build(),
    )
    root = Path(tempfile.mkdtemp(prefix="horae-chaos-")) if out is None else out
    root.mkdir(parents=True, exist_ok=True)
    run = LiveRun(plan, root, click.echo if verbose else lambda line: None)
    try:
        verdict = asyncio.run(_run_until_signal(run))
    except (CommandFailed, OSError) as error:
        click.echo(f"COULD NOT RUN: {error}; see {root}", err=True)
        raise SystemExit(COULD_NOT_RUN) from None
    _show(plan, verdict)
    if page is not None:
        write_page(page, verdict.history)
    click.echo(summary_line(check_history(verdict.history)))
    if verdict.violations:
        click.echo(f"  reproduce: {plan.command}\n  artifacts: {root}")
        raise SystemExit(1)
    if out is None:
        shutil.rmtree(root)


def _available(kinds: tuple[str, ...], missing: list[str], upgrade_to: Path | None) -> tuple[str, ...]:
    """Return the fault types that can be injected, and say which are skipped. Exits if none is left."""
    possible = kinds if not missing else tuple(kind for kind in kinds if kind in WITHOUT_NAMESPACES)
    if missing:
        kept = ", ".join(WITHOUT_NAMESPACES)
        click.echo(f"network namespaces unavailable ({', '.join(missing)}); injecting only {kept} on loopback")
    if CLOCK_KINDS.keys() & possible and libfaketime() is None:
        click.echo("libfaketime not found; skipping clock faults")
        possible = tuple(kind for kind in possible if kind not in CLOCK_KINDS)
    if SYNC_KINDS.intersection(possible) and not slow_syncs.is_supported():
        click.echo("seccomp listeners unavailable; skipping slow disk faults")
        possible = tuple(kind for kind in possible if kind not in SYNC_KINDS)
    if CPU_KINDS.intersection(possible) and not cpu.is_supported():
        click.echo("no writable cgroup; skipping CPU faults")
        possible = tuple(kind for kind in possible if kind not in CPU_KINDS)
    if "s3-down" in possible and minio() is None:
        click.echo("minio not found; skipping S3 faults")
        possible = tuple(kind for kind in possible if kind != "s3-down")
    if "upgrade" in possible and upgrade_to is None:
        click.echo("--upgrade-to not given; skipping upgrade faults")
        possible = tuple(kind for kind in possible if kind != "upgrade")
    if not possible:
        click.echo("COULD NOT RUN: none of the selected faults is available on this machine", err=True)
        raise SystemExit(COULD_NOT_RUN)
    return possible


async def _run_until_signal(run: LiveRun) -> LiveVerdict:
    """Run the test, treating SIGTERM like Ctrl-C so that cleanup still happens."""
    task = asyncio.current_task()
    assert task is not None
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    return await run.run()


def _show(plan: LivePlan, verdict: LiveVerdict) -> None:
    history, late = verdict.history, start_delay(verdict.history, verdict.history.healed_s + RECOVERED_S)
    show_some(verdict.violations, SHOWN_MAX)
    duration_s = round(history.healed_s) if plan.one_by_one else plan.duration_s
    result = "FAILED" if verdict.violations else "passed"
    faults = ", ".join(f"{count} {kind}" for kind, count in sorted(verdict.faults.items()))
    click.echo(
        f"{result}: seed {plan.seed}, {plan.nodes} nodes, {duration_s:g} s of"
        f" faults ({faults}), {len(history.operations)} requests, {len(history.calls)} attempts,"
        f" {verdict.entries} entries, late p99 {late.p99_s * 1000:.0f} ms, commit {plan.commit}"
    )
