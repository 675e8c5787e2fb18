"""Parallel campaigns give the same verdicts in the same order, and survive the death of a worker."""

import os
import signal
import subprocess
import sys
from collections import deque

import pytest

from chaos.sim.campaign import Campaign, SeedVerdict, failed_seed
from chaos.sim.parallel import in_workers, run_campaign
from node.base.clock import SystemClock
from tests.support.paths import ROOT

CAMPAIGN = Campaign(first_seed=5, seeds=3, nodes=3, steps=0)
FATAL_SEED = 1
WAIT_S = 60.0


def fake_simulate(seed: int) -> SeedVerdict:
    """Return a placeholder verdict, or kill the worker for the DEADLY seed."""
    if seed == FATAL_SEED:
        os.kill(os.getpid(), signal.SIGKILL)
    return failed_seed(seed, CAMPAIGN, f"checked {seed}")


@pytest.mark.long
def test_worker_death_fails_only_its_own_seed() -> None:
    verdicts = list(in_workers(deque(range(3)), fake_simulate, CAMPAIGN, 2))
    assert [verdict.seed for verdict in verdicts] == list(range(3))
    for verdict in verdicts:
        [violation] = verdict.violations
        assert ("died" if verdict.seed == FATAL_SEED else f"checked {verdict.seed}") in violation.message
        assert verdict.replay == f"horae chaos sim --seed {verdict.seed} --nodes 3 --steps 0"


@pytest.mark.long
def test_parallel_and_serial_campaigns_give_the_same_verdicts() -> None:
    here, there = (list(run_campaign(CAMPAIGN, SystemClock().monotonic, jobs=jobs)) for jobs in (1, 2))
    assert [(one.seed, one.trace, one.violations) for one in here] == [
        (one.seed, one.trace, one.violations) for one in there
    ]
    assert [one.seed for one in here] == [5, 6, 7]


def test_a_simulation_that_raises_is_a_failed_seed(monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(*_: object) -> SeedVerdict:
        raise ValueError("planted")

    monkeypatch.setattr("chaos.sim.parallel.run_seed", broken)
    [verdict, *_] = run_campaign(CAMPAIGN, SystemClock().monotonic)
    [violation] = verdict.violations
    assert "ValueError: planted" in violation.message


@pytest.mark.long
@pytest.mark.skipif(not sys.platform.startswith("linux"), reason="needs Linux's parent-death signal")
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_workers_die_with_the_campaign(number: signal.Signals) -> None:
    command = [sys.executable, "-m", "horae", "chaos", "sim", "--seeds", "10", "--steps", "0", "--jobs", "2"]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        assert process.stdout.readline().startswith("seed 0: ok")
        process.send_signal(number)
        process.communicate(timeout=WAIT_S)  # Waits for the workers too: they hold the same pipe.
        assert process.returncode == -number


@pytest.mark.long
def test_ctrl_c_stops_the_campaign_and_its_workers() -> None:
    command = [sys.executable, "-m", "horae", "chaos", "sim", "--seeds", "10", "--steps", "0", "--jobs", "2"]
    with subprocess.Popen(command, cwd=ROOT, start_new_session=True, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        assert process.stdout.readline().startswith("seed 0: ok")
        os.killpg(process.pid, signal.SIGINT)
        process.communicate(timeout=WAIT_S)  # Waits for the workers too: they hold the same pipe.
        assert process.returncode == 1
