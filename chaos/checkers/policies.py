"""The checker that applies the model's rules for each job."""

from collections.abc import Iterator

from chaos.history.events import History, Violation
from chaos.model.job import Model
from chaos.model.judge import judge


def ticks_follow_the_policies(history: History) -> Iterator[Violation]:
    """Check that each tick has one record, and that every call, skip and cancellation follows the job's settings."""
    for breach in judge(Model(history)):
        yield Violation(breach.guarantee, breach.message)
