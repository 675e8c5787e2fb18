"""Gauges of applications, for alerts and for autoscaling their task workers."""

from collections.abc import Iterator
from itertools import islice
from typing import NamedTuple

from prometheus_client.core import GaugeMetricFamily

from statemachine.model.limits import APPLICATION_TASKS_MAX, TEAM_APPLICATIONS_MAX
from statemachine.queries.read_view import ReadView
from statemachine.queries.task_index import FUTURE_COUNTED_MAX
from statemachine.store.keys import team_prefix
from statemachine.store.tasks import application_key, task_key

TEAMS_MAX = 200
TEAM_ROWS_MAX = 10 * FUTURE_COUNTED_MAX
TEAM_TASKS_MAX = 4 * APPLICATION_TASKS_MAX
"""Tasks read per team. Jobs can name any number, and one team must not hide the applications of another."""


class Load(NamedTuple):
    """An application's due runs, the wait of the oldest, and its attempts in progress."""

    team: str
    name: str
    waiting: int
    oldest_s: float
    running: int
    unserved_s: float
    """The longest wait for a task that no live worker knows."""


def application_gauges(view: ReadView, now_ms: int) -> list[GaugeMetricFamily]:
    """Return the depth and age of each application's queue, and its attempts in progress."""
    gauges = [
        GaugeMetricFamily(name, text, labels=("team", "application"))
        for name, text in (
            ("horae_application_waiting_runs", "Due runs of an application's tasks that no task worker has taken."),
            ("horae_application_oldest_waiting_seconds", "Time that the oldest of those runs has waited."),
            ("horae_application_running_runs", "Attempts that an application's task workers hold."),
        )
    ]
    for load in application_loads(view, None, now_ms):
        for gauge, value in zip(gauges, (load.waiting, load.oldest_s, load.running), strict=True):
            gauge.add_metric((load.team, load.name), value)
    return gauges


def application_loads(view: ReadView, team: str | None, now_ms: int) -> Iterator[Load]:
    """Yield the load of each application of one team, or of the first TEAMS_MAX."""
    after = b""
    for _ in range(TEAMS_MAX):
        if (first := next(view.task_index.names(team, after), None)) is None:
            break
        after = team_prefix(first[0])
        yield from _of_team(view, first[0], now_ms)


def _of_team(view: ReadView, team: str, now_ms: int) -> Iterator[Load]:
    index, tasks_left, rows_left = view.task_index, TEAM_TASKS_MAX, TEAM_ROWS_MAX
    for _, name in islice(index.names(team), TEAM_APPLICATIONS_MAX):
        key = application_key(team, name)
        tasks = dict(islice(index.tasks(key), tasks_left))
        backlogs, unserved_s = [], 0.0
        for task_name, task in tasks.items():
            if task.queued and task.paused_ms is None:  # More workers would not help a paused task.
                limit = min(task.queued, rows_left, FUTURE_COUNTED_MAX)
                backlogs.append(index.backlog(task_key(key, task_name), now_ms, limit))
                rows_left -= limit
                if backlogs[-1].age_ms / 1000 > unserved_s and not index.has_worker(task_key(key, task_name), now_ms):
                    unserved_s = backlogs[-1].age_ms / 1000
        age_s = max((backlog.age_ms for backlog in backlogs), default=0) / 1000
        running = sum(task.running for task in tasks.values())
        yield Load(team, name, sum(backlog.runs for backlog in backlogs), age_s, running, unserved_s)
        if not (tasks_left := tasks_left - len(tasks)):
            return
