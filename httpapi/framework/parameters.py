"""Query parameters and headers that several routes share, and constructors for the common kinds."""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Annotated, Any, get_args, get_origin

from httpapi.formats.operations import Parameter
from httpapi.framework.parsing import (
    IDEMPOTENCY_KEY_LENGTH_MAX,
    IDENTIFIER_LENGTH_MAX,
    expected_version,
    idempotency_key,
)
from httpapi.framework.query import Query, parse_instant_ms
from node.interface.errors import Malformed
from node.interface.jobs import LABEL_FILTERS_MAX
from node.interface.paging import CURSOR_LENGTH_MAX, LIST_LIMIT_DEFAULT, LIST_LIMIT_MAX, Consistency, PageOptions
from statemachine.model.limits import TEAM_LENGTH_MAX
from statemachine.model.records import RunState


def text(name: str, description: str, length_max: int = IDENTIFIER_LENGTH_MAX) -> Parameter:
    """Declare a non-empty string parameter."""
    schema = {"type": "string", "minLength": 1, "maxLength": length_max}
    return Parameter(name=name, description=description, schema=schema, read=Query.text)


def integer(name: str, description: str, minimum: int, maximum: int, **schema: Any) -> Parameter:
    """Declare an integer parameter with an inclusive range."""
    schema = {"type": "integer", "minimum": minimum, "maximum": maximum, **schema}
    return Parameter(name=name, description=description, schema=schema, read=Query.integer)


def boolean(name: str, description: str) -> Parameter:
    """Declare a parameter that is `true` or `false`."""
    return Parameter(name=name, description=description, schema={"type": "boolean"}, read=Query.boolean)


def choice(name: str, description: str, literal: Any, **schema: Any) -> Parameter:
    """Declare a parameter that accepts the values of a Literal type."""
    literal = get_args(literal)[0] if get_origin(literal) is Annotated else literal
    schema = {"type": "string", "enum": list(get_args(literal)), **schema}
    return Parameter(name=name, description=description, schema=schema, read=Query.choice)


def choices(name: str, description: str, values: Sequence[str]) -> Parameter:
    """Declare a parameter that accepts several of `values`."""
    items = {"type": "string", "enum": list(values)}
    schema = {"type": "array", "items": items, "minItems": 1, "uniqueItems": True, "maxItems": len(values)}
    return Parameter(name=name, description=description, schema=schema, read=Query.choices)


def instant(name: str, description: str) -> Parameter:
    """Declare an RFC 3339 time parameter, read as Unix milliseconds."""
    schema = {"type": "string", "format": "date-time"}
    return Parameter(name=name, description=description, schema=schema, read=Query.instant_ms)


def range_end(description: str) -> Parameter:
    """Declare the time parameter `to`, which must not precede `from`."""
    return replace(instant("to", description), read=_read_range_end)


def _read_range_end(query: Query, parameter: Parameter) -> int | None:
    to_ms = query.instant_ms(parameter)
    with suppress(ValueError):  # a missing or invalid `from` is handled by its own parameter
        if to_ms is not None and parse_instant_ms(query.request.query.get("from", "")) > to_ms:
            query.reject(parameter, "must not be earlier than the `from` parameter")
    return to_ms


Labels = tuple[tuple[str, str | None], ...]


def _read_labels(query: Query, parameter: Parameter) -> Labels:
    labels = []
    for text in query.texts(parameter):
        name, has_value, value = text.partition("=")
        if not name:
            query.reject(parameter, "must be NAME=VALUE, or NAME for any value")
        labels.append((name, value if has_value else None))
    return tuple(labels)


