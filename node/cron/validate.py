"""Expression validation: check the grammar, check that the dates exist, and suggest a correction."""

from collections.abc import Iterator
from functools import lru_cache
from typing import cast

from node.cron.pattern import HashResolver, canonical, pattern_of
from node.cron.syntax.dialects import agreed_expression, explain_readings, readings_of
from node.cron.syntax.errors import InvalidSchedule, ParseError, quoted
from node.cron.syntax.fields import DAY, KINDS, MONTH, FieldKind, Hashed
from node.cron.syntax.parser import EXPRESSION_CHARACTERS_MAX, ZONE_PREFIX, Cron, Every, parse
from node.cron.syntax.steps import is_wildcard
from node.cron.syntax.suggestions import plain_line, suggest_expression

EXPRESSION_CACHE_SIZE = 8192
NEVER_OCCURS = "this date never occurs; use L for the last day of a month, or pause the job to disable it"
_MIDNIGHT = cast("Cron", parse("0 0 * * *"))


def validate_expression(text: str, index: int | None = None) -> Cron | Every:
    """Parse and validate one expression. `index` is its position in a list. Raises InvalidSchedule."""
    try:
        return _parse_and_check(text)
    except ParseError as error:
        raise _with_advice(text, error.reason, index) from None


def _with_advice(text: str, reason: str, index: int | None) -> InvalidSchedule:
    """Return the error for a rejected expression. Its suggestion and settings together keep the meaning."""
    line = plain_line(text) if len(text) <= EXPRESSION_CHARACTERS_MAX and "\n" not in text.strip() else ""
    if readings := readings_of(line, _is_valid):
        reason, suggestion = f"{reason}; {explain_readings(readings)}", agreed_expression(readings)
    else:
        suggestion = suggest_expression(text, _is_valid)
    settings = []
    if zone := ZONE_PREFIX.match(text.strip()):
        settings.append(f"tz {quoted(zone[1])}")
    elif line.startswith("cron("):
        settings.append("the time zone of the rule, which is UTC by default")
    if len(line.split()) == len(KINDS) and is_wildcard(line) and not is_wildcard(suggestion or line):
        settings.append("dst_gap skip and dst_fold both")
    return InvalidSchedule(
        field="schedule", index=index, reason=reason, suggestion=suggestion, settings=", ".join(settings)
    )


@lru_cache(maxsize=EXPRESSION_CACHE_SIZE)
def _parse_and_check(text: str) -> Cron | Every:
    """Parse an expression and check that its dates exist for every job ID. Raises ParseError."""
    expression = parse(text)
    if isinstance(expression, Cron):
        dates = expression._replace(minute=_MIDNIGHT.minute, hour=_MIDNIGHT.hour)  # the time of day is irrelevant
        for resolve in _worst_case_resolvers(expression):
            if not pattern_of(canonical(dates, resolve)).dates.can_occur():
                raise ParseError(NEVER_OCCURS, DAY.name)
    return expression


def _is_valid(text: str) -> bool:
    try:
        _parse_and_check(text)
    except ParseError:
        return False
    return True


def _worst_case_resolvers(cron: Cron) -> Iterator[HashResolver]:
    """Yield the worst-case choices of `H` values (late days, each month), so validity never depends on the job ID."""
    month_hashed = any(isinstance(item, Hashed) for item in cron.month.items)
    for late in range(MONTH.last if month_hashed else 1):

        def resolve(kind: FieldKind, item: Hashed, late: int = late) -> int:
            if kind is DAY:
                return item.start_last
            return min(item.first + late, item.start_last)

        yield resolve
