"""Shrinking reduces a failing fault schedule to the faults that it needs."""

import itertools
import logging
import random
from collections.abc import Iterator, Sequence

import pytest
from click.testing import CliRunner

from chaos.sim.campaign import Campaign, SeedVerdict
from chaos.sim.environment.network import NO_PROCESS, Network
from chaos.sim.parallel import run_campaign
from chaos.sim.shrinking import shrink, shrink_seed
from horae.cli.tools.chaos_sim import sim
from node.base.clock import SystemClock


@pytest.mark.parametrize("seed", range(50))
def test_shrink_finds_exactly_the_required_faults(seed: int) -> None:
    rng = random.Random(seed)
    numbers = range(1, rng.randrange(2, 30))
    needed = set(rng.sample(numbers, rng.randrange(0, min(4, len(numbers)))))
    found, tries, minimal = shrink(numbers, needed.issubset, tries_max=1000)
    assert (found, minimal) == (sorted(needed), True)
    assert tries < 200


def test_shrink_keeps_one_of_several_causes() -> None:
    found, _, minimal = shrink(range(1, 13), lambda part: {2, 9} <= set(part) or {4, 5} <= set(part))
    assert minimal and found in ([2, 9], [4, 5])


def test_shrink_stops_at_the_try_limit() -> None:
    tried: list[Sequence[int]] = []

    def fails(part: Sequence[int]) -> bool:
        tried.append(part)
        return {1, 6, 12} <= set(part)

    found, tries, minimal = shrink(range(1, 13), fails, tries_max=7)
    assert len(tried) == tries == 7
    assert not minimal and {1, 6, 12} <= set(found)


def test_shrink_never_repeats_a_subset() -> None:
    tried: list[tuple[int, ...]] = []

    def fails(part: Sequence[int]) -> bool:
        tried.append(tuple(part))
        return {3, 4, 11} <= set(part)

    shrink(range(1, 13), fails, tries_max=1000)
    assert all(one != other for one, other in itertools.combinations(tried, 2))


FAULTS = ("reset", "clock", "leave", "pause")
STEPS = 8


def raise_later(network: Network, rng: random.Random) -> None:
    """Raise in the harness one second after a connection reset (the planted bug)."""

    def explode() -> None:
        raise RuntimeError("planted")

    network._loop.call_later(1.0, explode, context=NO_PROCESS)


@pytest.fixture
def failing(monkeypatch: pytest.MonkeyPatch) -> Iterator[SeedVerdict]:
    """A seed with several resets in its schedule."""
    monkeypatch.setattr(Network, "reset_random", raise_later)
    for seed in range(20):
        [verdict] = run_campaign(campaign_of(seed), SystemClock().monotonic)
        if any("reset" in fault for fault in verdict.faults[2:]):
            yield verdict
            return
    raise AssertionError("no seed has a reset among its later faults")


def campaign_of(seed: int) -> Campaign:
    return Campaign(first_seed=seed, seeds=1, nodes=3, steps=STEPS, faults=FAULTS)


@pytest.mark.long
def test_a_failing_seed_shrinks_to_the_fault_that_matters(failing: SeedVerdict) -> None:
    shrunk = shrink_seed(failing, campaign_of(failing.seed), SystemClock().monotonic)
    assert shrunk.minimal and shrunk.faults == 1
    [fault] = shrunk.verdict.faults
    number, *_ = fault.split()
    assert fault.endswith("reset")
    assert shrunk.verdict.replay.endswith(f" --steps {STEPS} --faults {','.join(FAULTS)} --only {number}")
    assert "planted" in shrunk.verdict.violations[0].message
    assert fault in failing.faults, "the fault keeps its number and time"


@pytest.mark.long
def test_cli_prints_a_shrunk_command_that_reproduces_the_failure(failing: SeedVerdict) -> None:
    result = CliRunner().invoke(sim, failing.replay.split()[3:])
    assert result.exit_code == 1
    assert f"seed {failing.seed}: FAILED" in result.output
    assert f"  reproduce: {failing.replay}\n" in result.output
    assert f"seed {failing.seed}: needs 1 of {STEPS} faults" in result.output
    assert f"  reproduce: {failing.replay} --only " in result.output
    again = result.output.splitlines()[-2].split()[4:]
    assert CliRunner().invoke(sim, [*again, "--no-shrink"]).exit_code == 1
    assert CliRunner().invoke(sim, [*failing.replay.split()[3:], "--only", "none"]).exit_code == 0


@pytest.mark.long
def test_cli_restores_logging_on_exit(caplog: pytest.LogCaptureFixture) -> None:
    assert CliRunner().invoke(sim, ["--steps", "0"]).exit_code == 0
    logging.getLogger("node.somebody").warning("still logged")
    assert [record.getMessage() for record in caplog.records] == ["still logged"]
