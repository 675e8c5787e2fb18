"""The requests for teams, calendars and groups, and their validation. The CLI checks manifests with the same code."""

import datetime
import re
from collections.abc import Iterable, Sequence
from typing import Annotated

import msgspec

from executor.kubernetes.validation import NAMESPACE, NAMESPACE_RULE
from node.base.names import identifier_error
from node.cron.rfc3339 import known_zone
from node.cron.schedule import InvalidSchedule
from node.interface.errors import FieldError, Invalid
from node.policy.validation import field_errors, notify_errors
from statemachine.access.grants import ALL_NAMESPACES
from statemachine.model.fields import doc, limit_errors
from statemachine.model.groups import GROUP_NAME_RULE, GroupSpec, is_group_name
from statemachine.model.job_spec import KeepDays, KeepRuns, Notify
from statemachine.model.limits import (
    CALENDAR_NAME_LENGTH_MAX,
    CALENDAR_SPANS_MAX,
    INT_MAX,
    TEAM_LENGTH_MAX,
    WEIGHT_MAX,
)
from statemachine.model.records import (
    Calendar,
)
from statemachine.model.targets import TargetType

TYPO_WORD_LENGTH_MIN = 4
_WORD = re.compile(r"[a-z]+|[0-9]+")

Span = tuple[int, int]


class TeamRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A team's settings. Omitted fields are reset to their defaults."""

    max_concurrent: Annotated[
        int | None,
        doc("Maximum number of runs claimed at once. Unlimited by default.", "Concurrent run quota", ge=0, le=INT_MAX),
    ] = None
    weight: Annotated[int, doc("Share of contended slots, relative to other teams.", "Weight", ge=1, le=WEIGHT_MAX)] = 1
    max_jobs: Annotated[
        int | None, doc("Maximum number of jobs. Unlimited by default.", "Job quota", ge=0, le=INT_MAX)
    ] = None
    notify: Annotated[Notify | None, doc("Default notification settings for the team's jobs.", "Notifications")] = None
    keep_runs: KeepRuns = None
    keep_days: KeepDays = None
    target_types: Annotated[
        tuple[TargetType, ...] | None,
        doc(
            "Target types allowed besides noop. Defaults to http if tokens are required, otherwise all types.",
            "Target types",
        ),
    ] = None
    namespaces: Annotated[
        tuple[str, ...] | None,
        doc(
            "Kubernetes namespaces allowed, or `*` for all. Defaults to none if tokens are required, otherwise all.",
            "Namespaces",
            max_items=256,
            item_length=63,
        ),
    ] = None


def team_errors(team: str, request: TeamRequest, *, allow_link_local: bool) -> list[FieldError]:
    """Return the errors in a team's name and settings."""
    name_error = identifier_error(team, TEAM_LENGTH_MAX)
    errors = [] if name_error is None else [("team", name_error)]
    errors += notify_errors(request.notify, allow_link_local=allow_link_local)
    if request.target_types and len(set(request.target_types)) != len(request.target_types):
        errors.append(("target_types", "contains a duplicate; list each type once"))
    errors += [
        (f"namespaces[{index}]", f"is not a valid namespace; use {NAMESPACE_RULE}, or * for all")
        for index, name in enumerate(request.namespaces or ())
        if name != ALL_NAMESPACES and not NAMESPACE.fullmatch(name)
    ]
    return field_errors(errors, limit_errors(request))


def resembled_team(team: str, known: Iterable[str]) -> str | None:
    """Return the first of the known teams of which `team` may be a misspelling, or None.

    Such names differ only in case and punctuation, or by one letter in a word. Numbers and short words tell teams
    apart on purpose, as in `shop-eu` and `shop-us`.
    """
    words = _WORD.findall(team.lower())
    for name in known:
        others = _WORD.findall(name.lower())
        if len(words) != len(others):
            is_similar = "".join(words) == "".join(others)
        else:
            pairs = [pair for pair in zip(words, others, strict=True) if pair[0] != pair[1]]
            is_similar = not pairs or (len(pairs) == 1 and _is_typo(*pairs[0]))
        if is_similar and name != team:
            return name
    return None


