"""Field-by-field comparison of a manifest with the existing job."""

from collections.abc import Iterator, Sequence
from itertools import takewhile
from typing import Any

import click
import msgspec

from executor.base.credentials import with_texts
from executor.http.signing import SECRET_MASK
from horae.cli.support.output import CELL_LENGTH_MAX, Json, cell, sanitize
from httpapi.formats.decode import build, with_durations
from httpapi.formats.job_definition import MISSING, Change, differences, is_same, job_definition
from node.base.clock import SystemClock, rfc3339
from node.base.names import reason_error
from node.cron.rfc3339 import parse_run_at
from node.cron.schedule import InvalidSchedule, ScheduleSpec
from node.interface.errors import FieldError, Invalid
from node.interface.placeholders import PLACEHOLDER, Credential, credentials_of
from node.interface.timeouts import default_timeout_s
from node.policy.timeline import spec_of
from node.policy.validation import admit
from statemachine.model.job_spec import JobRequest
from statemachine.model.targets import HTTP_NO_RETRY_DEFAULT

SERVER_FIELDS = frozenset(
    {
        "job_id",
        "health",
        "last_error",
        "paused_at",
        "paused_by",
        "updated_by",
        "quarantined_at",
        "quarantine_reason",
        "version",
        "next_run_at",
        "next_tick_at",
        "created_at",
        "updated_at",
        "stats",
        "notification_failures",
        "effective",
        "effective_misfire_grace_s",
        "dropped_runs",
        "already_started",
        "warnings",
    }
)
"""Fields set by the server. They appear in `-o yaml` exports and are ignored on apply."""
PROGRESS_FIELDS = ("runs_used", "finished", "previous_success_due_at", "first_tick_at", "hash_seed")
"""Fields with which a new job continues the work of another. They do not apply to an existing job."""
STATES = ("active", "paused")
STAND_IN = "x" * len(PLACEHOLDER)
PLACEHOLDER_ID = "0" * 26
"""Job ID for validating manifests, which have none. Its value does not affect the diff."""


class DesiredJob(msgspec.Struct, frozen=True, kw_only=True):
    """A validated manifest. `request` is the request body; `definition` has every field as the API would return it."""

    request: dict[str, Any]
    definition: dict[str, Any]
    schedule: ScheduleSpec
    state: str | None
    pause_reason: str | None
    paused_until: str | None
    renamed_from: str | None
    masked: tuple[str, ...]
    """The paths of the fields that hold placeholders, for which the server keeps the stored values."""
    new_secrets: tuple[Credential, ...]
    """The credentials that the manifest gives as literal text. `definition` has their placeholders."""

    @property
    def key(self) -> tuple[str, str]:
        return self.definition["team"], self.definition["name"]

    @property
    def has_secret(self) -> bool:
        """Return True if the manifest has a literal credential whose change a diff cannot see."""
        return any(one.can_change_unseen for one in self.new_secrets)


