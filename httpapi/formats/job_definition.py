"""Job definitions as JSON: rendering and merge patches (RFC 7396). The CLI uses this module too."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from executor.base.secret_refs import is_reference
from executor.http.signing import SECRET_MASK
from httpapi.formats.decode import unknown_names
from node.alerts.destinations import masked as masked_destination
from node.base.clock import rfc3339_or_none
from node.interface.errors import FieldError, Invalid
from node.interface.jobs import has_interval_mode
from statemachine.model.job_spec import DEFINITION_FIELDS, EDITABLE_FIELDS, Notify
from statemachine.model.records import (
    Job,
)
from statemachine.model.targets import Target

Json = dict[str, Any]


def with_secrets_masked(part: Target | Notify | None) -> Json | None:
    """Return a target or notification settings with literal signing secrets and Apprise URLs masked."""
    if part is None:
        return None
    shown: Json = msgspec.to_builtins(part)
    secret = shown.get("signing_secret")
    if secret is not None and not is_reference(secret):
        shown["signing_secret"] = SECRET_MASK
    if isinstance(part, Notify):
        shown["to"] = [masked_destination(destination) for destination in part.to]
    return shown


def job_definition(record: Job) -> Json:
    """Return a job's definition with every default filled in and secrets masked."""
    schedules = record.expressions
    has_mode = has_interval_mode(schedules, record.tz, has_start=record.starts_at_ms is not None)
    converted = {
        "schedule": schedules[0] if len(schedules) == 1 else list(schedules) or None,
        "run_at": rfc3339_or_none(record.run_at_ms),
        "starts_at": rfc3339_or_none(record.starts_at_ms),
        "ends_at": rfc3339_or_none(record.ends_at_ms),
        "interval_mode": record.interval_mode if has_mode else None,
        "args": msgspec.json.decode(record.args),
        "source": msgspec.to_builtins(record.source),
        "target": with_secrets_masked(record.target),
        "notify": with_secrets_masked(record.notify),
    }
    return {name: converted[name] if name in converted else getattr(record, name) for name in DEFINITION_FIELDS}


def merged(job: Job, patch: Any) -> dict[str, Any]:
    """Return the job's definition with the patch applied. Null resets a field. Raises Invalid for unknown fields."""
    if not isinstance(patch, dict):
        raise Invalid("The body must be a JSON object.", [FieldError(path="", message="must be an object")])
    unknown = unknown_names(patch, EDITABLE_FIELDS, "")
    if unknown:
        raise Invalid(errors=unknown)
    # Use the stored values, because the rendered ones have their secrets masked.
    kept = {"target": msgspec.to_builtins(job.target), "notify": msgspec.to_builtins(job.notify)}
    definition = job_definition(job) | kept
    if patch.get("run_in") is not None:
        del definition["run_at"]
    target = patch.get("target")
    if isinstance(target, dict) and target.get("type", definition["target"]["type"]) != definition["target"]["type"]:
        # The old type's fields do not apply to the new type.
        definition["target"] = {}
    return merge(definition, patch)


def merge(value: Any, patch: Mapping[str, Any]) -> dict[str, Any]:
    """Apply a merge patch as defined in RFC 7396, section 2."""
    result = dict(value) if isinstance(value, dict) else {}
    for name, change in patch.items():
        if change is None:
            result.pop(name, None)
        elif isinstance(change, dict):
            result[name] = merge(result.get(name), change)
        else:
            result[name] = change
    return result
