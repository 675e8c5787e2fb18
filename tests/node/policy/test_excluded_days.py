"""The time ranges that calendars exclude."""

import datetime

from node.policy.excluded_days import ExcludedDays
from statemachine.model.records import Calendar

DAY = datetime.date(1970, 1, 2).toordinal()
DAY_MS = 86_400_000


def test_spans_of_overlapping_calendars_stay_within_the_range() -> None:
    calendars = [Calendar(name="a", spans=((DAY, DAY),)), Calendar(name="b", spans=((DAY, DAY + 1),))]
    assert list(ExcludedDays(calendars, "UTC").spans(DAY_MS + 1, DAY_MS + 9)) == [(DAY_MS + 1, DAY_MS + 9)]
