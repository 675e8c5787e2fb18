"""The type of every tolerance in a checker, and the tolerances that several checkers share."""


class Allowance(float):
    """An amount that a checker tolerates. See "Tolerances" in chaos/DESIGN.md.

    The tests require a passing history just inside each allowance, and a failing one just beyond it.
    """


OBSERVATION_LAG_S = Allowance(1.0)
JITTER_S = Allowance(0.3)
"""Variation in the time that a call or a clock reading takes to arrive."""
ROUNDING_S = Allowance(0.005)
STEP_COMMITS = Allowance(3)
PROMPT_S = Allowance(1.5)
"""Time for a healthy cluster to start a run or to commit a result."""
MAINTENANCE_S = Allowance(15.0)
"""Time for background work after its cause or after healing, whichever is later."""
