"""Parallel campaigns: run seeds in a pool of worker processes."""

import gc
import logging
import os
import signal
from collections import deque
from collections.abc import Callable, Generator, Iterator
from concurrent.futures import Future, ProcessPoolExecutor
from concurrent.futures.process import BrokenProcessPool
from contextlib import contextmanager
from functools import partial
from multiprocessing import get_context

from chaos.sim.campaign import Campaign, SeedVerdict, failed_seed, run_seed
from executor.base.helper_process import die_with_parent

QUEUED_PER_WORKER = 4
"""Seeds queued per worker. Verdicts are yielded in seed order, so workers need to run ahead."""

Simulate = Callable[[int], SeedVerdict]
Pending = tuple[int, Future[SeedVerdict]]


def run_campaign(campaign: Campaign, monotonic: Callable[[], float], *, jobs: int = 1) -> Generator[SeedVerdict]:
    """Yield each seed's verdict in order, using `jobs` processes (1 means this process).

    A seed fails if its simulation raises or its worker dies.
    """
    seeds = range(campaign.first_seed, campaign.first_seed + campaign.seeds)
    simulate = partial(_simulate, campaign, monotonic)
    return (simulate(seed) for seed in seeds) if jobs == 1 else in_workers(deque(seeds), simulate, campaign, jobs)


def _simulate(campaign: Campaign, monotonic: Callable[[], float], seed: int) -> SeedVerdict:
    try:
        return run_seed(seed, campaign, monotonic)
    except Exception as error:
        return failed_seed(seed, campaign, f"the simulation crashed: {type(error).__name__}: {error}")


def in_workers(seeds: deque[int], simulate: Simulate, campaign: Campaign, jobs: int) -> Generator[SeedVerdict]:
    """Call `simulate` for each seed in `jobs` worker processes and yield the verdicts in order."""
    while seeds:
        suspects: list[int] = []
        with worker_pool(jobs) as workers:
            pending: deque[Pending] = deque()
            while (seeds or pending) and not suspects:
                try:
                    while seeds and len(pending) < QUEUED_PER_WORKER * jobs:
                        pending.append((seeds[0], workers.submit(_work, simulate, seeds[0])))
                        seeds.popleft()
                    verdict = pending[0][1].result()
                except BrokenProcessPool:
                    suspects = [seed for seed, _ in pending] or [seeds.popleft()]
                else:
                    pending.popleft()
                    yield verdict
        for seed in suspects:
            yield _rerun_alone(seed, simulate, campaign)


def _rerun_alone(seed: int, simulate: Simulate, campaign: Campaign) -> SeedVerdict:
    """Rerun one seed in its own process. A dying worker breaks the whole pool, which hides the seed that caused it."""
    with worker_pool(1) as workers:
        try:
            return workers.submit(_work, simulate, seed).result()
        except BrokenProcessPool:
            return failed_seed(seed, campaign, "the worker process died")


@contextmanager
def worker_pool(jobs: int) -> Iterator[ProcessPoolExecutor]:
    """Yield a process pool that cancels queued seeds on exit. Running seeds are stopped by their own SIGINT."""
    os.environ["PYTHONSAFEPATH"] = "1"  # the -P of `module_command`; multiprocessing builds its own command lines
    pool = ProcessPoolExecutor(jobs, mp_context=get_context("spawn"), initializer=_init_worker)
    try:
        yield pool
    finally:
        pool.shutdown(cancel_futures=True)


def _init_worker() -> None:
    """Set up a worker to die with its parent and to ignore SIGINT between seeds."""
    logging.disable(logging.CRITICAL)
    gc.freeze()  # Otherwise the imported modules are scanned after every seed.
    die_with_parent(os.getppid())
    signal.signal(signal.SIGINT, signal.SIG_IGN)


def _work(simulate: Simulate, seed: int) -> SeedVerdict:
    """Run a seed with SIGINT enabled, so that an interrupt still removes its files."""
    signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        return simulate(seed)
    finally:
        signal.signal(signal.SIGINT, signal.SIG_IGN)
