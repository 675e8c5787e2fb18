"""What applying a document would change: the job that it means beside the one that is there, field by field."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import click
import msgspec

from horae.cli.support.output import CELL_LENGTH_MAX, clean
from httpapi.wire.decode import build
from httpapi.wire.render import SECRET_MASK, job_definition
from node.interface import FieldError, Invalid, JobRequest
from node.policy.validation import admit

Json = Mapping[str, Any]

SHOWN_ONLY = frozenset(
    {
        "job_id",
        "paused_at",
        "quarantined_at",
        "quarantine_reason",
        "version",
        "next_run_at",
        "created_at",
        "updated_at",
        "stats",
        "effective",
    }
)
"""Fields of a job that the cluster sets: a file that was made with `-o yaml` has them, and they are passed over."""
STATES = ("active", "paused")
WITH_SECRETS = ("target", "notify")
"""Parts of a job that may have a signing_secret."""
NOBODY = "0" * 26
"""Stands for the id of a job that is not there yet: no field of a definition depends on it."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Wanted:
    """A document as the API wants it. `definition`: every field with its value, as the API would show it."""

    draft: dict[str, Any]
    definition: dict[str, Any]
    state: str | None
    pause_reason: str | None
    masked: tuple[str, ...]
    """Where the document shows the mask of a secret: the one that the job has is to stay."""

    @property
    def key(self) -> tuple[str, str]:
        return self.definition["team"], self.definition["name"]

    @property
    def keeps_secret(self) -> bool:
        return bool(self.masked)

    @property
    def hides_secret(self) -> bool:
        """Whether it has a secret, which cannot be compared with the one that is there."""
        return any(_is_masked(self.definition.get(part)) for part in WITH_SECRETS)


@dataclass(frozen=True, kw_only=True, slots=True)
class Change:
    """A member that differs. MISSING stands for none."""

    path: str
    old: Any
    new: Any


MISSING = msgspec.UNSET


def key_of(body: Any, team: str | None) -> tuple[str, str] | None:
    """Which job a document means, if it says so."""
    if not isinstance(body, dict) or not isinstance(body.get("name"), str):
        return None
    owner = body.get("team", team or "default")
    return (owner, body["name"]) if isinstance(owner, str) else None


def read_wanted(body: Any, *, team: str | None, now_ms: int) -> Wanted:
    """Raises Invalid naming every field that is wrong. With `now_ms` 0 it does not matter whether a time is past."""
    if not isinstance(body, dict):
        raise Invalid(errors=[FieldError(path="", message="must be a job: name, schedule, target, …")])
    if "apiVersion" in body:
        message = "is a Kubernetes manifest; `horae k8s import` makes jobs of CronJobs"
        raise Invalid(errors=[FieldError(path="apiVersion", message=message)])
    draft = {name: value for name, value in body.items() if name not in SHOWN_ONLY}
    state, reason = draft.pop("state", None), draft.pop("pause_reason", None)
    if state == "quarantined":
        # Only the cluster sets this state. An exported job that was also paused must not be recreated active.
        state = "paused" if body.get("paused_at") else None
    if team is not None:
        draft.setdefault("team", team)
    masked = [part for part in WITH_SECRETS if _is_masked(draft.get(part))]
    judged = draft | {part: _without_secret(draft[part]) for part in masked}
    errors = _state_faults(state, reason)
    try:
        job = admit(build(JobRequest, judged), job_id=NOBODY, now_ms=now_ms, allow_link_local=True)
    except Invalid as refused:
        raise Invalid(errors=[*refused.errors, *errors]) from None
    if errors:
        raise Invalid(errors=errors)
    definition = job_definition(job)
    for part in masked:
        definition[part]["signing_secret"] = SECRET_MASK
    return Wanted(draft=draft, definition=definition, state=state, pause_reason=reason, masked=tuple(masked))


def _is_masked(part: Any) -> bool:
    return isinstance(part, dict) and part.get("signing_secret") == SECRET_MASK


