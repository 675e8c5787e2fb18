"""Secret references in a target's fields.

    ${secret:name}     the value of that secret
    $${secret:name}    the literal text ${secret:name}
    ${secrets:name}    a malformed reference, rejected when the job is created

Any other `$` or `{` is left unchanged, except in a run value (run_values.py).
Validation and expansion look at the same fields.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any

from executor.base.escaping import Syntax, in_body, in_json_strings, in_text, in_url
from executor.base.run_values import SHOWN_CHARS_MAX, RunValues, with_run_values
from executor.base.text import url_head

NAME_CHARS_MAX = 63
NAME_PATTERN = rf"[a-z0-9][a-z0-9._-]{{0,{NAME_CHARS_MAX - 1}}}"
NAME_RULE = f"1 to {NAME_CHARS_MAX} characters from a-z 0-9 . _ -, starting with a letter or digit"
SECRET_VALUE_CHARS_MIN = 4
"""Shorter values cannot be masked reliably in attempt output."""
REFERENCES_MAX = 64
"""Maximum secret references per target, including escaped ones. Bounds the cost of expansion and masking."""
EXPANSION_BYTES_MAX = 64 * 1024
"""Maximum total size of the secret values inserted into one target, counting every repetition."""
_REFERENCE = re.compile(r"\$(?P<escape>\$)?\{(?P<inner>\{?\s*secrets?\b[^}\n]*)(?P<end>\}?)", re.IGNORECASE)
_INNER = re.compile(rf"secret:({NAME_PATTERN})", re.ASCII)
_NAME = re.compile(NAME_PATTERN, re.ASCII)
CREDENTIAL_FIELDS = (
    "tls.client_key",
    "oauth2.client_secret",
    "aws.secret_access_key",
    "aws.session_token",
)
"""Target fields that must be exactly one reference. A job never stores their values, so the API need not mask them."""
TEXT_FIELDS = (
    "url",
    "body",
    "signing_secret",
    "headers",
    "request",
    "metadata",
    "env",
    "stdin",
    "registry_auth",
    "tls.ca_cert",
    "tls.client_cert",
    "oauth2.client_id",
    "aws.access_key_id",
    *CREDENTIAL_FIELDS,
)
"""Target fields in which references are expanded. Each is a string or a map of strings, at most one struct deep."""
_REGISTRY_USER = re.compile(r"^(?:\$\{[^}]*\}|(?!\$\{)[^:]+):")
"""The part of `registry_auth` before the password. Some registries have a `$` in their user names."""
_PATHS = [path.partition(".")[::2] for path in TEXT_FIELDS]
_CREDENTIAL_PATHS = [path.partition(".")[::2] for path in CREDENTIAL_FIELDS]
BODY_IS_SECRET = "body_is_secret"
"""A key that `expand` adds to a target whose body or Content-Type contains a secret."""

FieldError = tuple[str, str]
"""A field path such as `target.url`, and an error message."""
ValueOf = Callable[[str], str]


def is_secret_name(text: str) -> bool:
    """Return True if `text` is a valid secret name."""
    return _NAME.fullmatch(text) is not None


def escape_references(text: str) -> str:
    """Return the field value that expands to exactly `text`."""
    return _REFERENCE.sub(r"$\g<0>", text)


def is_reference(text: str) -> bool:
    """Return True if `text` consists of exactly one reference."""
    match = _REFERENCE.fullmatch(text)
    return match is not None and _name_of(match) is not None


def expand(
    target: Mapping[str, Any], value_of: ValueOf, run: RunValues | None = None, *, escapes: bool = True
) -> dict[str, Any]:
    """Return a copy of the target with every reference replaced by its value.

    References are expanded in TEXT_FIELDS. With `escapes`, each value is escaped for its place. Raises what `value_of`
    raises, and ValueError if the URL's host contains a reference or the values exceed EXPANSION_BYTES_MAX. Without
    `run`, text that looks like a run value is left unchanged.
    """
    if run is not None:  # Secrets go last, so that their values are never searched for references.
        target = with_run_values(target, run)
    if _has_reference_in_host(target.get("url")):
        raise ValueError("invalid target: the host of its url contains a secret reference")
    inserted_bytes = 0

    def counted(name: str) -> str:
        nonlocal inserted_bytes
        value = value_of(name)
        inserted_bytes += len(value.encode())
        if inserted_bytes > EXPANSION_BYTES_MAX:
            raise ValueError(
                f"the secrets of the target expand to more than {EXPANSION_BYTES_MAX // 1024} KiB; use fewer references"
            )
        return value

    expanded = _expand_fields(target, counted, _syntaxes(target) if escapes else {})
    return expanded | {BODY_IS_SECRET: True} if _is_body_secret(target) else expanded


def secret_names(target: Mapping[str, Any]) -> set[str]:
    """Return the names of the secrets that `expand` would read."""
    return {name for _, text in _texts(target) for name in _split(text)[1]}


def needs_expansion(target: Mapping[str, Any]) -> bool:
    """Return True if the target contains a reference or an escaped reference."""
    may_refer = any("${" in text for _, text in _texts(target))  # much cheaper than expanding
    return may_refer and _expand_fields(target, lambda name: "", {}) != target


def reference_errors(target: Mapping[str, Any]) -> Iterator[FieldError]:
    """Yield (field path, message) for malformed references and for references in fields that do not allow them."""
    references = 0
    for path, text in _texts(target):
        references += len(_REFERENCE.findall(text))
        if references > REFERENCES_MAX:
            yield path, f"exceeds the limit of {REFERENCES_MAX} secret references per target; use fewer"
            return
        if (misspelt := _malformed(text)) is not None:
            yield path, _malformed_message(misspelt)
        elif path == "target.url" and _has_reference_in_host(text):
            yield path, "has a secret reference in the host; write the host name literally"
    # References are not expanded in argument lists.
    for name, value in target.items():
        for number, word in enumerate(value if isinstance(value, list | tuple) else ()):
            if isinstance(word, str) and has_reference(word):
                message = "is visible to every user of the machine and cannot contain a secret; use target.env"
                yield f"target.{name}[{number}]", message


def credential_errors(target: Mapping[str, Any]) -> Iterator[FieldError]:
    """Yield (field path, message) for each of CREDENTIAL_FIELDS that holds anything but a reference."""
    for name, inner in _CREDENTIAL_PATHS:
        if (value := target.get(name)) and (text := value.get(inner)) is not None and not is_reference(text):
            message = "must be a secret reference; run `horae secret set NAME` and write ${secret:NAME}"
            yield f"target.{name}.{inner}", message
    if (auth := target.get("registry_auth")) is not None and not is_reference(_REGISTRY_USER.sub("", auth)):
        yield "target.registry_auth", "must be USER:${secret:NAME}; store the password with `horae secret set NAME`"


def with_placeholders(target: Mapping[str, Any]) -> dict[str, Any]:
    """Replace each reference with letters of the same length, so that the target can be validated without secrets."""
    return _expand_fields(target, lambda name: "x" * (len(name) + len("${secret:}")), {})


def is_placeholder(text: str) -> bool:
    """Return True if `with_placeholders` may have produced `text` from one reference. Validators skip such a value."""
    return len(text) > len("${secret:}") and not text.strip("x")


def has_reference(text: str) -> bool:
    """Return True if `text` contains a reference."""
    return any(_name_of(match) is not None for match in _REFERENCE.finditer(text))


def _syntaxes(target: Mapping[str, Any]) -> dict[str, Syntax]:
    """Return the syntax of each field whose values need escaping."""
    return {"url": in_url, "body": partial(in_body, _content_type(target)), "request": in_json_strings}


def _expand_fields(target: Mapping[str, Any], value_of: ValueOf, syntaxes: Mapping[str, Syntax]) -> dict[str, Any]:
    expanded = dict(target)
    for name, inner, value in _fields(target):
        if isinstance(value, str):
            value = _expand_text(value, value_of, syntaxes.get(name, in_text))
        else:
            value = _expand_values(value, value_of)
        expanded[name] = {**expanded[name], inner: value} if inner else value
    return expanded


def _fields(target: Mapping[str, Any]) -> Iterator[tuple[str, str, Any]]:
    """Yield the name, the name inside a nested struct (or "") and the value of each of TEXT_FIELDS that is set."""
    for name, inner in _PATHS:
        if (value := target.get(name)) and inner:
            value = value.get(inner)
        if value and isinstance(value, str | dict):
            yield name, inner, value


def _texts(target: Mapping[str, Any]) -> Iterator[FieldError]:
    """Yield (field path, text) for every string in which references are expanded."""
    for name, inner, value in _fields(target):
        path = f"target.{name}.{inner}" if inner else f"target.{name}"
        if isinstance(value, str):
            yield path, value
        else:
            yield from ((f"{path}.{key}", text) for key, text in value.items() if isinstance(text, str))


def _name_of(match: re.Match[str]) -> str | None:
    """Return the secret's name, or None for an escape or a malformed reference."""
    inner = _INNER.fullmatch(match["inner"])
    return inner[1] if inner is not None and match["end"] and not match["escape"] else None


