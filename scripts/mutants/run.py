"""`make mutants`: plant each bug of catalog.py, run the seeds of `make chaos` against it, and report the outcome."""

import logging
import os
import sys
from collections.abc import Iterable
from concurrent.futures import ProcessPoolExecutor
from contextlib import nullcontext
from dataclasses import replace
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import NamedTuple

import click

from chaos.checkers.verdict import CHECKS
from chaos.fuzz import runner
from chaos.sim.campaign import Campaign, run_seed
from node.base.clock import SystemClock
from scripts.mutants.catalog import MUTANTS, FuzzCampaign, Mutant, StaleMutant
from scripts.qualification.sampling import sample
from tests.support.paths import ROOT

PACKAGES = ("chaos", "executor", "horae", "httpapi", "node", "raftlog", "sdk/horae_sdk", "statemachine")
PROGRAMMING_ERRORS = ("NameError", "AttributeError", "TypeError")
"""An edit that raises one of these no longer fits the code around it; that is not a catch."""


class Result(NamedTuple):
    """How many seeds were run, and the checkers that failed on the last one (none: the mutant survived)."""

    seeds: int
    checkers: list[str]


def hunt(mutant: Mutant, seeds: int, results: Path | None = None) -> Result:
    """Run the first seeds until one fails. Raises StaleMutant, or AssertionError if it fails without the mutant too.

    Seeds are deterministic, so one whose outcome is in the directory `results` is not run again.
    """
    order = list(range(min(seeds, mutant.campaign.seeds)))
    if isinstance(mutant.campaign, FuzzCampaign):  # The last one has the settings at their limits, and catches most.
        order.insert(0, order.pop())
    for tried, seed in enumerate(order, start=1):
        if checkers := _outcome(seed, mutant.campaign, mutant, results):
            assert not _outcome(seed, mutant.campaign, None, results), f"seed {seed} fails without a mutant"
            return Result(tried, checkers)
    return Result(len(order), [])


def _outcome(seed: int, campaign: Campaign | FuzzCampaign, mutant: Mutant | None, results: Path | None) -> list[str]:
    saved = results and results / sha256(repr((seed, campaign, mutant)).encode()).hexdigest()
    if saved and saved.exists():
        return saved.read_text().split()
    with mutant.planted() if mutant else nullcontext():
        checkers = _failed_checkers(seed, campaign)
    if saved:
        (unfinished := saved.with_suffix(f".{os.getpid()}")).write_text(" ".join(checkers))
        unfinished.replace(saved)
    return checkers


def _failed_checkers(seed: int, campaign: Campaign | FuzzCampaign) -> list[str]:
    if isinstance(campaign, FuzzCampaign):
        findings = runner.run_seed(seed)
        _reject_programming_errors(finding.detail for finding in findings)
        return sorted({finding.check for finding in findings})
    verdict = run_seed(seed, replace(campaign, keep_history=True), SystemClock().monotonic)
    history = verdict.history
    assert history is not None
    _reject_programming_errors(history.errors)
    return [check.checker.__name__ for check in CHECKS if verdict.violations and any(check.checker(history))]


def _reject_programming_errors(errors: Iterable[str]) -> None:
    for error in errors:
        if any(name in error for name in PROGRAMMING_ERRORS):
            raise StaleMutant(error)


def _results_directory() -> Path:
    """Create the directory for the outcomes of this exact code, including uncommitted changes."""
    digest = sha256(sys.version.encode())
    sources = sorted(path for package in PACKAGES for path in (ROOT / package).rglob("*.py"))
    for path in (*sources, ROOT / "requirements.lock", Path(__file__)):
        digest.update(path.read_bytes())
    (directory := ROOT / "build/mutants" / digest.hexdigest()[:16]).mkdir(parents=True, exist_ok=True)
    return directory


@click.command()
@click.argument("names", nargs=-1, type=click.Choice(list(MUTANTS)), metavar="[MUTANT]...")
@click.option("--seeds", type=click.IntRange(1), default=40, show_default=True, help="Seed limit per mutant.")
@click.option("--jobs", type=click.IntRange(1), default=os.cpu_count(), help="Processes.  [default: one per CPU]")
@click.option("--sample", "share", type=click.FloatRange(0, 1), default=1.0, help="Share of the mutants to plant.")
@click.option("--seed", default=0, help="Random seed of --sample.")
def main(names: tuple[str, ...], seeds: int, jobs: int, share: float, seed: int) -> None:
    """Report which planted bugs the chaos suite catches. Exits with 1 if one survives or no longer applies."""
    mutants = {name: MUTANTS[name] for name in sample(names or list(MUTANTS), share, seed)}
    caught, hunt_one = 0, partial(hunt, seeds=seeds, results=_results_directory())
    try:
        for mutant in mutants.values():
            mutant.compile()
        with ProcessPoolExecutor(jobs, initializer=logging.disable) as pool:
            for name, result in zip(mutants, pool.map(hunt_one, mutants.values()), strict=True):
                caught += bool(result.checkers)
                outcome = "caught" if result.checkers else "SURVIVED"
                options = mutants[name].campaign.options
                note = f" ({options.strip()})" if options else ""
                click.echo(f"{name:34} {outcome:8} after {result.seeds:2} seeds  {', '.join(result.checkers)}{note}")
    except StaleMutant as error:
        raise click.ClickException(
            f"a mutant no longer applies: {error}. Update scripts/mutants/catalog.py."
        ) from error
    click.echo(f"{caught} of {len(mutants)} mutants caught")
    raise SystemExit(0 if caught == len(mutants) else 1)


if __name__ == "__main__":
    main()