def _without_secret(part: Json) -> dict[str, Any]:
    return {name: value for name, value in part.items() if name != "signing_secret"}


def _state_faults(state: Any, reason: Any) -> list[FieldError]:
    faults = []
    if state is not None and state not in STATES:
        faults.append(FieldError(path="state", message=f"must be one of {', '.join(STATES)}"))
    if reason is not None and not isinstance(reason, str):
        faults.append(FieldError(path="pause_reason", message="must be a string"))
    return faults


def changes_of(wanted: Wanted, current: Json | None) -> list[Change]:
    """What differs from the job as the API shows it (None: there is none yet)."""
    if current is None:
        given = {name: wanted.definition[name] for name in wanted.draft if name in wanted.definition}
        found = list(_differences("", {}, given))
    else:
        old = {name: current[name] for name in wanted.definition if name in current}
        new = {name: value for name, value in wanted.definition.items() if name in old}
        found = list(_differences("", old, new))
    before = "active" if current is None else current["state"]
    if current is not None and before == "quarantined":
        before = "paused" if current["paused_at"] else "active"
    if wanted.state not in (None, before):
        found.append(Change(path="state", old=before, new=wanted.state))
    return found


def _differences(path: str, old: Any, new: Any) -> Iterator[Change]:
    if isinstance(old, dict) and isinstance(new, dict) and (old or new):
        for name in [*old, *(name for name in new if name not in old)]:
            below = f"{path}.{name}" if path else str(name)
            yield from _differences(below, old.get(name, MISSING), new.get(name, MISSING))
    elif old is MISSING and isinstance(new, dict) and new:
        yield from _differences(path, {}, new)
    elif not _same(old, new):
        yield Change(path=path, old=old, new=new)


def _same(old: Any, new: Any) -> bool:
    """As JSON: 1 is not true, and the order of members says nothing."""
    if old is MISSING or new is MISSING:
        return old is new
    return msgspec.json.encode(old, order="sorted") == msgspec.json.encode(new, order="sorted")


def merge_patch(old: Json, new: Json) -> dict[str, Any]:
    """The patch (RFC 7396) that makes `new` of `old`."""
    patch: dict[str, Any] = {name: None for name in old if name not in new}
    for name, value in new.items():
        before = old.get(name, MISSING)
        if isinstance(before, dict) and isinstance(value, dict):
            if not _same(before, value):
                patch[name] = merge_patch(before, value)
        elif not _same(before, value):
            patch[name] = value
    return patch


def patch_of(wanted: Wanted, current: Json) -> dict[str, Any]:
    """What to send for a job whose secret is to stay. Raises Invalid for what a patch cannot say."""
    old = {name: current[name] for name in wanted.definition if name in current}
    patch = merge_patch(old, wanted.definition)
    if "args" in patch and _has_null(wanted.definition["args"]):
        message = "hold a null, which cannot be sent while signing_secret is a mask; write the secret itself"
        raise Invalid(errors=[FieldError(path="args", message=message)])
    return patch


def _has_null(value: Any) -> bool:
    """Within an object or a list: the args themselves may be null, that is their default."""
    members = value.values() if isinstance(value, dict) else value if isinstance(value, list) else ()
    return any(member is None or _has_null(member) for member in members)


def painted(changes: Sequence[Change]) -> Iterator[str]:
    """Lines of a diff: + what comes, - what goes, ~ what changes."""
    for change in changes:
        if change.old is MISSING:
            yield click.style(f"  + {clean(change.path)}: {_shown(change.new)}", fg="green")
        elif change.new is MISSING:
            yield click.style(f"  - {clean(change.path)}: {_shown(change.old)}", fg="red")
        else:
            old, new = _shown(change.old), _shown(change.new)
            yield click.style(f"  ~ {clean(change.path)}: {old} → {new}", fg="yellow")


def _shown(value: Any) -> str:
    text = clean(msgspec.json.encode(value).decode())
    return text if len(text) <= CELL_LENGTH_MAX else text[: CELL_LENGTH_MAX - 1] + "…"