def read_desired(body: Any, *, team: str | None, now_ms: int) -> DesiredJob:
    """Validate a manifest. Raises Invalid listing every invalid field.

    Pass `now_ms=0` for a manifest that can be applied at any time. It may have past times, but no `run_in`.
    """
    if not isinstance(body, dict):
        raise Invalid(errors=[FieldError(path="", message="must be a job object with name, schedule and target")])
    if "apiVersion" in body:
        message = "this is a Kubernetes manifest; use `horae k8s import` to convert CronJobs"
        raise Invalid(errors=[FieldError(path="apiVersion", message=message)])
    request = with_durations(JobRequest, {name: value for name, value in body.items() if name not in SERVER_FIELDS})
    state, reason, renamed_from = (request.pop(name, None) for name in ("state", "pause_reason", "renamed_from"))
    until = request.pop("paused_until", None)
    if request.get("kind") == "Job":
        del request["kind"]
    for name in PROGRESS_FIELDS:
        if not request.get(name):
            request.pop(name, None)  # No progress is not a change to show.
    if state == "quarantined":
        # Only the cluster sets this state. An exported job that was also paused must not be recreated active.
        state = "paused" if body.get("paused_at") else None
    if team is not None:
        request.setdefault("team", team)
    credentials = credentials_of(request)
    masked = [one for one in credentials if one.is_placeholder]
    errors = _manifest_errors(state, pause_reason=reason, paused_until=until, renamed_from=renamed_from)
    if request.get("run_in") is not None and not now_ms:
        message = "would move the job at every apply; set run_at, or use `horae job create --run-in`"
        errors.append(FieldError(path="run_in", message=message))
    try:
        checked = build(JobRequest, without_masks(request) if masked else request)
        job = admit(checked, job_id=PLACEHOLDER_ID, now_ms=now_ms, allow_link_local=True)
    except Invalid as rejected:
        raise Invalid(errors=[*rejected.errors, *errors]) from None
    if errors:
        raise Invalid(errors=errors)
    if until is not None:
        state, until = _timed_pause(state, until, job.tz)
    definition = with_texts(job_definition(job), {one.keys: one.shown for one in masked})
    return DesiredJob(
        request=request,
        definition=definition,
        schedule=spec_of(job),
        state=state,
        pause_reason=reason,
        paused_until=until,
        renamed_from=renamed_from,
        masked=tuple(one.path for one in masked),
        new_secrets=tuple(one for one in credentials if not one.is_placeholder),
    )


def _timed_pause(state: str | None, until: str, tz: str) -> tuple[str | None, str | None]:
    """Return the `state` and `paused_until` to apply. A pause that has run out sets neither. Raises Invalid."""
    if state is None:
        raise Invalid.of_field("paused_until", "requires `state: paused`")
    try:
        until_ms = parse_run_at(until, tz)
    except InvalidSchedule:
        raise Invalid.of_field("paused_until", "must be a time such as 2030-01-01T09:00:00Z") from None
    if state != "paused":
        return state, None
    return (state, rfc3339(until_ms)) if until_ms > SystemClock().wall_ms() else (None, None)


def has_secret(definition: Json) -> bool:
    """Return True if a job or team has a credential, or the placeholder of one."""
    return bool(credentials_of(definition))


def without_masks(request: Json) -> dict[str, Any]:
    """Return a request with valid text for its placeholders, so that it can be checked without the stored values."""
    stand_ins = {
        one.keys: STAND_IN * 2 if one.value == SECRET_MASK else one.value.replace(PLACEHOLDER, STAND_IN)
        for one in credentials_of(request)
        if one.is_placeholder and one.keys[1] != "to"  # Validation accepts those of notify.to as they are.
    }
    return dict(with_texts(request, stand_ins))


def _manifest_errors(state: Any, **texts: Any) -> list[FieldError]:
    """Return the errors in the fields that only manifests have."""
    errors = []
    if state is not None and state not in STATES:
        errors.append(FieldError(path="state", message=f"must be one of {', '.join(STATES)}"))
    for path, text in texts.items():
        if text is not None and not isinstance(text, str):
            errors.append(FieldError(path=path, message="must be a string"))
        elif path == "pause_reason" and (message := reason_error(text or "")):
            errors.append(FieldError(path=path, message=message))
    return errors


def diff_job(desired: DesiredJob, current: Json | None) -> list[Change]:
    """Return the changes from `current`, the job as the API returns it, or None if it does not exist."""
    if current is None:
        given = _only_given(desired.definition, desired.request)
        given |= {name: desired.request[name] for name in PROGRESS_FIELDS if name in desired.request}
        given.pop("source", None)
        found = list(differences("", {}, given))
    else:
        old = {name: current[name] for name in desired.definition if name in current}
        if desired.definition["source"] is None:
            old.pop("source", None)  # The server keeps it.
        new = {name: value for name, value in _as_stored(desired, current).items() if name in old}
        if "interval_mode" in old and _keeps_interval_mode(desired, current):
            new["interval_mode"] = old["interval_mode"]
        found = list(differences("", old, new))
    before = "active" if current is None else current["state"]
    if current is not None and before == "quarantined":
        before = "paused" if current["paused_at"] else "active"
    if desired.state not in (None, before):
        found.append(Change(path="state", old=before, new=desired.state))
    until = None if current is None else current.get("paused_until")
    if desired.state == "paused" and desired.paused_until != until:
        found.append(Change(path="paused_until", old=until, new=desired.paused_until))
    return found


