"""The rule by which a waiting run gains priority, in the ready queue and in the queues of groups and tasks."""

from statemachine.model.limits import AGED_AFTER_MS


def aged_class(class_: int, waited_ms: int) -> int:
    """Return the priority class (0 is priority 9) in which a run competes after it has waited for so long."""
    return class_ - 1 if waited_ms >= AGED_AFTER_MS and class_ > 0 else class_
