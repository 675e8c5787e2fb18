"""The parameters that calls share: names, what they mean, and what may stand there."""

from __future__ import annotations

from typing import get_args

from httpapi.web.parsing import IDEMPOTENCY_KEY_LENGTH_MAX, IDENTIFIER_LENGTH_MAX
from httpapi.wire.operations import Parameter
from node.interface import (
    CURSOR_LENGTH_MAX,
    LABEL_FILTERS_MAX,
    LIST_LIMIT_DEFAULT,
    LIST_LIMIT_MAX,
    NAME_LENGTH_MAX,
    PREVIEW_TICKS_MAX,
    TEAM_LENGTH_MAX,
    JobSort,
    JobState,
    RunState,
    TargetKind,
)

ZONE_LENGTH_MAX = 64
PREVIEW_TICKS_DEFAULT = 10
ATTEMPTS_MAX = 1_000_000

CONSISTENCY = Parameter(
    name="consistency",
    description="`linearizable` asks a majority first; `local` answers at once, also without a quorum, and "
    "`Horae-Stale-Seconds` says how old it may be.",
    schema={"type": "string", "enum": ["linearizable", "local"], "default": "linearizable"},
)
LIMIT = Parameter(
    name="limit",
    description="Items a page.",
    schema={"type": "integer", "minimum": 1, "maximum": LIST_LIMIT_MAX, "default": LIST_LIMIT_DEFAULT},
)
CURSOR = Parameter(
    name="cursor",
    description="`next_cursor` of the page before. It names the last item shown, so it stays valid while rows change.",
    schema={"type": "string", "minLength": 1, "maxLength": CURSOR_LENGTH_MAX},
)
PAGE = (LIMIT, CURSOR, CONSISTENCY)
_TEAM_NAME = {"type": "string", "pattern": "^[A-Za-z0-9][A-Za-z0-9_.-]*$", "maxLength": TEAM_LENGTH_MAX}
TEAM = Parameter(
    name="team",
    description="Only this team's.",
    schema=_TEAM_NAME,
)
TEAM_OF_SECRET = Parameter(
    name="team",
    description="Whose it is. Absent: the token's team, or `default`.",
    schema=_TEAM_NAME,
)
NAME_PART = Parameter(
    name="q",
    description="Only jobs with this in their names, in any case.",
    schema={"type": "string", "minLength": 1, "maxLength": NAME_LENGTH_MAX},
)
LABEL = Parameter(
    name="label",
    description="Only jobs with this label: `env=prod`, or `env` for any value. Repeat it: all must fit.",
    schema={"type": "array", "items": {"type": "string", "minLength": 1}, "minItems": 1, "maxItems": LABEL_FILTERS_MAX},
)
JOB_STATE = Parameter(
    name="state",
    description="Only jobs whose schedule makes runs, or only paused ones.",
    schema={"type": "string", "enum": list(get_args(JobState))},
)
TARGET = Parameter(
    name="target",
    description="Only jobs with this kind of target.",
    schema={"type": "string", "enum": list(get_args(TargetKind))},
)
SORT = Parameter(
    name="sort",
    description="`next_run_at`: those without one are last. A cursor belongs to the order that it was given for.",
    schema={"type": "string", "enum": list(get_args(JobSort))},
)
NAME = Parameter(
    name="name",
    description="Only jobs of exactly this name: a quick look-up.",
    schema={"type": "string", "minLength": 1, "maxLength": NAME_LENGTH_MAX},
)
JOB_ID = Parameter(
    name="job_id",
    description="Only this job's.",
    schema={"type": "string", "minLength": 1, "maxLength": IDENTIFIER_LENGTH_MAX},
)
RUN_STATES = Parameter(
    name="state",
    description="Only runs in these states; repeat it, or separate them by commas.",
    schema={
        "type": "array",
        "items": {"type": "string", "enum": [state.value for state in RunState]},
        "minItems": 1,
        "uniqueItems": True,
        "maxItems": len(RunState),
    },
)
ONLY_DEAD = Parameter(
    name="state",
    description="Must be `dead`; runs in other states are listed by job.",
    schema={"type": "string", "enum": [RunState.DEAD.value]},
    required=True,
)
_INSTANT = {"type": "string", "format": "date-time"}
FROM = Parameter(name="from", description="Due at this time or later (RFC 3339 with an offset).", schema=_INSTANT)
UNTIL = Parameter(name="to", description="Due before this time (RFC 3339 with an offset).", schema=_INSTANT)
NODE = Parameter(
    name="node",
    description="The member's id.",
    schema={"type": "string", "minLength": 1, "maxLength": IDENTIFIER_LENGTH_MAX},
    required=True,
)
WITHIN = Parameter(
    name="within",
    description="How far to look: seconds, or such as 90s, 30m, 12h, 7d (the most). Absent: an hour.",
    schema={"type": "string", "pattern": "^[0-9]{1,6}[smhd]?$", "default": "1h"},
)
PREVIEW_FROM = Parameter(name="from", description="Ticks after this time; absent: now.", schema=_INSTANT)
SCHEDULE = Parameter(
    name="schedule",
    description="An expression; repeat it for a union. Required without `job_id`.",
    schema={"type": "array", "items": {"type": "string"}, "minItems": 1},
)
ZONE = Parameter(
    name="tz",
    description="An IANA zone for `schedule`; absent: UTC.",
    schema={"type": "string", "minLength": 1, "maxLength": ZONE_LENGTH_MAX},
)
PREVIEW_COUNT = Parameter(
    name="n",
    description="How many ticks.",
    schema={"type": "integer", "minimum": 1, "maximum": PREVIEW_TICKS_MAX, "default": PREVIEW_TICKS_DEFAULT},
)
PREVIEW_JOB = Parameter(
    name="job_id",
    description="Whose `H` fields, jitter and calendars count; without `schedule` whose ticks are shown.",
    schema=JOB_ID.schema,
)
ATTEMPT = Parameter(
    name="attempt",
    description="Which attempt; absent: the one that is running, or else the last.",
    schema={"type": "integer", "minimum": 1, "maximum": ATTEMPTS_MAX},
)
FOLLOW = Parameter(
    name="follow",
    description="1: server-sent events, live, until the attempt is over (the run, when no attempt was chosen).",
    schema={"type": "integer", "enum": [0, 1], "default": 0},
)
IF_MATCH = Parameter(
    name="If-Match",
    location="header",
    description="The `ETag` of the object as it was read: makes this a compare-and-set (412 when it has changed).",
    schema={"type": "string", "pattern": '^(\\*|"?[0-9]{1,15}"?)$'},
)
IDEMPOTENCY_KEY = Parameter(
    name="Idempotency-Key",
    location="header",
    description="Repeating the same request with the same key changes nothing twice. Kept for 7 days.",
    schema={
        "type": "string",
        "minLength": 1,
        "maxLength": IDEMPOTENCY_KEY_LENGTH_MAX,
        "pattern": "^[!#-~]([ -~]*[!#-~])?$",
    },
)
LAST_EVENT_ID = Parameter(
    name="Last-Event-ID",
    location="header",
    description="The id of the last event that was seen: the stream goes on behind it.",
    schema={"type": "string"},
)
