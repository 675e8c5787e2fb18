"""The placeholders that stand for the credentials of a job or a team wherever it is shown, and the way back.

executor/base/credentials.py finds the credentials of a target. Signing keys and the URLs of notifications are
credentials as a whole. A placeholder that is written back stands for the stored value, as long as the text around it
is unchanged and the target names no new host.
"""

import re
from collections.abc import Container, Iterator, Mapping
from typing import Any, NamedTuple

import msgspec

from executor.base.credentials import Keys, Text, credential_spans, texts_of, with_texts, without_credentials
from executor.base.masking import MASK
from executor.base.secret_refs import has_reference, is_reference
from executor.base.text import url_head
from executor.http.signing import SECRET_MASK
from node.alerts.destinations import fingerprint, has_password, is_masked, masked
from node.interface.errors import FieldError, Invalid
from statemachine.model.records import Job, Team

PLACEHOLDER = "********"
PARTS = ("target", "notify")
"""The fields of a job or a team that can hold credentials."""
NOT_STORED = "has a placeholder that matches no stored value; provide the actual value, or use ${secret:NAME}"
NEW_HOST = (
    "has a placeholder, but the target now names {host}, which has not had this credential; "
    "provide the actual value, or use ${{secret:NAME}}"
)
_ENCODED_PLACEHOLDER = PLACEHOLDER.encode()
_MASKED_PATH = re.compile(r"/\*{8}[0-9a-f]{8}")
_QUOTED_PATH = re.compile(r"(://[^\s/]++)/\S+?(?=:? |\Z)")
_ORIGIN = re.compile(r"(?<![a-z0-9+.-])([a-z0-9+.-]++://)(?:[^\s/?#@]*+@)*+([^\s/?#\"']++)")
_HOST_NAME = re.compile(r"(?:host|hostname|addr|server|\A-h)\Z", re.IGNORECASE)
_PAYLOADS = ("headers", "body", "request", "metadata")
"""The target fields whose URLs are data, and do not decide where a request goes."""

Json = Mapping[str, Any]


class Credential(NamedTuple):
    """A string of a definition that has credentials in it, or their placeholders."""

    keys: Keys
    name: str
    value: str
    shown: str
    is_placeholder: bool

    @property
    def path(self) -> str:
        return path_of(self.keys)

    @property
    def can_change_unseen(self) -> bool:
        """True if another value can have the same placeholder."""
        has_fingerprint = self.keys[0] == "notify" and self.shown != SECRET_MASK and not has_reference(self.value)
        return not has_fingerprint or has_password(self.value)


def path_of(keys: Keys) -> str:
    """Return the name of a field, such as `target.argv[2]`."""
    return "".join(f"[{key}]" if isinstance(key, int) else f".{key}" for key in keys)[1:]


def credentials_of(definition: Json) -> list[Credential]:
    """Return the credentials and placeholders of a job or a team. The definition need not be valid."""
    return [one for one in _candidates(definition) if one.is_placeholder or one.shown != one.value]


def _candidates(definition: Json) -> Iterator[Credential]:
    for part in PARTS:
        fields = definition.get(part)
        if not isinstance(fields, dict):
            continue
        if isinstance(key := fields.get("signing_secret"), str) and not is_reference(key):
            yield Credential((part, "signing_secret"), "", key, SECRET_MASK, key == SECRET_MASK)
        yield from map(_in_target, texts_of(fields)) if part == "target" else _in_notify(fields)


def _in_target(text: Text) -> Credential:
    shown = without_credentials(text.value, PLACEHOLDER, text.name)
    return Credential(("target", *text.keys), text.name, text.value, shown, _has_placeholder(text.value, text.name))


def _has_placeholder(value: str, name: str = "") -> bool:
    """Asterisks elsewhere, such as a line in a report, are ordinary text."""
    if PLACEHOLDER not in value:
        return False
    is_renamed = bool(name) and value == PLACEHOLDER
    return is_renamed or any(PLACEHOLDER in value[start:end] for start, end in credential_spans(value, name))


def _in_notify(notify: Json) -> Iterator[Credential]:
    if isinstance(url := notify.get("url"), str):
        yield Credential(("notify", "url"), "", url, masked_webhook(url), PLACEHOLDER in url)
    destinations = notify.get("to")
    for number, to in enumerate(destinations if isinstance(destinations, list | tuple) else ()):
        if isinstance(to, str):
            yield Credential(("notify", "to", number), "", to, masked(to), is_masked(to))


