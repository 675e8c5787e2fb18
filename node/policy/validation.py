"""Validation of job requests, and their conversion to stored jobs.

All errors are reported at once, each with its field path. The functions are pure: time and job id are arguments.
"""

import re
from collections.abc import Container, Iterable, Iterator, Sequence
from operator import attrgetter
from typing import Any, NamedTuple, get_args

import msgspec

from executor.base.run_values import names_in, texts_with_run_values
from executor.base.secret_refs import is_reference
from executor.registry import check_target
from node.alerts.destinations import is_masked, masked, service_of
from node.base.clock import rfc3339
from node.base.names import identifier_error, label_error, name_error
from node.cron.schedule import (
    InvalidSchedule,
    Schedule,
    ScheduleSpec,
    compile_schedule,
    instant_text,
    is_in_gap,
    parse_run_at,
    uses_hash,
)
from node.interface.errors import FieldError, Invalid
from node.interface.jobs import has_interval_mode
from node.interface.timeouts import timeout_of
from node.policy.default_grace import default_grace_s
from node.policy.moved_ticks import check_movable
from node.policy.timeline import spec_of, with_moves_of
from statemachine.jobs.validation import task_errors
from statemachine.model.defaults import non_default_reader
from statemachine.model.fields import ErrorAt, limit_errors
from statemachine.model.job_spec import DEFAULT_RETRIES, GRACE_DEFAULT_MIN_S, IntervalMode, JobRequest, JobSpec, Notify
from statemachine.model.limits import (
    ARGS_BYTES_MAX,
    CALENDAR_NAME_LENGTH_MAX,
    CLOCK_SKEW_MAX_MS,
    DAY_S,
    NAME_LENGTH_MAX,
    TEAM_LENGTH_MAX,
    TIME_MS_MAX,
)
from statemachine.model.records import Job, TimeField
from statemachine.model.targets import HTTP_NO_RETRY_DEFAULT, HttpTarget, TaskTarget

PRIORITIES = {"low": 2, "normal": 5, "high": 8}
TZ_WITHOUT_WALL_TIMES = "UTC"
"""Time zone of a job whose times do not depend on one. Other jobs must set `tz`: a guess could fire at a wrong hour."""
PAST_DAYS_MAX = 366
"""Limit for `first_tick_at`, because a node counts or runs every tick since then."""
_read_spec = non_default_reader(JobRequest, JobSpec.__struct_fields__)
_TIME_FIELDS: tuple[TimeField, ...] = get_args(TimeField)
WHOLE_MS_CHARACTERS = len("2026-01-01T00:00:00.000")
_interval_inputs = attrgetter("expressions", "tz", "starts_at_ms")
_OFFSET = re.compile(r"([Zz]|[+-]\d\d:\d\d)\s*\Z", re.ASCII)
_CONTROL = re.compile(r"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f]")
_LINK = re.compile(r"(?ai:https?)://[\w.-]+(?::[0-9]{1,5})?(?:[/?#][\w.~:/?#\[\]@!$&'()*+,;=%-]*)?")
"""A web address without credentials, spaces, quotes or angle brackets, so that it is a safe link in any markup."""
_LINK_ERROR = (
    "must be an http or https URL without credentials, such as https://wiki.example/report; "
    "percent-encode spaces and special characters"
)

Times = tuple[ScheduleSpec, Schedule, int | None]
"""A parsed schedule, its ticks, and the first of them."""


