"""`horae chaos fuzz`: search for a failing request sequence, or replay one."""

import math
import os
import secrets
from collections.abc import Sequence
from contextlib import closing
from importlib.util import find_spec
from typing import BinaryIO, NoReturn

import click

from chaos.fuzz.generate import generate
from chaos.fuzz.model import Finding
from chaos.fuzz.runner import run_scenario, search, shrink_scenario
from chaos.fuzz.scenario import parse_scenario
from horae.cli.support.options import POSITIVE_DURATION
from node.base.clock import SystemClock
from node.base.text import MIB, read_text
from node.base.wording import plural

DURATION_S = 60
PROGRESS_EVERY_S = 5.0
"""The least time between two lines of progress. A line appears only when a scenario has ended."""
FINDINGS_SHOWN = 5
SCENARIO_BYTES_MAX = 128 * MIB


@click.command()
@click.option(
    "--duration", type=POSITIVE_DURATION, help="Stop after this time. [default: 1m, or no limit with --seeds]"
)
@click.option("--seed", type=click.IntRange(0), help="Random seed of the first scenario. [default: random]")
@click.option("--seeds", type=click.IntRange(1), help="Stop after this many scenarios, each with a different seed.")
@click.option("--jobs", type=click.IntRange(1), help="Number of parallel processes. [default: one per CPU]")
@click.option("--replay", type=click.File("rb"), help="Run the scenario in this file instead of searching.")
def fuzz(
    duration: float | None, seed: int | None, seeds: int | None, jobs: int | None, replay: BinaryIO | None
) -> None:
    """Fuzz the API of a simulated cluster.

    Sends random request sequences on virtual time and checks every tick. At the first failure, prints a minimized
    scenario for --replay and exits with 1.

    \b
    Examples:
      horae chaos fuzz --duration 15m
      horae chaos fuzz --seed 42 --seeds 1
    """
    if find_spec("awscrt") is None:  # Without it, signed calls fail, which the checks would report as a violation.
        raise click.UsageError("The fuzzer needs the AWS extra. Install it in the Horae checkout: pip install '.[aws]'")
    if replay is not None:
        _replay(replay)
        return
    first_seed = secrets.randbelow(10**9) if seed is None else seed
    click.echo(f"starting at seed {first_seed}", err=True)
    clock = SystemClock()
    started_s = shown_s = clock.monotonic()
    deadline_s = started_s + (duration or (math.inf if seeds else DURATION_S))
    with closing(search(first_seed, jobs=1 if seeds == 1 else jobs or os.cpu_count() or 1)) as results:
        for done, findings in enumerate(results, start=1):
            now_s = clock.monotonic()
            if findings or done == seeds or now_s >= deadline_s:
                break
            if now_s - shown_s >= PROGRESS_EVERY_S:
                shown_s = now_s
                click.echo(_progress(done, seeds, now_s - started_s, deadline_s - now_s), err=True)
    last_seed = first_seed + done - 1
    if findings:
        click.echo(f"# FAILED ({findings[0].check}): horae chaos fuzz --seed {last_seed} --seeds 1")
        click.echo("removing the steps that the failure does not need; this can take minutes", err=True)
        steps = shrink_scenario(generate(last_seed), findings[0].check)
        click.echo("\n".join(map(str, steps)))
        _fail(run_scenario(steps))
    click.echo(f"passed: seeds {first_seed} to {last_seed}")


def _progress(done: int, seeds: int | None, took_s: float, left_s: float) -> str:
    passed = plural(done, "scenario") if seeds is None else f"{done} of {plural(seeds, 'scenario')}"
    left = "" if left_s == math.inf else f", {left_s:.0f} s left"
    return f"{passed} passed in {took_s:.0f} s{left}"


def _replay(file: BinaryIO) -> None:
    try:
        steps = parse_scenario(read_text(file, SCENARIO_BYTES_MAX))
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--replay") from None
    if findings := run_scenario(steps):
        _fail(findings)
    click.echo(f"passed: {plural(len(steps), 'step')}")


def _fail(findings: Sequence[Finding]) -> NoReturn:
    for check, detail in findings[:FINDINGS_SHOWN]:
        click.echo(f"# {check}: {detail}")
    raise SystemExit(1)
