"""Measure CPU time by the number of workers: `python -m scripts.costs.workers`.

Every worker holds a claim throughout. Each round creates, dispatches and finishes RUNS runs, and renews RUNS workers.
"""

import tempfile
from collections import defaultdict
from time import process_time

from node.base.config import ClusterSettings
from node.leader.coordinator import Coordinator
from scripts.costs.apply import spread
from statemachine.model.targets import HttpTarget
from statemachine.protocol.commands import Command
from statemachine.protocol.events import RunClaimed
from tests.support.statemachine.driver import NOW_MS, Driver, Outcome, put_job
from tests.support.statemachine.runs import finish, open_node, run_now
from tests.support.statemachine.workers import from_worker, open_worker, renew_workers, worker_token

RUNS = 50
ROUNDS = 100


def measure(driver: Driver, workers: int) -> None:
    spent_us: dict[str, list[float]] = defaultdict(list)

    def apply(name: str, items: int, *commands: Command) -> Outcome:
        started_s = process_time()
        outcome = driver.apply(*commands)
        spent_us[name].append((process_time() - started_s) * 1e6 / items)
        return outcome

    nodes = [f"w{number}" for number in range(workers)]
    for member in ("n1", "n2", "n3"):
        open_node(driver, member, slots=256)
    driver.apply(worker_token(), put_job(target=HttpTarget(url="http://a"), run_on={"zone": "a"}))
    for node in nodes:
        apply("open", 1, open_worker(node, slots=256, tags={"zone": "a"}), run_now("A", node))
    coordinator = Coordinator(ClusterSettings())
    for number in range(ROUNDS):
        claims = apply("create and dispatch", RUNS, *(run_now("A", f"{number}-{run}") for run in range(RUNS)))
        apply("finish", RUNS, *(from_worker(node, finish(run.run_id)) for node, run in claims.sent(RunClaimed)))
        renewing = list(dict.fromkeys(nodes[(number * RUNS + index) % workers] for index in range(RUNS)))
        apply("renew", len(renewing), renew_workers(*renewing, renewal=number + 1))
        apply("apply of one run", 1, run_now("A", f"{number}"))
        with driver.read_view() as view:
            started_s = process_time()
            coordinator.step(0, NOW_MS, view)
            spent_us["leader step"].append((process_time() - started_s) * 1e6)
    print(f"{workers} workers, µs of CPU:", *(f"{name:>22}: {spread(us)}" for name, us in spent_us.items()), sep="\n")


if __name__ == "__main__":
    for count in (3, 1_000, 5_000):
        with tempfile.TemporaryDirectory() as path:
            measure(Driver(path), count)