def admit(
    request: JobRequest,
    *,
    job_id: str,
    now_ms: int,
    allow_link_local: bool = False,
    before: Job | None = None,
) -> Job:
    """Return the job for a request or, with `before`, its next version. Raises Invalid with every field error.

    The job's timeline starts now, or at `first_tick_at`. For an update, edits.py adds the earlier part.
    """
    over_limit = limit_errors(request)
    errors = _name_errors(request, dict(over_limit) if over_limit else ())
    target, run_texts = msgspec.to_builtins(request.target), texts_with_run_values(request.target)
    if run_texts and before and not before.has_run_values and run_texts == texts_with_run_values(before.target):
        run_texts = {}  # The stored text is literal, and stays so until it is edited.
    errors += check_target(target, allow_link_local=allow_link_local, has_run_values=bool(run_texts))
    if request.notify is not None:
        errors += notify_errors(request.notify, allow_link_local=allow_link_local)
    if request.description is not None and _CONTROL.search(request.description):
        errors.append(("description", "must not contain control characters other than line breaks and tabs"))
    if request.runbook_url is not None and not _LINK.fullmatch(request.runbook_url):
        errors.append(("runbook_url", _LINK_ERROR))
    if request.all_nodes and request.target.is_remote:
        kind = request.target.__struct_config__.tag
        errors.append(("all_nodes", f"cannot be used with a {kind} target, which runs on no Horae node; remove it"))
    if type(request.target) is TaskTarget:
        errors += task_errors(request, request.target)
    if request.work_week and request.move_ticks is None:
        errors.append(("work_week", "applies only with move_ticks; to skip weekdays, leave them out of the schedule"))
    if request.run_in is not None:
        request = _with_run_at(request, now_ms, errors, is_in_range="run_in" not in dict(over_limit))
    if before is not None:
        errors += _replacement_errors(request, before)
    if before is None and request.previous_success_due_at is not None:
        errors += _position_errors(request, now_ms)
    args = _encode_args(request.args, errors)
    hash_seed = request.hash_seed if before is None else before.hash_seed
    start_ms = _start_ms(request, now_ms, errors) if before is None and request.first_tick_at else now_ms
    times = _parse_times(request, hash_seed or job_id, start_ms, errors, before)
    if errors or over_limit or times is None:
        raise Invalid(errors=field_errors(errors, dict(over_limit).items()))
    spec, schedule, first_due_ms = times
    fields = _read_spec(request)
    # These have another default in a request than in a job, or another form.
    fields["team"], fields["tz"], fields["args"] = request.team, spec.tz, args
    fields["timeout_s"] = timeout_of(request, before)
    fields["interval_mode"] = spec.interval_mode
    fields["max_retries"] = DEFAULT_RETRIES[request.delivery] if request.max_retries is None else request.max_retries
    fields["priority"] = PRIORITIES[request.priority] if isinstance(request.priority, str) else request.priority
    fields["misfire_policy"] = request.misfire_policy or ("skip" if request.run_at is None else "run_once")
    if request.misfire_grace_s is None:
        fields["misfire_grace_s"] = default_grace_s(schedule, fields["misfire_policy"], request.misfire_window_s)
        fields["has_long_default_grace"] = fields["misfire_grace_s"] > GRACE_DEFAULT_MIN_S
    else:
        fields["has_own_short_grace"] = request.misfire_grace_s == GRACE_DEFAULT_MIN_S
    if before is not None and request.source is None:
        fields["source"] = before.source
    if run_texts:
        fields["has_run_values"] = True
        fields["uses_previous_success"] = "previous_success_due_at" in names_in(run_texts)
    return Job(
        **fields,
        job_id=job_id,
        expressions=spec.expressions,
        run_at_ms=spec.run_at_ms,
        starts_at_ms=spec.starts_at_ms,
        ends_at_ms=spec.ends_at_ms,
        version=1 if before is None else before.version + 1,
        created_ms=now_ms if before is None else before.created_ms,
        updated_ms=now_ms,
        first_due_ms=first_due_ms,
        ticks_after_ms=now_ms if first_due_ms is None else min(start_ms, first_due_ms - 1),
        hash_seed=hash_seed,
    )


class Admitted(NamedTuple):
    """A request for a new job, and its result. The lines of a batch often differ only in `name` and `args`."""

    request: JobRequest
    job: Job

    def is_like(self, request: JobRequest, now_ms: int) -> bool:
        """Return whether admitting `request` at `now_ms` would give this job with another ID, name and `args`."""
        if now_ms != self.job.created_ms or request.target != self.request.target:
            return False
        if msgspec.structs.replace(request, name=self.request.name, args=self.request.args) != self.request:
            return False
        # Python finds 1 equal to true, and a target can hold any JSON value.
        is_same_text = msgspec.json.encode(request.target) == msgspec.json.encode(self.request.target)
        return is_same_text and not uses_hash(self.job.expressions)

    def job_for(self, request: JobRequest, job_id: str) -> Job:
        """Return the job for a request that `is_like` accepts. Raises Invalid."""
        error = name_error(request.name, NAME_LENGTH_MAX)
        errors = [] if error is None else [("name", error)]
        args = _encode_args(request.args, errors)
        if errors:
            raise Invalid(errors=field_errors(errors))
        return msgspec.structs.replace(self.job, job_id=job_id, name=request.name, args=args)


def _start_ms(request: JobRequest, now_ms: int, errors: list[ErrorAt]) -> int:
    """Return the time after which a new job with `first_tick_at` has ticks, or add to `errors`."""
    try:
        first_ms = _bound_ms("first_tick_at", request.first_tick_at or "", request.tz or TZ_WITHOUT_WALL_TIMES)
    except InvalidSchedule as error:
        errors.append(_error_at(error))
        return now_ms
    if request.finished:
        return now_ms
    if request.schedule is not None and now_ms - first_ms > PAST_DAYS_MAX * DAY_S * 1000:
        errors.append(("first_tick_at", f"is more than {PAST_DAYS_MAX} days ago; remove it, and use a backfill"))
    return min(now_ms, max(first_ms - 1, 0))