def _is_typo(one: str, other: str) -> bool:
    """Return whether two different words differ by one added, missing, changed or swapped letter."""
    if not (one + other).isalpha() or max(len(one), len(other)) < TYPO_WORD_LENGTH_MIN:
        return False
    while one[:1] == other[:1]:
        one, other = one[1:], other[1:]
    return one[1:] in (other, other[1:]) or one in (other[1:], other[1::-1] + other[2:])


def misspelled_team(team: str, similar: str) -> Invalid:
    """Return the error for an unknown team whose name resembles another."""
    remedy = f"To add the team, an admin runs `horae team create {team}` or applies a manifest with `kind: Team`"
    return Invalid.of_field("team", f'there is no team {team}; did you mean "{similar}"? {remedy}')


class CalendarRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to create or replace a calendar."""

    days: Annotated[
        list[str], doc("Dates such as 2026-12-25, or inclusive ranges such as 2026-12-24/2027-01-01.", "Days")
    ]
    tz: Annotated[str | None, doc("Time zone of the days. Defaults to each job's own time zone.", "Time zone")] = None


def calendar_of(name: str, request: CalendarRequest) -> Calendar:
    """Convert a request to a calendar record. Raise Invalid with all errors."""
    errors = []
    if (message := identifier_error(name, CALENDAR_NAME_LENGTH_MAX)) is not None:
        errors.append(FieldError(path="name", message=message))
    if request.tz is not None:
        try:
            known_zone(request.tz)
        except InvalidSchedule as error:
            errors.append(FieldError(path="tz", message=error.message))
    spans = [_span_of(text) for text in request.days]
    message = "must be a date such as 2026-12-25, or an ascending range such as 2026-12-24/2027-01-01"
    errors += [FieldError(path=f"days[{index}]", message=message) for index, span in enumerate(spans) if span is None]
    merged = _merged([span for span in spans if span is not None])
    if len(merged) > CALENDAR_SPANS_MAX:
        errors.append(FieldError(path="days", message=f"has more than {CALENDAR_SPANS_MAX} separate dates or ranges"))
    if errors:
        raise Invalid(errors=errors)
    return Calendar(name=name, tz=request.tz, spans=merged)


def _span_of(text: str) -> Span | None:
    first, slash, last = text.partition("/")
    try:
        days = [datetime.date.fromisoformat(day) for day in (first, last if slash else first)]
    except ValueError:
        return None
    if [day.isoformat() for day in days] != [first, last if slash else first] or days[0] > days[1]:
        return None
    return days[0].toordinal(), days[1].toordinal()


def _merged(spans: Sequence[Span]) -> tuple[Span, ...]:
    """Sort spans and merge those that overlap or touch."""
    merged: list[Span] = []
    for first, last in sorted(spans):
        if merged and first <= merged[-1][1] + 1:
            merged[-1] = (merged[-1][0], max(merged[-1][1], last))
        else:
            merged.append((first, last))
    return tuple(merged)


def days_of(calendar: Calendar) -> list[str]:
    """Return a calendar's dates and ranges as the API shows them."""
    return ["/".join(datetime.date.fromordinal(day).isoformat() for day in sorted({*span})) for span in calendar.spans]


class GroupRequest(GroupSpec, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A concurrency group's settings. An omitted limit is removed."""

    paused: Annotated[
        bool | None, doc("Whether the group's runs wait. If omitted, the group stays as it is.", "Paused")
    ] = None  # type: ignore[assignment]  # Only a request can leave it open.
    team: Annotated[
        str | None,
        doc(
            "Owning team. Defaults to the token's team, or `default`.", "Team", min_length=1, max_length=TEAM_LENGTH_MAX
        ),
    ] = None


def group_errors(name: str, request: GroupRequest) -> list[FieldError]:
    """Return the errors in a group's name and settings."""
    errors = [] if is_group_name(name) else [("name", f"must be {GROUP_NAME_RULE}")]
    if request.team is not None and (message := identifier_error(request.team, TEAM_LENGTH_MAX)) is not None:
        errors.append(("team", message))
    return field_errors(errors, limit_errors(request))
