"""Lists of runs across jobs, compared with a naive filter over everything that was stored."""

import random
from collections.abc import Iterator
from itertools import count
from typing import Any

import pytest

from node.interface.runs import RunFilter
from node.service.search import run_search
from statemachine.model.records import Run, RunState
from tests.support.httpapi.backend import NOW_MS, Backend, open_backend

FOREVER_MS = 2 * NOW_MS
LABELS: list[dict[str, str]] = [{}, {"env": "prod"}, {"env": "dev", "tier": "1"}]


@pytest.fixture
def backend() -> Iterator[Backend]:
    with open_backend() as backend:
        yield backend


async def random_history(backend: Backend, rng: random.Random) -> tuple[list[Run], dict[str, dict[str, str]]]:
    """Create runs in every state and both tiers. Return them, newest first, and the labels of the live jobs."""
    nodes, labels = [backend, backend.add_peer()], {}
    for number in range(9):
        fields: dict[str, Any] = {"team": rng.choice("aab"), "labels": rng.choice(LABELS), "max_retries": number % 2}
        fields |= [{}, {"all_nodes": True}, {"overlap_policy": "queue_all"}, {}][number % 4]
        labels[await backend.create_job(name=f"job{number}", **fields)] = fields["labels"]
    archived: dict[str, Run] = {}

    def stored() -> dict[str, Run]:
        with backend.reader.read_view() as view:
            return {item.run.run_id: item.run for item in view.stored_runs("", FOREVER_MS)}

    for step in range(1, 100):
        job_id = rng.choice(list(labels))
        backend.fire(job_id) if step % 3 else await backend.service.jobs.run_now(job_id)
        runs = [run for run in stored().values() if run.fan_out is None and not run.parked]
        waiting = [run for run in runs if run.state in (RunState.QUEUED, RunState.RETRYING, RunState.SCHEDULED)]
        ticks = [run for run in waiting if run.state is RunState.SCHEDULED and run.kind == "scheduled"]
        first_ticks = {run.job_id: run for run in sorted(ticks, key=lambda run: -run.due_ms)}.values()
        waiting = [run for run in waiting if run not in ticks or run in first_ticks]  # Ticks are released in order.
        for run in rng.sample(waiting, min(len(waiting), 2)):
            await advance(run, rng.choice([node for node in nodes if run.kind != "node" or node.name == run.node]), rng)
        if step % 30 == 0:
            with backend.reader.read_view() as view:
                ready = [run for run in stored().values() if view.is_archivable(view.job(run.job_id), run, FOREVER_MS)]
            moved = {run.run_id: run for run in ready if rng.random() < 0.7}
            for _ in range(7):  # The cluster clock moves only with both nodes.
                now_ms = backend.clock.now_ms + 10_000
                for node in nodes:
                    node.set_time(now_ms)
            backend.archive(moved)
            nodes[1].set_time(backend.clock.now_ms)
            archived |= moved
            await backend.service.jobs.delete(job_id)
            del labels[job_id]
        elif (dead := [run for run in archived.values() if run.state is RunState.DEAD]) and step % 10 == 0:
            await backend.service.runs.redrive_dead(team=rng.choice(dead).team)
    return [run for _, run in sorted((archived | stored()).items(), reverse=True)], labels


async def advance(run: Run, node: Backend, rng: random.Random) -> None:
    action = rng.choice(["succeed", "fail", "fail", "start", "detach", "claim", "cancel", "wait", "wait"])
    node.set_time(node.clock.now_ms)
    if action == "cancel":
        await node.service.runs.cancel(run.run_id)
    elif action != "wait" and run.state is RunState.SCHEDULED:
        node.release(run.run_id)
    elif action == "wait" or node.claim(run.run_id).state is not RunState.CLAIMED:
        return
    elif action in ("succeed", "fail"):
        outcome = "succeeded" if action == "succeed" else "failed"
        node.finish(run.run_id, outcome=outcome, retry_at_ms=node.clock.now_ms + 1_000)
    elif action != "claim":
        getattr(node, action)(run.run_id)


def random_filter(rng: random.Random, runs: list[Run]) -> RunFilter:
    choices: dict[str, Any] = {
        "states": tuple(rng.sample(list(RunState), rng.randint(1, 2))),
        "team": rng.choice("aabbc"),
        "labels": rng.choice([(("env", None),), (("env", "prod"),), (("env", "dev"), ("tier", "1")), (("no", None),)]),
        "node": rng.choice(["n1", "n2", "n"]),
        "only_retried": True,
        "job_id": rng.choice(runs).job_id,
        "from_ms": rng.choice(runs).due_ms,
        "to_ms": rng.choice(runs).due_ms,
    }
    return RunFilter(**{"to_ms": FOREVER_MS} | dict(rng.sample(list(choices.items()), rng.randint(0, 3))))