def position_ms(request: JobRequest) -> int | None:
    """Return the `previous_success_due_at` of a new job. Raises InvalidSchedule, unless the job was admitted."""
    text = request.previous_success_due_at
    return None if text is None else parse_run_at(text, "UTC", field="previous_success_due_at")


def _position_errors(request: JobRequest, now_ms: int) -> list[ErrorAt]:
    try:
        at_ms = position_ms(request) or 0
    except InvalidSchedule as error:
        return [("previous_success_due_at", error.message)]
    if request.all_nodes:
        return [("previous_success_due_at", "cannot be used with all_nodes, where each node has its own; remove it")]
    is_future = now_ms and at_ms > now_ms + CLOCK_SKEW_MAX_MS  # A manifest is checked at the time 0.
    return [("previous_success_due_at", "must be in the past, and not before 1970")] if is_future or at_ms < 0 else []


def with_no_retry_default(job: Job, before: Job | None) -> Job:
    """Return the admitted job with the default `no_retry_codes`, unless it replaces an HTTP job that has none."""
    target = job.target
    if not isinstance(target, HttpTarget) or target.no_retry_codes is not None:
        return job
    if before is not None and isinstance(before.target, HttpTarget) and before.target.no_retry_codes is None:
        return job
    return msgspec.structs.replace(job, target=msgspec.structs.replace(target, no_retry_codes=HTTP_NO_RETRY_DEFAULT))


def local_times_of(request: JobRequest, job: Job, before: Job | None) -> dict[TimeField, str]:
    """Return the texts of the admitted job's times that depend on the rules of its zone.

    Responses show instants, so an update that repeats an instant keeps its text.
    """
    found: dict[TimeField, str] = {}
    if job.tz == TZ_WITHOUT_WALL_TIMES:
        return found
    kept = before.local_times if before is not None and before.tz == job.tz else {}
    for field, text in zip(_TIME_FIELDS, (request.run_at, request.starts_at, request.ends_at), strict=True):
        if text is not None and not _OFFSET.search(text):
            found[field] = text.strip()[:WHOLE_MS_CHARACTERS]
        elif field in kept and getattr(job, field) == getattr(before, field):
            found[field] = kept[field]
    return found


def field_errors(specific: Iterable[ErrorAt], over_limit: Iterable[ErrorAt] = ()) -> list[FieldError]:
    """Merge validation errors. If a field has both, keep its specific error and drop its generic limit error."""
    errors = list(specific)
    paths = {path for path, _ in errors}
    errors += [(path, message) for path, message in over_limit if path not in paths]
    return [FieldError(path=path, message=message) for path, message in errors]


def notify_errors(notify: Notify | None, *, allow_link_local: bool) -> Iterator[ErrorAt]:
    """Yield the errors in notification settings. Length and range limits are checked elsewhere."""
    if notify is None:
        return
    if notify.url:
        receiver = {"type": "http", "url": notify.url, "signing_secret": notify.signing_secret}
        for path, message in check_target(receiver, allow_link_local=allow_link_local):
            yield path.replace("target", "notify", 1), message
        if texts_with_run_values({"url": notify.url}):
            yield "notify.url", "cannot contain a run value; read the run from the notification's body"
    elif notify.on and not notify.to:
        yield "notify.url", "is required unless notify.to is set; notify is replaced whole, and inherits nothing"
    yield from _destination_errors(notify.to)
    if len(set(notify.on)) != len(notify.on):
        yield "notify.on", "lists an event twice"
    if "overdue" in notify.on and notify.overdue_s is None:
        yield "notify.overdue_s", "is required for the event overdue, for example 3600"


def _destination_errors(destinations: Sequence[str]) -> Iterator[ErrorAt]:
    """Yield the errors in `notify.to`. A mask is valid here, because only the server can replace it."""
    seen = set()
    for number, destination in enumerate(destinations):
        path, shown = f"notify.to[{number}]", masked(destination)
        if shown in seen:
            yield path, "is listed twice"
        seen.add(shown)
        if is_reference(destination) or is_masked(destination):
            continue
        if "${" in destination:
            yield path, "must be exactly one ${secret:NAME} reference; store the whole URL in the secret"
            continue
        try:
            service_of(destination)
        except ValueError as error:
            yield path, str(error)


