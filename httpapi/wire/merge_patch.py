"""JSON merge patch (RFC 7396) for job definitions."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from httpapi.wire.decode import unknown_names
from httpapi.wire.render import job_definition
from node.interface import DEFINITION_FIELDS, FieldError, Invalid, Job


def merged(job: Job, patch: Any) -> dict[str, Any]:
    """Return the job's definition with the patch applied. Null resets a field. Raises Invalid for unknown fields."""
    if not isinstance(patch, dict):
        raise Invalid("The body must be a JSON object.", [FieldError(path="", message="must be an object")])
    unknown = unknown_names(patch, DEFINITION_FIELDS, "")
    if unknown:
        raise Invalid(errors=unknown)
    # Use the stored values, because the rendered ones have their secrets masked.
    kept = {"target": msgspec.to_builtins(job.target), "notify": msgspec.to_builtins(job.notify)}
    definition = job_definition(job) | kept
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