def masked_webhook(url: str) -> str:
    """Return `notify.url` for display. Any part of its path can be a token, unless a secret holds that."""
    head = url_head(url)
    rest = url.removeprefix(head)
    if rest in ("", "/") or has_reference(rest) or _MASKED_PATH.fullmatch(rest):
        return without_credentials(url, PLACEHOLDER)
    return f"{without_credentials(head, PLACEHOLDER)}/{PLACEHOLDER}{fingerprint(url)}"


def masked_error(error: str, url: str) -> str:
    """Return the error of a delivery to `notify.url` for display. A redirect's address can repeat the URL's token."""
    return error if masked_webhook(url) == url else _QUOTED_PATH.sub(rf"\1/{MASK}", error)


def with_placeholders(definition: Json) -> dict[str, Any]:
    """Return a job or a team with placeholders for its credentials."""
    return dict(with_texts(definition, {one.keys: one.shown for one in credentials_of(definition)}))


def parts_of(record: object) -> dict[str, Any]:
    """Return the PARTS of a job, a team or a request for one, as JSON values."""
    return {part: msgspec.to_builtins(getattr(record, part)) for part in PARTS if hasattr(record, part)}


def with_stored_credentials[Request: msgspec.Struct](request: Request, stored: Job | Team | None) -> Request:
    """Return a request for a job or a team with the values that its placeholders stand for. Raises Invalid.

    `stored` must have been opened. A credential that is still sealed is lost, and has no value to keep.
    """
    if _ENCODED_PLACEHOLDER not in msgspec.json.encode([getattr(request, part, None) for part in PARTS]):
        return request
    new, old = parts_of(request), parts_of(stored)
    known = _StoredValues(old, lost={one.keys for one in stored.sealed} if stored else ())
    new_hosts = _hosts(new.get("target") or {}) - _hosts(old.get("target") or {})
    values, errors = {}, []
    for one in (one for one in credentials_of(new) if one.is_placeholder):
        is_sent_to_target = one.keys[0] == "target" and one.value != SECRET_MASK
        if (value := known.value_of(one, new)) is None:
            errors.append(FieldError(path=one.path, message=NOT_STORED))
        elif is_sent_to_target and new_hosts:
            errors.append(FieldError(path=one.path, message=NEW_HOST.format(host=min(new_hosts)[:300])))
        else:
            values[one.keys] = value
    if errors:
        raise Invalid(errors=errors)
    restored = with_texts(new, values)
    parts = {part: msgspec.convert(restored[part], type(getattr(request, part))) for part in restored}
    return msgspec.structs.replace(request, **parts)


class _StoredValues:
    """The credentials of a stored definition, by their places and placeholders."""

    def __init__(self, stored: Json, lost: Container[Keys]) -> None:
        self._values: dict[tuple[object, ...], dict[Keys, str | None]] = {}
        for one in credentials_of(stored):
            self._values.setdefault(_identity(one, stored), {})[one.keys] = None if one.keys in lost else one.value

    def value_of(self, placeholder: Credential, definition: Json) -> str | None:
        """Return the stored value. An entry may move within its list, unless another has the same placeholder."""
        found = self._values.get(_identity(placeholder, definition), {})
        if placeholder.shown != placeholder.value:
            return None  # It has a new credential next to the placeholder, which the stored text would undo.
        return next(iter(found.values())) if len(found) == 1 else found.get(placeholder.keys)


def _identity(credential: Credential, definition: Json) -> tuple[object, ...]:
    """Return a credential's place and placeholder. An entry of a list counts by its name, such as a container's."""
    place: list[str] = []
    value: Any = definition
    for key in credential.keys:
        value = value[key]
        entry_name = value.get("name") if isinstance(value, dict) else None
        place.append(str(entry_name if isinstance(key, int) else key).lower())
    return *place, credential.name.lower(), credential.shown


def _hosts(target: Json) -> set[str]:
    """Return the servers that a target names: in its URLs, as its address, or in variables such as PGHOST."""
    hosts = {target["address"].lower()} if "address" in target else set()
    for text in texts_of(target):
        if text.keys[0] in _PAYLOADS:
            continue
        hosts.update(scheme + host for scheme, host in _ORIGIN.findall(text.value.lower()))
        if _HOST_NAME.search(text.name) and not credential_spans(text.value, text.name):
            hosts.add(text.value.lower())
    return hosts