def has_same_ticks(spec: ScheduleSpec, job: Job) -> bool:
    """Return whether an update keeps the job's ticks. A one-off time is the same instant in any time zone."""
    return spec == spec_of(job) if spec.run_at_ms is None else spec.run_at_ms == job.run_at_ms


def parse_args(args: Any) -> bytes:
    """Return `args` as JSON text. Raises Invalid if it is too long."""
    errors: list[ErrorAt] = []
    text = _encode_args(args, errors)
    if errors:
        raise Invalid(errors=field_errors(errors))
    return text


def _encode_args(args: Any, errors: list[ErrorAt]) -> bytes:
    text = msgspec.json.encode(args)
    if len(text) > ARGS_BYTES_MAX:
        errors.append(("args", f"is longer than {ARGS_BYTES_MAX} bytes of JSON"))
    return text


def _name_errors(request: JobRequest, over_limit: Container[str]) -> list[ErrorAt]:
    """Check the syntax of names and labels. Oversized collections are skipped, which bounds the work."""
    errors = []
    if error := name_error(request.name, NAME_LENGTH_MAX):
        errors.append(("name", error))
    if error := identifier_error(request.team, TEAM_LENGTH_MAX):
        errors.append(("team", error))
    if (calendars := request.exclude_calendars) and "exclude_calendars" not in over_limit:
        if len(set(calendars)) < len(calendars):
            errors.append(("exclude_calendars", "lists a calendar twice"))
        for index, name in enumerate(calendars):
            if error := identifier_error(name, CALENDAR_NAME_LENGTH_MAX):
                errors.append((f"exclude_calendars[{index}]", error))
    for field, labels in (("labels", request.labels), ("run_on", request.run_on)):
        if labels and field not in over_limit:
            for name, value in labels.items():
                if error := label_error(name, value):
                    errors.append((f"{field}.{name}", error))
    return errors


def _replacement_errors(request: JobRequest, job: Job) -> Iterator[ErrorAt]:
    if request.team != job.team:
        yield "team", f"cannot be changed from {job.team} to {request.team}; create a new job in that team"
    if request.idempotency_key is not None:
        yield "idempotency_key", "is only allowed when creating a job; omit it when updating one"


def _with_run_at(request: JobRequest, now_ms: int, errors: list[ErrorAt], *, is_in_range: bool) -> JobRequest:
    """Return the request with the time that its `run_in` stands for, or add to `errors`."""
    if request.schedule is not None or request.run_at is not None:
        other = "run_at" if request.schedule is None else "schedule"
        errors.append(("run_in", f"cannot be combined with {other}; remove one of them"))
        return request
    delay_ms = round((request.run_in or 0) * 1000) if is_in_range else 0
    return msgspec.structs.replace(request, run_at=rfc3339(now_ms + delay_ms))


def _parse_times(
    request: JobRequest, seed: str, now_ms: int, errors: list[ErrorAt], before: Job | None
) -> Times | None:
    """Return the schedule and its first tick, or add to `errors` and return None."""
    if (request.schedule is None) == (request.run_at is None):
        errors.append(("schedule", "set either schedule (recurring) or run_at or run_in (one-off)"))
        return None
    try:
        spec = _schedule_spec(request, _zone(request))
        if spec.expressions:
            spec = with_interval_mode(spec, request.interval_mode, before)
        schedule = compile_schedule(spec, seed)
        if request.starts_at is not None and schedule.has_local_days:
            _check_anchor(request.starts_at, spec.tz)
        if request.move_ticks is not None:
            check_movable(spec, seed)
        if before is not None and has_same_ticks(with_moves_of(before, spec), before):
            return spec, schedule, schedule.next(now_ms)
        if before is None and request.max_runs is not None and request.runs_used >= request.max_runs:
            return spec, schedule, None
        if before is None and request.finished:
            return spec, schedule, schedule.next(now_ms)
        if before is None and request.first_tick_at and request.move_ticks:
            # Only a moved tick may be left. move_edits.py finds it.
            return spec, schedule, schedule.next(now_ms) or now_ms + 1
        return spec, schedule, _first_due_ms(request, schedule, spec, now_ms)
    except InvalidSchedule as error:
        errors.append(_error_at(error))
        if error.field == "tz":
            errors += _errors_in_any_zone(request, seed)
        return None


def with_interval_mode(spec: ScheduleSpec, requested: IntervalMode | None, replaced: Job | None) -> ScheduleSpec:
    """Return the schedule with the requested mode, or else the default. `replaced` is the job that it is meant for.

    The mode is a field, and does not follow from the job's age, so that an exported job keeps its ticks.
    """
    if not has_interval_mode(spec.expressions, spec.tz, has_start=spec.starts_at_ms is not None):
        return spec
    default: IntervalMode = "anchored"
    if replaced is not None and _interval_inputs(replaced) == _interval_inputs(spec):
        default = replaced.interval_mode  # A definition that omits the field must keep its ticks.
    return msgspec.structs.replace(spec, interval_mode=requested or default)