CONSISTENCY = choice(
    "consistency",
    "`linearizable` confirms the read with a quorum. `local` responds immediately, even without a quorum, and reports "
    "the possible staleness in `Horae-Stale-Seconds`.",
    Consistency,
    default="linearizable",
)
LIMIT = integer("limit", "Maximum number of items per page.", 1, LIST_LIMIT_MAX, default=LIST_LIMIT_DEFAULT)
CURSOR = text(
    "cursor", "The `next_cursor` of the previous page. It stays valid as items are added or removed.", CURSOR_LENGTH_MAX
)
TEAM = Parameter(
    name="team",
    description="Filter by team.",
    schema={"type": "string", "pattern": "^[A-Za-z0-9][A-Za-z0-9_.-]*$", "maxLength": TEAM_LENGTH_MAX},
    read=Query.team,
)
LABEL = Parameter(
    name="label",
    description="Filter by label: `env=prod`, or `env` for any value. If repeated, all labels must match.",
    schema={"type": "array", "items": {"type": "string", "minLength": 1}, "minItems": 1, "maxItems": LABEL_FILTERS_MAX},
    read=_read_labels,
)
JOB_ID = text("job_id", "Filter by job ID.")
ATTEMPTS_MAX = 1_000_000
ATTEMPT = integer("attempt", "Attempt number. Defaults to the running attempt, or else the latest.", 1, ATTEMPTS_MAX)
RUN_STATES = replace(
    choices(
        "state",
        "Filter by run state. Repeat the parameter or separate states with commas.",
        [state.value for state in RunState],
    ),
    read=Query.states,
)
IF_MATCH = Parameter(
    name="If-Match",
    location="header",
    description="The `ETag` from an earlier read. The request fails with 412 if the resource has changed since.",
    schema={"type": "string", "pattern": '^(\\*|"?[0-9]{1,15}"?)$'},
    read=lambda query, _: expected_version(query.request),
)


def _read_if_none_match(query: Query, parameter: Parameter) -> bool:
    text = query.request.headers.get(parameter.name)
    if text is not None and text.strip() != "*":
        raise Malformed.of_field(parameter.name, "only `*` is supported in If-None-Match; use If-Match for a version")
    return text is not None


IF_NONE_MATCH = Parameter(
    name="If-None-Match",
    location="header",
    description="With `*`, the request fails with 412 if the resource exists.",
    schema={"type": "string", "enum": ["*"]},
    read=_read_if_none_match,
)
IDEMPOTENCY_KEY = Parameter(
    name="Idempotency-Key",
    location="header",
    description="A unique key that makes the request safe to retry. Keys are kept for 7 days.",
    schema={
        "type": "string",
        "minLength": 1,
        "maxLength": IDEMPOTENCY_KEY_LENGTH_MAX,
        "pattern": "^[!#-~]([ -~]*[!#-~])?$",
    },
    read=lambda query, _: idempotency_key(query.request),
)
LAST_EVENT_ID = Parameter(
    name="Last-Event-ID",
    location="header",
    description="The ID of the last event received. The stream resumes after it.",
    schema={"type": "string"},
    read=lambda query, parameter: query.request.headers.get(parameter.name),
)


Paging = Annotated[PageOptions, LIMIT, CURSOR, CONSISTENCY]
ReadConsistency = Annotated[Consistency, CONSISTENCY]
TeamFilter = Annotated[str | None, TEAM]
LabelFilter = Annotated[Labels, LABEL]
TaskFilter = Annotated[
    dict[str, Any],
    text("application", "Only the runs of this application's tasks."),
    text("task", "With `application`: only the runs of this task."),
]
JobIdFilter = Annotated[str | None, JOB_ID]
StateFilter = Annotated[tuple[RunState, ...], RUN_STATES]
IfMatch = Annotated[int | None, IF_MATCH]
IdempotencyKey = Annotated[str | None, IDEMPOTENCY_KEY]
"""The Idempotency-Key header. Routes that are always safe to retry validate it but ignore it, as `_key`."""
_REPEAT_KEY = replace(
    IDEMPOTENCY_KEY,
    description="Any value makes the request safe to repeat: in spite of If-Match, it succeeds if the only write since "
    "that version has saved the same content.",
)
RepeatKey = Annotated[str | None, _REPEAT_KEY]
LastEventId = Annotated[str | None, LAST_EVENT_ID]
