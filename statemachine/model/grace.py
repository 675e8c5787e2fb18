"""The time for which a tick may wait before it counts as missed.

A conversion of the data stops the whole cluster. That is Horae's own doing, so it must not cost a tick: the grace of
the ticks that fall due meanwhile starts when the cluster is back.
"""

from statemachine.model.job_spec import GRACE_DEFAULT_MIN_S
from statemachine.model.records import Downtime, Job

BELATED_AFTER_MS = round(GRACE_DEFAULT_MIN_S * 1000)
"""A tick that is fired later than this, and runs only because its default grace is longer, is *belated*."""
BELATED_PRIORITY = 0
"""An outage can leave two hours of belated ticks, which must not delay the punctual ones."""
DOWNTIME_MS_MAX = 3_600_000
"""A cluster that was stopped for longer had an ordinary outage. Running all its ticks would flood the targets."""
DOWNTIME_MARGIN_MS = 60_000
"""Added at both ends of a downtime. Members drain before the last one stops, and return after the first one."""


def grace_ms(job: Job, release_ms: int, downtime: Downtime | None) -> int:
    """Return the grace of the job's tick that was released at `release_ms`.

    `catch_up` runs its missed ticks anyway, and needs to know them as missed to keep them in order.
    """
    own_ms = round(job.misfire_grace_s * 1000)
    if downtime is None or job.misfire_policy == "catch_up":
        return own_ms
    if release_ms < downtime.since_ms - DOWNTIME_MARGIN_MS:
        return own_ms
    # Commands such as the expiry of an old session can be applied before the first new session ends the downtime.
    until_ms = downtime.until_ms or downtime.since_ms + DOWNTIME_MS_MAX
    back_ms = until_ms + DOWNTIME_MARGIN_MS
    return own_ms + max(back_ms - release_ms, 0)