def _check_anchor(starts_at: str, tz: str) -> None:
    """Reject a start in a gap. It is stored as the end of the gap, so every tick would have that local time."""
    if not _OFFSET.search(starts_at) and is_in_gap(starts_at, tz):
        reason = f"does not exist in {tz}, because the clocks go forward; start one interval earlier or later"
        raise InvalidSchedule(field="starts_at", reason=reason)


def _errors_in_any_zone(request: JobRequest, seed: str) -> Iterator[ErrorAt]:
    """Check the times in UTC, so that an invalid time zone does not hide other errors."""
    try:
        compile_schedule(_schedule_spec(request, TZ_WITHOUT_WALL_TIMES), seed)
    except InvalidSchedule as error:
        yield _error_at(error)


def _schedule_spec(request: JobRequest, tz: str) -> ScheduleSpec:
    if request.run_at is not None:
        for field in ("starts_at", "ends_at"):
            if getattr(request, field) is not None:
                raise InvalidSchedule(field=field, reason="applies only to recurring jobs; omit it for a one-off job")
        return ScheduleSpec(run_at_ms=parse_run_at(request.run_at, tz), tz=tz)
    expressions = (request.schedule,) if isinstance(request.schedule, str) else tuple(request.schedule or ())
    return ScheduleSpec(
        expressions=expressions,
        tz=tz,
        dst_gap=request.dst_gap,
        dst_fold=request.dst_fold,
        starts_at_ms=None if request.starts_at is None else _bound_ms("starts_at", request.starts_at, tz),
        ends_at_ms=None if request.ends_at is None else _bound_ms("ends_at", request.ends_at, tz),
    )


def _bound_ms(field: str, text: str, tz: str) -> int:
    at_ms = parse_run_at(text, tz, field=field)
    if not 0 <= at_ms <= TIME_MS_MAX:
        raise InvalidSchedule(field=field, reason="is too far in the past or future; omit it for no limit")
    return at_ms


def _zone(request: JobRequest) -> str:
    """Return the job's time zone, or "" (which is rejected later) if one is required and missing."""
    if request.tz is not None:
        return request.tz
    for text in [request.schedule] if isinstance(request.schedule, str) else request.schedule or ():
        if not text.strip().lower().startswith("@every"):
            return ""
    for instant in (request.run_at, request.starts_at, request.ends_at):
        if instant is not None and not _OFFSET.search(instant):
            return ""
    return TZ_WITHOUT_WALL_TIMES


def _first_due_ms(request: JobRequest, schedule: Schedule, spec: ScheduleSpec, now_ms: int) -> int:
    """Return the first tick. A one-off time may be slightly in the past, because the request takes time to arrive."""
    if spec.run_at_ms is not None:
        _check_run_at(request, spec.run_at_ms, now_ms)
        return spec.run_at_ms
    first_due_ms = schedule.next(now_ms)
    if first_due_ms is None:
        field = "schedule" if spec.ends_at_ms is None else "ends_at"
        raise InvalidSchedule(
            field=field, reason=f"the schedule has no tick after the current time, {instant_text(now_ms)}"
        )
    if not 0 <= first_due_ms <= TIME_MS_MAX:
        raise InvalidSchedule(field="schedule", reason="the first tick is too far in the future")
    return first_due_ms


def _check_run_at(request: JobRequest, run_at_ms: int, now_ms: int) -> None:
    late_s = (now_ms - run_at_ms) / 1000
    grace_s = GRACE_DEFAULT_MIN_S if request.misfire_grace_s is None else request.misfire_grace_s
    if late_s > grace_s:
        raise InvalidSchedule(
            field="run_at",
            reason=f"{instant_text(run_at_ms)} was {late_s:.0f} s ago, more than misfire_grace_s "
            f"({grace_s:g}); use a future time, or raise misfire_grace_s to run it now",
        )
    if not 0 <= run_at_ms <= TIME_MS_MAX:
        raise InvalidSchedule(field="run_at", reason="is too far in the past or future")


def _error_at(error: InvalidSchedule) -> ErrorAt:
    path = error.field if error.index is None else f"{error.field}[{error.index}]"
    return path, error.message


def field_error(error: InvalidSchedule) -> FieldError:
    """Convert a schedule error to a field error."""
    return field_errors([_error_at(error)])[0]
