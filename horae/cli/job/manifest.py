"""Convert jobs to manifests, and merge concurrent changes to a manifest."""

from __future__ import annotations

import copy
from typing import Any

from horae.cli.apply.diff import MISSING, SECRET_FIELDS, Change, has_masked_secret, is_same
from horae.cli.support.job_options import job_flags
from horae.cli.support.output import Json
from node.alerts.destinations import is_masked
from node.policy.validation import DEFAULT_RETRIES, TZ_WITHOUT_WALL_TIMES
from statemachine.model.job_spec import DEFINITION_FIELDS


def definition_of(job: Json) -> dict[str, Any]:
    """Return a copy of every field that a user can set. `source` is omitted, because an update keeps it."""
    return {name: copy.deepcopy(job[name]) for name in DEFINITION_FIELDS if name in job and name != "source"}


def manifest_of(job: Json) -> dict[str, Any]:
    """Return the job's definition without the fields that have their default values."""
    manifest = definition_of(job)
    own_defaults = _dependent_defaults(job)
    for flag in job_flags().of(job["target"]["type"]):
        *parents, name = flag.keys
        place = manifest
        for parent in parents:
            place = place.get(parent) or {}
        value = place.get(name, MISSING)
        default = own_defaults.get(flag.path, flag.schema.get("default", MISSING))
        if flag.path != "team" and value == (list(default) if isinstance(default, tuple) else default):
            place.pop(name, None)
        elif flag.kind == "number" and isinstance(value, float) and value.is_integer():
            place[name] = int(value)
    for part in (manifest["target"], manifest):
        for name in [name for name, value in part.items() if value is None]:
            del part[name]
    return manifest


def _dependent_defaults(job: Json) -> Json:
    """Return the defaults that depend on other fields (see node/policy/validation.py)."""
    schedules = [job["schedule"]] if isinstance(job["schedule"], str) else job["schedule"] or []
    return {
        "max_retries": DEFAULT_RETRIES[job["delivery"]],
        "misfire_policy": "skip" if job["run_at"] is None else "run_once",
        "tz": TZ_WITHOUT_WALL_TIMES if all(text.startswith("@every") for text in schedules) else None,
    }


def masked_paths(manifest: Json) -> list[str]:
    """Return the paths of the credentials that the manifest shows only as placeholders."""
    paths = [f"{part}.signing_secret" for part in SECRET_FIELDS if has_masked_secret(manifest.get(part))]
    return paths + ["notify.to"] * any(map(is_masked, manifest.get("notify", {}).get("to", ())))


def merge(base: Any, ours: Any, theirs: Any, conflicts: list[Change], path: str = "") -> Any:
    """Merge two edits of `base`. Where both changed a field, keep ours and append their change to `conflicts`."""
    if is_same(ours, base):
        return theirs
    if is_same(theirs, base) or is_same(theirs, ours):
        return ours
    ancestor = {} if base is MISSING else base
    parts = (ancestor, ours, theirs)
    if not all(isinstance(part, dict) for part in parts) or (
        path == "target" and any(part.get("type") != ancestor.get("type") for part in parts)
    ):
        conflicts.append(Change(path=path, old=base, new=theirs))
        return ours
    merged = {
        name: merge(ancestor.get(name, MISSING), ours.get(name, MISSING), theirs.get(name, MISSING), conflicts, below)
        for name in ours | theirs
        for below in [f"{path}.{name}" if path else name]
    }
    return {name: value for name, value in merged.items() if value is not MISSING}
