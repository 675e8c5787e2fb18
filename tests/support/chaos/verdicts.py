"""Helpers for tests of the model, whose histories contain only the ticks that a case is about."""

from collections.abc import Callable

from chaos.history.events import History
from chaos.model.job import Model
from chaos.model.judge import Rule
from tests.support.chaos.edges import Edge
from tests.support.chaos.timelines import Timeline


def breaches(rule: Rule, history: History | Timeline) -> list[str]:
    model = Model(history.history() if isinstance(history, Timeline) else history)
    return [message for job in model.jobs.values() for message in rule(job)]


def at_most(
    name: str,
    rule: Rule,
    limit: float,
    build: Callable[[float], History | Timeline],
    allowances: str = "",
    step: float = 0.02,
) -> Edge:
    return Edge(name, allowances, lambda history: breaches(rule, history), build, limit, step)


def at_least(
    name: str,
    rule: Rule,
    limit: float,
    build: Callable[[float], History | Timeline],
    allowances: str = "",
    step: float = 0.02,
) -> Edge:
    return at_most(name, rule, -limit, lambda amount: build(-amount), allowances, step)
