"""The type of every tolerance in a checker, and the tolerances that several checkers share."""

from typing import Self

MEASUREMENT = "concepts/chaos.md#allowances"
"""The section that states the errors of the harness's own measurements."""


class Allowance(float):
    """An amount that a checker tolerates, and the promise that permits it.

    `section` is a page and an anchor under docs/, and `words` must occur in that section. The tests check this, and
    require a passing history just inside each allowance and a failing one just beyond it.
    """

    section: str
    words: str

    def __new__(cls, amount: float, section: str, words: str) -> Self:
        allowance = super().__new__(cls, amount)
        allowance.section, allowance.words = section, words
        return allowance


OBSERVATION_LAG_S = Allowance(1.0, MEASUREMENT, "a commit or a call up to 1 s late")
JITTER_S = Allowance(0.3, MEASUREMENT, "vary by 0.3 s")
"""Variation in the time that a call or a clock reading takes to arrive."""
ROUNDING_S = Allowance(0.005, MEASUREMENT, "by up to 5 ms")
STEP_COMMITS = Allowance(3, "concepts/chaos.md#checks", "and three commits")
PROMPT_S = Allowance(1.5, "concepts/how-it-works.md#background-work", "within 1.5 s")
"""Time for a healthy cluster to start a run or to commit a result."""
MAINTENANCE_S = Allowance(15.0, "concepts/how-it-works.md#background-work", "within 15 s")
"""Time for background work after its cause or after healing, whichever is later."""
