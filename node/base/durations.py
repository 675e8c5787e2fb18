"""The duration syntax of the API, the CLI, configuration files and `@every`: 90s, 1h30m, 1.5d or 2w."""

import re
from collections.abc import Mapping
from decimal import Decimal, localcontext

Units = Mapping[str, Decimal | int]

UNITS_S: Units = {"ms": Decimal("0.001"), "s": 1, "m": 60, "h": 3600, "d": 86_400, "w": 604_800}
UNIT_NAMES = {"s": "seconds", "d": "days"}
"""The units that a field can have."""
DURATION_LENGTH_MAX = 512
_NUMBER = r"(?:[0-9]{1,18}(?:\.[0-9]{0,18})?|\.[0-9]{1,18})"
_TERM = re.compile(rf"({_NUMBER})([^0-9.]+)")
DURATION_PATTERN = rf"^(?:{_NUMBER}|(?:{_NUMBER}(?:{'|'.join(UNITS_S)}))+)$"
"""The texts that `parse_duration` accepts, for JSON Schema."""
DELAY_FIELDS = ("run_in", "expires_in")
"""The duration fields whose names have no unit. A plain number means seconds."""


def unit_of(field: str) -> str | None:
    """Return the unit of a numeric field that holds a duration, or None for any other field. The name decides."""
    if field.endswith("_per_s"):
        return None
    return "s" if field.endswith("_s") or field in DELAY_FIELDS else "d" if field.endswith("_days") else None


def accepted_form(unit: str = "s") -> str:
    """Describe the values of a duration field, for an error message."""
    return f"a duration such as 90s, 1h30m or 3d (units: {', '.join(UNITS_S)}), or a number of {UNIT_NAMES[unit]}"


def terms_of(text: str, units: Units = UNITS_S) -> list[tuple[Decimal, str]]:
    """Return the amount and unit of each term of a duration such as 1h30m, or [] if the text is not one."""
    terms = _TERM.findall(text) if len(text) <= DURATION_LENGTH_MAX else []
    if "".join(amount + unit for amount, unit in terms if unit in units) != text:
        return []
    return [(Decimal(amount), unit) for amount, unit in terms]


def parse_duration(text: str, unit: str = "s", units: Units = UNITS_S) -> int | float:
    """Convert a duration, or a plain number of `unit`, to `unit`. A whole number is returned as an int.

    Raises ValueError with a message that follows the name of a field.
    """
    terms = terms_of(text + unit if re.fullmatch(_NUMBER, text) else text, units)
    if not terms:
        raise ValueError(f"must be {accepted_form(unit)}")
    with localcontext(prec=60):  # The sum is exact.
        number = sum((amount * units[name] for amount, name in terms), Decimal()) / units[unit]
    return int(number) if number == int(number) and number < 2**53 else float(number)


def format_duration(seconds: float) -> str:
    """Format seconds, as in 1h30m or 366d. `parse_duration` reads it back."""
    rest_s, text = Decimal(str(seconds)), ""
    for name in "dhm":
        count, rest_s = divmod(rest_s, UNITS_S[name])
        text += f"{count}{name}" if count else ""
    return text + f"{float(rest_s):.9f}".rstrip("0").rstrip(".") + "s" if rest_s or not text else text
