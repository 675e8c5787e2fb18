"""Seeds on several processors: the same verdicts in the same order, and none is lost with its process."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections import deque

import pytest

from chaos.sim.campaign import Campaign, SeedVerdict, failed_seed
from chaos.sim.seed_workers import in_workers, run_campaign
from node.base.clock import SystemClock
from tests.support.paths import ROOT

CAMPAIGN = Campaign(first_seed=5, seeds=3, nodes=3, steps=0)
DEADLY = 1
WAIT_S = 60.0


def check_history(seed: int) -> SeedVerdict:
    """Called in a worker."""
    if seed == DEADLY:
        os.kill(os.getpid(), signal.SIGKILL)
    return failed_seed(seed, CAMPAIGN, f"judged {seed}")


@pytest.mark.slow
def test_a_worker_that_dies_is_its_own_seed_s_failure() -> None:
    verdicts = list(in_workers(deque(range(3)), check_history, CAMPAIGN, 2))
    assert [verdict.seed for verdict in verdicts] == list(range(3))
    for verdict in verdicts:
        [violation] = verdict.violations
        died = "the process that simulated it died"
        assert violation.message == (died if verdict.seed == DEADLY else f"judged {verdict.seed}")
        assert verdict.replay == f"horae chaos sim --seed {verdict.seed} --nodes 3 --steps 0"


@pytest.mark.slow
def test_workers_say_what_one_process_says() -> None:
    here, there = (list(run_campaign(CAMPAIGN, SystemClock().monotonic, jobs=jobs)) for jobs in (1, 2))
    assert [(one.seed, one.trace, one.violations) for one in here] == [
        (one.seed, one.trace, one.violations) for one in there
    ]
    assert [one.seed for one in here] == [5, 6, 7]


def test_a_simulation_that_raises_is_a_failed_seed(monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(*_: object) -> SeedVerdict:
        raise ValueError("planted")

    monkeypatch.setattr("chaos.sim.seed_workers.run_seed", broken)
    [verdict, *_] = run_campaign(CAMPAIGN, SystemClock().monotonic)
    assert [violation.message for violation in verdict.violations] == ["the simulation broke down: ValueError: planted"]


@pytest.mark.slow
@pytest.mark.skipif(not sys.platform.startswith("linux"), reason="the kernel's death signal is Linux's")
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_a_campaign_that_is_killed_takes_its_workers_along(number: signal.Signals) -> None:
    command = [sys.executable, "-m", "horae", "chaos", "sim", "--seeds", "10", "--steps", "0", "--jobs", "2"]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        assert process.stdout.readline().startswith("seed 0: ok")
        process.send_signal(number)
        process.communicate(timeout=WAIT_S)  # to the end: its workers hold the same pipe
        assert process.returncode == -number


def test_ctrl_c_ends_all_of_it() -> None:
    command = [sys.executable, "-m", "horae", "chaos", "sim", "--seeds", "10", "--steps", "0", "--jobs", "2"]
    with subprocess.Popen(command, cwd=ROOT, start_new_session=True, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        assert process.stdout.readline().startswith("seed 0: ok")
        os.killpg(process.pid, signal.SIGINT)
        process.communicate(timeout=WAIT_S)  # to the end: its workers hold the same pipe
        assert process.returncode == 1
