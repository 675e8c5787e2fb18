"""Query parameters → values. Every fault is named, an unknown one too: a typo must not become 'no filter'."""

from __future__ import annotations

import datetime
import re
from collections.abc import Sequence
from typing import Any, TypedDict, get_args

from aiohttp import web

from httpapi.wire.decode import ERRORS_MAX, did_you_mean, shorten, wrong_choice
from httpapi.wire.operations import operation_of
from node.interface import (
    CURSOR_LENGTH_MAX,
    LABEL_FILTERS_MAX,
    LIST_LIMIT_DEFAULT,
    LIST_LIMIT_MAX,
    TEAM_LENGTH_MAX,
    Consistency,
    FieldError,
    Malformed,
    RunState,
    identifier_error,
)

TEXT_LENGTH_MAX = 1024
_UNITS_S = {"s": 1, "m": 60, "h": 3600, "d": 86_400}
_INSTANT = re.compile(
    r"\d{4}-\d\d-\d\d[Tt ]\d\d:\d\d(:\d\d([.]\d{1,9})?)?(?P<offset>[Zz]|(?P<sign>[+ -])\d\d:?\d\d)?", re.ASCII
)


class AskedPage(TypedDict):
    limit: int
    cursor: str | None
    consistency: Consistency


class Query:
    """The query of one request. Read the parameters, then call `done`, which raises Malformed with all faults at once.

    Each reader takes the parameter's name and answers a harmless default where the value is wrong."""

    def __init__(self, request: web.Request, known: Sequence[str] | None = None) -> None:
        """`known`: absent, those that the route is described with."""
        if known is None:
            operation = operation_of(request.match_info.handler)
            assert operation is not None, "a route without a description says itself which parameters it knows"
            known = operation.query
        self._values = request.query
        self._errors = [
            FieldError(path=shorten(name), message=f"unknown parameter{did_you_mean(name, known)}")
            for name in dict.fromkeys(request.query)
            if name not in known
        ]

    def done(self) -> None:
        if self._errors:
            raise Malformed("Some query parameters cannot be accepted.", self._errors[:ERRORS_MAX])

    def refuse(self, name: str, message: str) -> None:
        self._errors.append(FieldError(path=name, message=message))

    def text(self, name: str, *, length_max: int = TEXT_LENGTH_MAX) -> str | None:
        """The one value of a parameter; None when it is not there."""
        values = self._values.getall(name, [])
        if not values:
            return None
        if len(values) > 1:
            self.refuse(name, "is given more than once")
        elif not values[0]:
            self.refuse(name, "is empty; leave it out or give a value")
        elif len(values[0]) > length_max:
            self.refuse(name, f"is longer than {length_max} characters")
        return values[0]

    def texts(self, name: str, *, count_max: int) -> list[str]:
        """All values of a parameter that may be repeated."""
        values = self._values.getall(name, [])
        if len(values) > count_max:
            self.refuse(name, f"is given more than {count_max} times")
        if any(len(value) > TEXT_LENGTH_MAX for value in values):
            self.refuse(name, f"is longer than {TEXT_LENGTH_MAX} characters")
        return list(values)

    def integer(self, name: str, *, least: int, most: int, default: int) -> int:
        text = self.text(name)
        if text is None:
            return default
        if re.fullmatch(r"[0-9]{1,9}", text) and least <= int(text) <= most:
            return int(text)
        self.refuse(name, f"must be an integer from {least} to {most}")
        return default

    def page(self) -> AskedPage:
        """Which part of a list is asked for, as the scheduler takes it."""
        limit = self.integer("limit", least=1, most=LIST_LIMIT_MAX, default=LIST_LIMIT_DEFAULT)
        cursor = self.text("cursor", length_max=CURSOR_LENGTH_MAX)
        return {"limit": limit, "cursor": cursor, "consistency": self.consistency()}

    def consistency(self) -> Consistency:
        return self.choice("consistency", Consistency) or "linearizable"

    def choice(self, name: str, kind: Any) -> Any:
        """One of a Literal's words; None when it is not there."""
        text, known = self.text(name), get_args(kind)
        if text in (None, *known):
            return text
        self.refuse(name, wrong_choice(name, text, known))
        return None

    def team(self) -> str | None:
        """A name that no team can have is a slip: it would find nothing, and say nothing."""
        text = self.text("team")
        fault = identifier_error(text, TEAM_LENGTH_MAX) if text else None
        if fault is not None:
            self.refuse("team", fault)
        return text

    def duration_s(self, name: str, *, default_s: int, most_s: int) -> int:
        """Seconds, or a number with s, m, h or d."""
        text = self.text(name)
        if text is None:
            return default_s
        found = re.fullmatch(r"([0-9]{1,6})([smhd]?)", text, re.ASCII)
        seconds = int(found[1]) * _UNITS_S[found[2] or "s"] if found else 0
        if 1 <= seconds <= most_s:
            return seconds
        self.refuse(name, f"must be from 1s to {most_s // 86400}d: seconds, or a number with s, m, h or d")
        return default_s

    def labels(self) -> tuple[tuple[str, str | None], ...]:
        """`label`, repeated: NAME=VALUE, or NAME for any value."""
        found: list[tuple[str, str | None]] = []
        for text in self.texts("label", count_max=LABEL_FILTERS_MAX):
            label, has_value, value = text.partition("=")
            if not label:
                self.refuse("label", "must be NAME=VALUE, or NAME for any value")
            found.append((label, value if has_value else None))
        return tuple(found)

    def states(self) -> tuple[RunState, ...]:
        """`state`, repeated or as a list with commas."""
        known = [state.value for state in RunState]
        words = [word for value in self.texts("state", count_max=len(known)) for word in value.split(",")]
        wrong = next((word for word in words if word not in known), None)
        if wrong is not None:
            self.refuse("state", wrong_choice("state", wrong, known))
            return ()
        return tuple(RunState(word) for word in dict.fromkeys(words))

    def instant_ms(self, name: str) -> int | None:
        """RFC 3339 with any offset, as unix milliseconds."""
        text = self.text(name)
        if text is None:
            return None
        try:
            return parse_instant_ms(text)
        except ValueError as fault:
            self.refuse(name, str(fault))
            return None

    def span_ms(self) -> tuple[int | None, int | None]:
        """`from` and `to`, as unix milliseconds."""
        from_ms, to_ms = self.instant_ms("from"), self.instant_ms("to")
        if from_ms is not None and to_ms is not None and from_ms > to_ms:
            self.refuse("to", "is before from")
        return from_ms, to_ms


def parse_instant_ms(text: str) -> int:
    """RFC 3339 with an offset as unix milliseconds. Raises ValueError with a sentence for the client."""
    match = _INSTANT.fullmatch(text)
    if match is None:
        raise ValueError("must be a time such as 2026-11-30T01:00:00Z")
    if match["offset"] is None:
        raise ValueError("must say its offset: end it with Z, or with one such as +02:00")
    if match["sign"] == " ":
        # In a query '+' means a blank unless it is written %2B; nothing else can stand here.
        text = text[: match.start("sign")] + "+" + text[match.end("sign") :]
    try:
        moment = datetime.datetime.fromisoformat(text.upper())
        return (moment - datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)) // datetime.timedelta(milliseconds=1)
    except (ValueError, OverflowError):
        raise ValueError("is not a time that exists; write it such as 2026-11-30T01:00:00Z") from None