def _malformed(text: str) -> str | None:
    found = (match[0] for match in _REFERENCE.finditer(text) if not match["escape"] and _name_of(match) is None)
    return next(found, None)


def _malformed_message(text: str) -> str:
    shown = text if len(text) <= SHOWN_CHARS_MAX else f"{text[: SHOWN_CHARS_MAX - 1]}…"
    return (
        f"has the malformed secret reference {shown}; write ${{secret:NAME}}, where NAME is {NAME_RULE}, "
        f"or start with $${{secret for literal text"
    )


def _expand_text(text: str, value_of: ValueOf, syntax: Syntax = in_text) -> str:
    texts, names = _split(text)
    if not names:
        return texts[0]
    parts = zip(syntax(texts), names, texts[1:], strict=True)
    return texts[0] + "".join(escape(value_of(name)) + after for escape, name, after in parts)


def _split(text: str) -> tuple[list[str], list[str]]:
    """Return the literal texts before, between and after the references, and the names of the secrets."""
    texts, names, start = [""], [], 0
    for match in _REFERENCE.finditer(text):
        texts[-1] += text[start : match.start()]
        start = match.end()
        if (name := _name_of(match)) is None:
            texts[-1] += match[0][1:] if match["escape"] else match[0]
        else:
            names.append(name)
            texts.append("")
    texts[-1] += text[start:]
    return texts, names


def _expand_values(texts: Mapping[str, Any], value_of: ValueOf) -> dict[str, Any]:
    return {name: _expand_text(text, value_of) if isinstance(text, str) else text for name, text in texts.items()}


def _content_type(target: Mapping[str, Any]) -> str | None:
    headers: Mapping[str, str] = target.get("headers") or {}
    return next((text for name, text in headers.items() if name.lower() == "content-type"), None)


def _is_body_secret(target: Mapping[str, Any]) -> bool:
    return any(has_reference(text) for text in (target.get("body"), _content_type(target)) if isinstance(text, str))


def _has_reference_in_host(text: Any) -> bool:
    return isinstance(text, str) and has_reference(url_head(text))