def _only_given(definition: Any, request: Any) -> Any:
    """Return a definition, whose secrets are masked, without the fields that its request leaves at their defaults."""
    if not isinstance(definition, dict) or not isinstance(request, dict):
        return definition
    return {name: _only_given(definition[name], value) for name, value in request.items() if name in definition}


def _keeps_interval_mode(desired: DesiredJob, current: Json) -> bool:
    """Return whether the server keeps the `interval_mode` of `current` (see node/policy/validation.py)."""
    is_same_schedule = all(desired.definition[name] == current[name] for name in ("schedule", "tz", "starts_at"))
    return is_same_schedule and desired.request.get("interval_mode") is None


def _as_stored(desired: DesiredJob, current: Json) -> Json:
    """Return a manifest's definition with the defaults that the server gives it when it replaces `current`."""
    target = _stored_target(desired.definition["target"], current["target"])
    replaced = current["target"]["type"], current["timeout_s"]
    timeout_s = desired.request.get("timeout_s") or default_timeout_s(target["type"], replaced)
    return desired.definition | {"target": target, "timeout_s": float(timeout_s)}


def _stored_target(target: Json, current: Json) -> Json:
    """Return a manifest's target with the `no_retry_codes` that the server gives it when it replaces `current`."""
    if target.get("no_retry_codes") is not None:
        return target
    has_default = target["type"] == "http" and (current["type"] != "http" or current["no_retry_codes"] is not None)
    return {**target, "no_retry_codes": HTTP_NO_RETRY_DEFAULT} if has_default else target


def merge_patch(old: Json, new: Json) -> dict[str, Any]:
    """Return the JSON merge patch (RFC 7396) that turns `old` into `new`."""
    patch: dict[str, Any] = {name: None for name in old if name not in new}
    for name, value in new.items():
        before = old.get(name, MISSING)
        if isinstance(before, dict) and isinstance(value, dict):
            if not is_same(before, value):
                patch[name] = merge_patch(before, value)
        elif not is_same(before, value):
            patch[name] = value
    return patch


def format_diff(changes: Sequence[Change]) -> Iterator[str]:
    """Yield coloured diff lines: + added, - removed, ~ changed."""
    for change in changes:
        if change.old is MISSING:
            yield click.style(f"  + {sanitize(change.path)}: {cell(_as_text(change.new))}", fg="green")
        elif change.new is MISSING:
            yield click.style(f"  - {sanitize(change.path)}: {cell(_as_text(change.old))}", fg="red")
        else:
            old, new = _format_pair(change.old, change.new)
            yield click.style(f"  ~ {sanitize(change.path)}: {old} → {new}", fg="yellow")


def _format_pair(old: Any, new: Any) -> list[str]:
    """Format two values. If they are long, start near their first difference, so that truncation does not hide it."""
    texts = [_as_text(old), _as_text(new)]
    shared = sum(1 for _ in takewhile(lambda pair: pair[0] == pair[1], zip(*texts, strict=False)))
    skipped = shared - CELL_LENGTH_MAX // 4
    if skipped > 0 and max(map(len, texts)) > CELL_LENGTH_MAX:
        texts = [f"…{text[skipped:]}" for text in texts]
    return [cell(text) for text in texts]


def _as_text(value: Any) -> str:
    return msgspec.json.encode(value).decode()
