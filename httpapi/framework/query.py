"""Query string parsing. All errors are reported at once, and unknown names are errors so that typos are noticed."""

import datetime
import re
from collections.abc import Sequence

from aiohttp import web

from httpapi.formats.decode import ERRORS_MAX, did_you_mean, shorten, wrong_choice
from httpapi.formats.operations import Parameter
from node.base.names import identifier_error
from node.interface.errors import FieldError, Malformed
from statemachine.model.limits import TEAM_LENGTH_MAX
from statemachine.model.records import RunState

TEXT_LENGTH_MAX = 1024
_INSTANT = re.compile(
    r"\d{4}-\d\d-\d\d[Tt ]\d\d:\d\d(:\d\d([.]\d{1,9})?)?(?P<offset>[Zz]|(?P<sign>[+ -])\d\d:?\d\d)?", re.ASCII
)


class Query:
    """The query string of one request. `known` lists the accepted parameter names; None accepts all.

    The parsing methods record an invalid value and return a placeholder, so `raise_errors` must be called after them.
    """

    def __init__(self, request: web.Request, known: Sequence[str] | None) -> None:
        self.request = request
        self._errors = [
            FieldError(path=shorten(name), message=f"unknown parameter{did_you_mean(name, known)}")
            for name in dict.fromkeys(request.query)
            if known is not None and name not in known
        ]

    def raise_errors(self) -> None:
        """Raise Malformed with all recorded errors, if there are any."""
        if self._errors:
            raise Malformed("Some query parameters are invalid.", self._errors[:ERRORS_MAX])

    def reject(self, parameter: Parameter, message: str) -> None:
        """Record an error."""
        self._errors.append(FieldError(path=parameter.name, message=message))

    def text(self, parameter: Parameter, length_max: int | None = None) -> str | None:
        """Return the parameter's single value, or None if it is absent."""
        values = self.request.query.getall(parameter.name, [])
        length_max = length_max or parameter.schema.get("maxLength", TEXT_LENGTH_MAX)
        if not values:
            if parameter.required:
                self.reject(parameter, "is required")
            return None
        if len(values) > 1:
            self.reject(parameter, "is given more than once")
        elif not values[0]:
            self.reject(parameter, "is empty; omit it or give a value")
        elif len(values[0]) > length_max:
            self.reject(parameter, f"is longer than {length_max} characters")
        return values[0]

    def texts(self, parameter: Parameter) -> list[str]:
        """Return all values of a repeatable parameter."""
        values = self.request.query.getall(parameter.name, [])
        count_max = parameter.schema["maxItems"]
        if len(values) > count_max:
            self.reject(parameter, f"is given more than {count_max} times")
        if any(len(value) > TEXT_LENGTH_MAX for value in values):
            self.reject(parameter, f"is longer than {TEXT_LENGTH_MAX} characters")
        return list(values)

    def integer(self, parameter: Parameter) -> int | None:
        """Return an integer within the schema's range, or the schema's default."""
        text, least, most = self.text(parameter), parameter.schema["minimum"], parameter.schema["maximum"]
        if text is None:
            return parameter.schema.get("default")
        if re.fullmatch(r"[0-9]{1,9}", text) and least <= int(text) <= most:
            return int(text)
        self.reject(parameter, f"must be an integer from {least} to {most}")
        return None

    def boolean(self, parameter: Parameter) -> bool | None:
        """Return `true` or `false`, in any case, as a bool."""
        text = self.text(parameter)
        if text is not None and text.lower() not in ("true", "false"):
            self.reject(parameter, wrong_choice(text, ["true", "false"]))
        return None if text is None else text.lower() == "true"

    def choice(self, parameter: Parameter) -> str | None:
        """Return one of the schema's enum values, or the schema's default."""
        text, choices = self.text(parameter), parameter.schema["enum"]
        if text is None:
            return parameter.schema.get("default")
        if text not in choices:
            self.reject(parameter, wrong_choice(text, choices))
        return text

    def team(self, parameter: Parameter) -> str | None:
        """Return a team name. An invalid name is an error, because it would silently match nothing."""
        text = self.text(parameter, TEXT_LENGTH_MAX)
        if text and (error := identifier_error(text, TEAM_LENGTH_MAX)) is not None:
            self.reject(parameter, error)
        return text

    def choices(self, parameter: Parameter) -> tuple[str, ...]:
        """Return some of the schema's enum values, given as repeated or comma-separated values."""
        known = parameter.schema["items"]["enum"]
        words = [word for value in self.texts(parameter) for word in value.split(",")]
        wrong = next((word for word in words if word not in known), None)
        if wrong is not None:
            self.reject(parameter, wrong_choice(wrong, known))
            return ()
        return tuple(dict.fromkeys(words))

    def states(self, parameter: Parameter) -> tuple[RunState, ...]:
        """Return `choices` as run states."""
        return tuple(map(RunState, self.choices(parameter)))

    def instant_ms(self, parameter: Parameter) -> int | None:
        """Return an RFC 3339 time as Unix milliseconds."""
        text = self.text(parameter)
        try:
            return None if text is None else parse_instant_ms(text)
        except ValueError as error:
            self.reject(parameter, str(error))
            return None


def parse_instant_ms(text: str) -> int:
    """Convert an RFC 3339 time with an offset to Unix milliseconds. Raise ValueError with a message for the client."""
    match = _INSTANT.fullmatch(text)
    if match is None:
        raise ValueError("must be a time such as 2026-11-30T01:00:00Z")
    if match["offset"] is None:
        raise ValueError("must include a UTC offset, such as Z or +02:00")
    if match["sign"] == " ":
        # An unescaped '+' in a query string is decoded as a space.
        text = text[: match.start("sign")] + "+" + text[match.end("sign") :]
    try:
        moment = datetime.datetime.fromisoformat(text.upper())
        return (moment - datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)) // datetime.timedelta(milliseconds=1)
    except ValueError, OverflowError:
        raise ValueError("is not a valid date and time; use one such as 2026-11-30T01:00:00Z") from None
