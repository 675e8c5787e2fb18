"""Three-way merge of a converted entry into the job that an earlier import created.

The common ancestor is `source.digests`, which has a digest for each imported value that is not a default. Maps are
merged key by key. A list is one value.
"""

import copy
import hashlib
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from functools import cache
from typing import Any, get_args

import msgspec

from horae.cli.apply.diff import DesiredJob, merge_patch
from horae.cli.support.output import Json
from httpapi.formats.job_definition import MISSING, Change
from statemachine.model.job_spec import DEFINITION_FIELDS, JobSpec, Notify
from statemachine.model.targets import HTTP_NO_RETRY_DEFAULT, Target

Path = tuple[str, ...]

MERGED_FIELDS = tuple(name for name in DEFINITION_FIELDS if name not in ("name", "team", "source", "interval_mode"))
STATE = "state"
DIGEST_LENGTH = 12


@dataclass(kw_only=True)
class Merge:
    """The result of a merge. `patch` is a JSON merge patch. A source may resume a job, but never pauses one."""

    patch: dict[str, Any] = field(default_factory=dict)
    resumes: bool = False
    changes: list[Change] = field(default_factory=list)
    kept: list[str] = field(default_factory=list)
    conflicts: list[Change] = field(default_factory=list)


def digest(value: Any) -> str:
    """Return a short digest of a JSON value."""
    return hashlib.sha256(msgspec.json.encode(value, order="sorted")).hexdigest()[:DIGEST_LENGTH]


def digests_of(desired: DesiredJob) -> dict[str, str]:
    """Return the `source.digests` of a converted entry."""
    return _digests(_values(desired.definition, desired.state == "paused", desired.pause_reason))


def stored_digests(desired: DesiredJob, job: Json) -> dict[str, str]:
    """Return a job's `source.digests` as if credentials had been masked in them, which 0.6.0 did not do."""
    digests = dict(job["source"]["digests"])
    for path, masked in _leaves((), desired.definition) if desired.new_secrets else ():
        name, given = ".".join(path), _at(desired.request, path)
        if given is not MISSING and digests.get(name) == digest(given):
            digests[name] = digest(masked)
    return digests


def merge(desired: DesiredJob, job: Json, *, on_conflict: str) -> Merge:
    """Merge the source's changes into `job`. With `on_conflict` "overwrite", they also replace edited values."""
    ours = _values(job, job["paused_at"] is not None, job["pause_reason"])
    theirs = _values(desired.definition, desired.state == "paused", desired.pause_reason)
    base, edited, imported = stored_digests(desired, job), _digests(ours), _digests(theirs)
    paths = [*ours, *(path for path in theirs if path not in ours)]
    if job["target"]["type"] != desired.definition["target"]["type"]:
        # The fields of different target types cannot be mixed.
        paths = [("target",), *(path for path in paths if path[0] != "target")]
    old = {name: job[name] for name in MERGED_FIELDS if name in job}
    new, result = copy.deepcopy(old), Merge()
    hidden = [one.keys for one in desired.new_secrets if one.can_change_unseen]
    for path in paths:
        name = ".".join(path)
        before, mine, incoming = (_below(digests, name) for digests in (base, edited, imported))
        if mine == incoming and any(keys[: len(path)] == path for keys in hidden):
            _put(new, path, _at(desired.request, path), given=MISSING)  # Only the server can compare a credential.
        if mine == incoming or (name == STATE and mine and incoming):
            continue
        if name == STATE and incoming:  # Suspending the original is the last step of a migration.
            result.kept.append(name)
            continue
        if name == STATE:
            change = Change(path=name, old="paused", new="active")
        else:
            change = Change(path=name, old=_at(job, path), new=_at(desired.definition, path))
        is_conflict = before not in (mine, incoming)
        if is_conflict and on_conflict == "fail":
            result.conflicts.append(change)
        elif before == incoming or (is_conflict and on_conflict == "keep"):
            result.kept.append(name)
        else:
            result.changes.append(change)
            if name == STATE:
                result.resumes = True
            else:
                _put(new, path, change.new, given=_at(desired.request, path))
    notify = new.get("notify") or {}
    if notify != old["notify"] and not (notify.get("to") or notify.get("url")):
        new["notify"] = None
    result.patch = merge_patch(old, new)
    return result


def _values(definition: Json, is_paused: bool, pause_reason: str | None) -> dict[Path, Any]:
    """Return the values that are not defaults. A pause includes its reason, so a source only lifts its own pause."""
    defaults = _defaults(definition["target"]["type"])
    leaves = _leaves((), {name: definition.get(name) for name in MERGED_FIELDS})
    values = {path: value for path, value in leaves if digest(value) != defaults.get(path)}
    return values | ({(STATE,): pause_reason or ""} if is_paused else {})


def _digests(values: Mapping[Path, Any]) -> dict[str, str]:
    return {".".join(path): digest(value) for path, value in values.items()}


def _below(digests: Mapping[str, str], name: str) -> Any:
    """Return the digest of a field, or all digests of the target."""
    if name == "target":
        return {path: value for path, value in digests.items() if path.startswith("target.")}
    return digests.get(name)


@cache
def _defaults(target_type: str) -> dict[Path, str]:
    """Return the digest of each default value."""
    found: dict[Path, str] = {}
    kinds: dict[Path, Any] = {(): JobSpec, ("notify",): Notify}
    for kind in get_args(Target):
        if kind.__struct_config__.tag == target_type:
            kinds["target",] = kind
    for prefix, kind in kinds.items():
        defaults = {item.name: item.default for item in msgspec.structs.fields(kind)}
        given = {name: value for name, value in defaults.items() if value is not msgspec.NODEFAULT}
        found |= {path: digest(value) for path, value in _leaves(prefix, given)}
    if target_type == "http":
        found["target", "no_retry_codes"] = digest(HTTP_NO_RETRY_DEFAULT)  # The server fills it in.
    return found


def _leaves(path: Path, value: Any) -> Iterator[tuple[Path, Any]]:
    if isinstance(value, dict) and path != ("args",):
        for name, member in value.items():
            yield from _leaves((*path, name), member)
    elif value is not None:
        yield path, value


def _at(value: Any, path: Path) -> Any:
    for name in path:
        value = value.get(name, MISSING) if isinstance(value, dict) else MISSING
    return value


def _put(definition: dict[str, Any], path: Path, value: Any, *, given: Any) -> None:
    """Set or remove a field. The `given` value is preferred, because secrets are masked in `value`."""
    name, *below = path
    if below:
        inner = definition.get(name) or {}
        _put(inner, tuple(below), value, given=given)
        value = given = inner or MISSING
    if value is MISSING:
        definition.pop(name, None)
    else:
        definition[name] = value if given is MISSING else given
