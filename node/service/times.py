"""The reading of typed times, so that a form and the scheduler use the same time zone data."""

from node.cron.schedule import InvalidSchedule
from node.cron.typed_times import parse_typed_time
from node.interface.errors import Invalid
from node.policy.validation import field_error


def typed_time_ms(text: str, tz: str) -> int:
    """Return the result of `parse_typed_time`. Raise Invalid."""
    try:
        return parse_typed_time(text, tz)
    except InvalidSchedule as error:
        raise Invalid(errors=[field_error(error)]) from error
