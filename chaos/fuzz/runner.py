"""Run scenarios, search seeds for one that fails, and shrink it."""

import logging
import traceback
from collections import deque
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import replace
from functools import partial
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, get_args

from chaos.fuzz import invariants
from chaos.fuzz.checks.limits import check_limits
from chaos.fuzz.checks.receivers import check_receivers
from chaos.fuzz.checks.run_values import check_previous_successes
from chaos.fuzz.checks.runs import check_runs
from chaos.fuzz.checks.timing import check_timing
from chaos.fuzz.client import Client, Failed
from chaos.fuzz.cluster import MemoryCluster
from chaos.fuzz.generate import generate
from chaos.fuzz.history import history_of
from chaos.fuzz.model import Finding, Model
from chaos.fuzz.scenario import EPOCH_MS, Step
from chaos.fuzz.target import scripted_executors
from chaos.model import job as policies
from chaos.model.judge import RETENTION_RULES, judge
from chaos.sim.campaign import MEMORY_DISK
from chaos.sim.hosts.node import ARCHIVE
from chaos.sim.parallel import worker_pool
from chaos.sim.shrinking import shrink
from node.base.isolation import error_counts
from statemachine.protocol.commands import RepairTable

CHECK_EVERY_STEPS = 4
SHRINK_TRIES_MAX = 150


def run_scenario(steps: Sequence[Step], model: Model | None = None) -> list[Finding]:
    """Play a scenario on a new cluster, and record it in `model`. Returns no findings if it passed. Deterministic."""
    model = model or Model()
    model.requires_tokens = any(step.caller for step in steps)
    for step in steps:
        if step.verb == "DISABLE":
            model.disabled_types.setdefault(step.subject, []).append(step.body)
    settings: dict[str, Any] = {"archive": ARCHIVE, "requires_tokens": model.requires_tokens}
    cluster: MemoryCluster
    executors = partial(
        scripted_executors, calls=model.calls, now_ms=lambda: cluster.now_ms, disabled_types=model.disabled_types
    )
    with (
        TemporaryDirectory(prefix="horae-", dir=MEMORY_DISK if MEMORY_DISK.is_dir() else None) as root,
        closing(MemoryCluster(Path(root), executors, epoch_ms=EPOCH_MS, **settings)) as cluster,
        _logged_errors() as findings,
    ):
        model.notifications = cluster.notifications
        client = Client(cluster, model)
        try:
            for number, step in enumerate(steps, start=1):
                client.play(step)
                if number % CHECK_EVERY_STEPS == 0 or findings:
                    findings += _check_state(cluster, model)
                if findings:
                    return findings
            unaccounted = client.finish()
            findings += _check_state(cluster, model)
            model.history = history_of(cluster, model)
            findings += check_scenario(model)
            findings += unaccounted
            if not findings:
                client.run_tasks()
                findings += _check_state(cluster, model)
        except Failed as failure:
            findings.append(failure.finding)
        except Exception as error:
            findings.append(Finding("exception", _describe(error)))
        return findings


def check_scenario(model: Model) -> Iterator[Finding]:
    """Judge a finished scenario by the model, and then by the fuzzer's own checks."""
    assert model.history is not None
    judged = policies.Model(model.history)
    yield from (Finding(breach.rule, breach.message) for breach in judge(judged))
    for rule in RETENTION_RULES:
        yield from (Finding(rule.__name__, violation.message) for violation in rule(model.history))
    for check in (check_runs, check_timing):
        yield from check(model, judged)
    for other in (check_receivers, check_previous_successes, check_limits):
        yield from other(model)


def run_seed(seed: int) -> list[Finding]:
    """Generate and play the scenario of a seed."""
    return run_scenario(generate(seed))


def search(first_seed: int, *, jobs: int) -> Generator[list[Finding]]:
    """Run consecutive seeds in `jobs` processes until the generator is closed. Results come in order."""
    seeds = count(first_seed)
    if jobs == 1:
        yield from map(run_seed, seeds)
    with worker_pool(jobs) as pool:
        pending = deque(pool.submit(run_seed, next(seeds)) for _ in range(4 * jobs))
        for seed in seeds:
            pending.append(pool.submit(run_seed, seed))
            yield pending.popleft().result()


def shrink_scenario(steps: Sequence[Step], check: str) -> list[Step]:
    """Remove steps, then fields of request bodies, for as long as the same check fails."""
    tried: dict[str, bool] = {}

    def fails(candidate: Sequence[Step]) -> bool:
        if (text := repr(list(candidate))) not in tried:
            tried[text] = any(finding.check == check for finding in run_scenario(candidate))
        return tried[text]

    def without_steps(whole: Sequence[Step]) -> list[Step]:
        kept, _, _ = shrink(
            range(len(whole)), lambda part: fails([whole[at] for at in part]), tries_max=SHRINK_TRIES_MAX
        )
        return [whole[at] for at in kept]

    # Most failures need only one job, and dropping the others first saves many long runs.
    for name in dict.fromkeys(step.job for step in steps if step.job):
        alone = [step for step in steps if step.job in (None, name)]
        if fails(alone):
            steps = alone
            break
    return without_steps(_without_fields(without_steps(steps), fails))


def _without_fields(steps: list[Step], fails: Callable[[Sequence[Step]], bool]) -> list[Step]:
    for at, step in enumerate(steps):
        for name in step.body if isinstance(step.body, dict) else ():
            smaller = replace(step, body={key: value for key, value in steps[at].body.items() if key != name})
            if fails([*steps[:at], smaller, *steps[at + 1 :]]):
                steps[at] = smaller
    return steps


def _check_state(cluster: MemoryCluster, model: Model) -> Iterator[Finding]:
    try:
        invariants.check(cluster)
    except AssertionError as error:
        yield Finding("tables", _describe(error))
    with cluster.read_view() as view:
        counters = view.counters()
        # Most scenarios end before automatic repair starts (after ten minutes), so look for stuck rows directly.
        broken = [
            place for place in get_args(RepairTable) if view.find_stuck(place, None, rows_max=10**6, keys_max=1).keys
        ]
    if counters.healed or broken:
        yield Finding("repair", f"repaired {counters.healed}, would repair {broken}")
    # The time and the zone rules never change in a scenario.
    if counters.next_ticks_corrected > sum(job.reschedules for job in model.jobs.values()):
        yield Finding("repair", f"corrected {counters.next_ticks_corrected} next ticks")
    if counters.commands_failed:
        yield Finding("failed-command", "a command raised an exception and was rolled back")


def _describe(error: BaseException) -> str:
    frames = traceback.extract_tb(error.__traceback__)[-1:]
    return repr(error) + "".join(f" at {Path(frame.filename).name}:{frame.lineno}: {frame.line}" for frame in frames)


@contextmanager
def _logged_errors() -> Iterator[list[Finding]]:
    """Collect ERROR log records as findings, and silence the lower levels."""
    findings: list[Finding] = []

    class Collector(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            error = record.exc_info[1] if record.exc_info else None
            findings.append(Finding("error-log", record.getMessage() + (f": {_describe(error)}" if error else "")))

    counts_before = error_counts.copy()
    error_counts.clear()  # Repeated errors are otherwise logged only now and then.
    collector, disabled = Collector(), logging.root.manager.disable
    logging.disable(logging.WARNING)
    logging.root.addHandler(collector)
    try:
        yield findings
    finally:
        logging.root.removeHandler(collector)
        logging.disable(disabled)
        error_counts.clear()
        error_counts.update(counts_before)
