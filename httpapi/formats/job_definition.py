"""Job definitions as JSON: rendering, differences and merge patches (RFC 7396). The CLI uses this module too."""

from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from typing import Any

import msgspec
from msgspec.structs import asdict

from httpapi.formats.decode import unknown_names
from node.base.clock import rfc3339_or_none
from node.base.exact_json import decode_exact
from node.interface.edits import changed_fields
from node.interface.errors import FieldError, Invalid
from node.interface.jobs import has_interval_mode
from node.interface.placeholders import credentials_of, parts_of, with_placeholders
from statemachine.model.job_spec import DEFINITION_FIELDS, EDITABLE_FIELDS, Notify
from statemachine.model.records import (
    Job,
    Team,
)

Json = dict[str, Any]

MISSING = msgspec.UNSET
FIELD_CHANGES_MAX = 50
PATH_LENGTH_MAX = 300
"""A field of a version with more changes or longer paths, such as large `args`, is reported as one change."""
NEW_SECRET = "(another secret)"


class Change(msgspec.Struct, frozen=True, kw_only=True):
    """A changed field. MISSING marks an absent value."""

    path: str
    old: Any = MISSING
    new: Any = MISSING


def with_secrets_masked(notify: Notify | None) -> Json | None:
    """Return notification settings with placeholders for their credentials."""
    shown: Json | None = with_placeholders({"notify": msgspec.to_builtins(notify)})["notify"]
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
        "misfire_grace_s": record.own_grace_s,
        "args": decode_exact(record.args),
        "source": msgspec.to_builtins(record.source),
        **with_placeholders(parts_of(record)),
    }
    return {name: converted[name] if name in converted else getattr(record, name) for name in DEFINITION_FIELDS}


def differences(path: str, old: Any, new: Any) -> Iterator[Change]:
    if is_same(old, new):
        return
    if len(path) > PATH_LENGTH_MAX:  # Each change below it would repeat the path.
        yield Change(path=path, old=old, new=new)
    elif isinstance(old, dict) and isinstance(new, dict):
        for name in [*old, *(name for name in new if name not in old)]:
            below = f"{path}.{name}" if path else str(name)
            yield from differences(below, old.get(name, MISSING), new.get(name, MISSING))
    elif old is MISSING and isinstance(new, dict) and new:
        yield from differences(path, {}, new)
    else:
        yield Change(path=path, old=old, new=new)


def is_same(old: Any, new: Any) -> bool:
    """Compare as JSON: 1 differs from true, and key order is ignored."""
    if old is MISSING or new is MISSING:
        return old is new
    return msgspec.json.encode(old, order="sorted") == msgspec.json.encode(new, order="sorted")


def changes_as_json(changes: Sequence[Change]) -> list[Json]:
    """Return `path`, `old` and `new` for each change, without the values that are absent."""
    return [{name: value for name, value in asdict(change).items() if value is not MISSING} for change in changes]


def version_changes(before: Job, job: Job) -> list[Change]:
    """Return the differences between two versions of a job. A changed secret is reported without its values."""
    old, new, changes = job_definition(before), job_definition(job), []
    for name in changed_fields(before, job):
        found = list(islice(differences(name, old[name], new[name]), FIELD_CHANGES_MAX + 1))
        if len(found) > FIELD_CHANGES_MAX or any(len(change.path) > PATH_LENGTH_MAX for change in found):
            found = [Change(path=name, old=old[name], new=new[name])]
        changes += found
    return changes + list(credential_changes(before, job))


def credential_changes(before: Job | Team, after: Job | Team) -> Iterator[Change]:
    """Yield the credentials that have another value behind the same placeholder."""
    if bool(before.sealed) != bool(after.sealed):
        return  # Just after an upgrade, only one of them may be sealed yet.
    earlier = {one.keys: one for one in credentials_of(parts_of(before))}
    resealed = {one.keys for one in after.sealed if one not in before.sealed}
    for one in credentials_of(parts_of(after)):
        old = earlier.get(one.keys)
        if old is not None and old.shown == one.shown and (old.value != one.value or one.keys in resealed):
            yield Change(path=one.path, old=old.shown, new=NEW_SECRET)


def source_changes(before: Job, job: Job) -> list[Change]:
    """Return the change of `source`, if any, which `version_changes` omits because a rollback does not restore it."""
    old, new = msgspec.to_builtins((before.source, job.source))
    return [] if old == new else [Change(path="source", old=old, new=new)]


def restored(job: Job) -> dict[str, Any]:
    """Return the request that restores a version's definition, with its secrets and its times as they were written."""
    times = {name.removesuffix("_ms"): text for name, text in job.local_times.items()}
    return merged(job, {"source": None} | times) | parts_of(job)


def merged(job: Job, patch: Any) -> dict[str, Any]:
    """Return the job's definition with the patch applied. Null resets a field. Raises Invalid for unknown fields.

    The credentials that it keeps are placeholders, so a patch cannot take them anywhere that a PUT could not.
    """
    if not isinstance(patch, dict):
        raise Invalid("The body must be a JSON object.", [FieldError(path="", message="must be an object")])
    unknown = unknown_names(patch, EDITABLE_FIELDS, "")
    if unknown:
        raise Invalid(errors=unknown)
    definition = job_definition(job)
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