def matches(run: Run, where: RunFilter, labels: dict[str, str]) -> bool:
    return (
        run.state in (where.states or RunState)
        and where.team in (None, run.team)
        and where.job_id in (None, run.job_id)
        and where.node in (None, run.node, *(attempt.node for attempt in run.attempts))
        and (not where.only_retried or run.attempt > 1 or run.state is RunState.RETRYING)
        and (where.from_ms or 0) <= run.due_ms < (where.to_ms or FOREVER_MS)
        and all(name in labels and value in (None, labels[name]) for name, value in where.labels)
    )


async def all_pages(backend: Backend, where: RunFilter, limit: int) -> list[Run]:
    page = await backend.service.runs.search(where, limit=limit)
    runs = list(page.items)
    while page.next_cursor is not None:
        page = await backend.service.runs.search(where, limit=limit, cursor=page.next_cursor)
        assert len(page.items) <= limit
        runs += page.items
    return runs


@pytest.mark.slow
@pytest.mark.parametrize("seed", [8, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(8))])
async def test_every_plan_agrees_with_a_naive_filter(backend: Backend, seed: int) -> None:
    """Seed 8 archives the run of an `all_nodes` job, redrives it and archives it again."""
    rng = random.Random(seed)
    runs, labels = await random_history(backend, rng)
    plans = run_search._plans
    for number in range(60):
        where = random_filter(rng, runs)
        with pytest.MonkeyPatch.context() as patch:
            if number % 4 < 2:  # The scan would always win on so few runs.
                patch.setattr(run_search, "_plans", lambda *given, n=number % 4: list(plans(*given))[: n + 1][-1:])
            elif number % 4 == 2:  # As if there were too many of everything.
                limits = {"IDS_SORTED_MAX": 1, "JOB_IDS_MAX": 1, "QUICK_STEPS": 40, "SEARCH_S": 0, "EMPTY_SEARCH_S": 0}
                for name, value in limits.items():
                    patch.setattr(run_search, name, value)
            found = await all_pages(backend, where, rng.choice([7, 50]))
        expected = [run for run in runs if matches(run, where, labels.get(run.job_id, {}))]
        assert [(run.run_id, run.state) for run in found] == [(run.run_id, run.state) for run in expected], where


async def test_runs_that_are_not_due_are_listed_only_on_request(backend: Backend) -> None:
    job_id = await backend.create_job(overlap_policy="allow")
    due, ahead = backend.fire(job_id), backend.fire(job_id)
    backend.clock.now_ms -= 1_000
    backend.open_session("127.0.0.1:8101")
    expected = {
        RunFilter(): [due],
        RunFilter(states=(RunState.QUEUED,)): [due],
        RunFilter(states=(RunState.QUEUED, RunState.CLAIMED)): [ahead, due],
        RunFilter(to_ms=FOREVER_MS): [ahead, due],
    }
    assert {where: [run.run_id for run in await all_pages(backend, where, 5)] for where in expected} == expected


@pytest.mark.slow
@pytest.mark.parametrize(
    "where",
    [
        RunFilter(team="small"),
        RunFilter(states=(RunState.RUNNING,)),
        RunFilter(states=(RunState.CANCELLED,)),
        RunFilter(node="n1"),
    ],
)
async def test_an_old_run_is_found_without_reading_the_newer_ones(
    backend: Backend, where: RunFilter, monkeypatch: pytest.MonkeyPatch
) -> None:
    old = backend.fire(await backend.create_job(team="small"))
    if RunState.CANCELLED in where.states:
        await backend.service.runs.cancel(old)
    else:
        backend.start(old)
    for _ in range(7):  # The node index has one row per 65 s.
        backend.set_time(backend.clock.now_ms + 10_000)
    busy = await backend.create_job()
    for _ in range(40):
        backend.fire(busy)
    steps, scan = count(), run_search._by_time
    monkeypatch.setattr(run_search, "ROWS_PER_STEP", 1)
    monkeypatch.setattr(run_search, "_by_time", lambda *given: (s for s, _ in zip(scan(*given), steps, strict=False)))
    page = await backend.service.runs.search(where)
    assert ([run.run_id for run in page.items], page.next_cursor) == ([old], None)
    assert next(steps) < 10
