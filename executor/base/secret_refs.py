"""References to secrets in the texts of a target: `${secret:name}`.

    ${secret:name}     the value of that secret
    $${secret:name}    the text ${secret:name}
    ${secrets:name}    and whatever else looks like a reference and is none: refused when the job is made

Every other `$` and `{` is left as it is. What is replaced where is decided in one place, `filled`: admission looks at
the same texts as the attempt.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any
from urllib.parse import quote

NAME_CHARS_MAX = 63
NAME_PATTERN = rf"[a-z0-9][a-z0-9._-]{{0,{NAME_CHARS_MAX - 1}}}"
NAME_WORDS = f"1 to {NAME_CHARS_MAX} of a-z 0-9 . _ -, the first a letter or digit"
SHOWN_CHARS_MAX = 40
REFERENCES_MAX = 64
"""Per target, escapes included. Bounds the work of filling a target and of masking its output."""
EXPANSION_BYTES_MAX = 64 * 1024
"""Secret values inserted into one target, counting every repetition."""
_PLACE = re.compile(r"\$(?P<escape>\$)?\{(?P<inner>\{?\s*secrets?\b[^}\n]*)(?P<end>\}?)", re.IGNORECASE)
_INNER = re.compile(rf"secret:({NAME_PATTERN})", re.ASCII)
_NAME = re.compile(NAME_PATTERN, re.ASCII)
_HEAD = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*://[^/?#\\]*(?=[/?#])")
"""Of a URL: all that says which host is called. Without an end it is not known where the host ends."""
BODY_IS_SECRET = "body_is_secret"
"""What `filled` adds to a target whose body, or what is said about the body, has the value of a secret."""
_BESIDE = {"container": ("entrypoint", "command"), "command": ("argv",)}
"""Lists of words that are not filled."""

Fault = tuple[str, str]
ValueOf = Callable[[str], str]


def is_secret_name(text: str) -> bool:
    """Whether a secret can have this name."""
    return _NAME.fullmatch(text) is not None


def is_reference(text: str) -> bool:
    """Whether the text is one reference and nothing else."""
    match = _PLACE.fullmatch(text)
    return match is not None and _name_of(match) is not None


def filled(target: Mapping[str, Any], value_of: ValueOf) -> dict[str, Any]:
    """The target with each reference replaced: in the url, headers, body and signing_secret of an http target, and in
    the env of containers and commands. A value keeps its characters everywhere but in a url, where it is
    percent-encoded. Passes on what `value_of` raises; raises ValueError for a url whose host would come of a secret,
    or as soon as the values exceed EXPANSION_BYTES_MAX."""
    if _is_head_filled(target.get("url")):
        raise ValueError("the target is not valid: its url has a secret where the host stands")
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

    whole = _fill(target, counted)
    return whole | {BODY_IS_SECRET: True} if _is_body_secret(target) else whole


def needs_filling(target: Mapping[str, Any]) -> bool:
    """Whether anything in it is a reference, or the escape of one."""
    return _fill(target, lambda name: "") != target


def reference_faults(target: Mapping[str, Any]) -> Iterator[Fault]:
    """What is wrong with the references of a target: misspelt ones, and those in places that are not filled."""
    kind = str(target.get("type"))
    references = 0
    for path, text in _texts(target):
        references += len(_PLACE.findall(text))
        if references > REFERENCES_MAX:
            yield path, f"brings the target to more than {REFERENCES_MAX} secret references; use fewer"
            return
        if (misspelt := _misspelt(text)) is not None:
            yield path, _misspelt_message(misspelt)
        elif path == "target.url" and _is_head_filled(text):
            yield path, "has a secret where the host stands; which host is called must be seen: write it out"
    for name in _BESIDE.get(kind, ()):
        for number, word in enumerate(target.get(name) or ()):
            if any(_name_of(match) is not None for match in _PLACE.finditer(word)):
                message = "is seen by every user of the machine, so no secret goes there; put it into target.env"
                yield f"target.{name}[{number}]", message


def with_placeholders(target: Mapping[str, Any]) -> dict[str, Any]:
    """The target as long as it is written, with harmless letters for references: for checks of what can be known before
    a value is there."""
    return _fill(target, lambda name: "x" * (len(name) + len("${secret:}")))


def has_reference(text: str) -> bool:
    """Whether there is a reference in the text."""
    return any(_name_of(match) is not None for match in _PLACE.finditer(text))


def _fill(target: Mapping[str, Any], value_of: ValueOf) -> dict[str, Any]:
    changed: dict[str, Any] = {}
    if isinstance(target.get("url"), str):
        changed["url"] = _filled_url(target["url"], value_of)
    for name in ("body", "signing_secret"):
        if isinstance(target.get(name), str):
            changed[name] = _filled(target[name], value_of)
    for name in ("headers", "env"):
        if target.get(name):
            changed[name] = _filled_values(target[name], value_of)
    return {**target, **changed}


def _texts(target: Mapping[str, Any]) -> Iterator[Fault]:
    """(path, text) of all that is filled."""
    found = [(f"target.{name}", target.get(name)) for name in ("url", "body", "signing_secret")]
    for name in ("headers", "env"):
        found += [(f"target.{name}.{key}", text) for key, text in (target.get(name) or {}).items()]
    yield from ((path, text) for path, text in found if isinstance(text, str))


def _name_of(match: re.Match[str]) -> str | None:
    """The secret that a place refers to; None for an escape, and for what is no reference."""
    inner = _INNER.fullmatch(match["inner"])
    return inner[1] if inner is not None and match["end"] and not match["escape"] else None


def _misspelt(text: str) -> str | None:
    found = (match[0] for match in _PLACE.finditer(text) if not match["escape"] and _name_of(match) is None)
    return next(found, None)


def _misspelt_message(text: str) -> str:
    shown = text if len(text) <= SHOWN_CHARS_MAX else f"{text[: SHOWN_CHARS_MAX - 1]}…"
    return (
        f"has {shown}, which refers to no secret; write ${{secret:NAME}} with a NAME of {NAME_WORDS}, "
        f"or $${{secret… for a text that begins so"
    )


def _filled(text: str, value_of: ValueOf) -> str:
    def replacement(match: re.Match[str]) -> str:
        name = _name_of(match)
        if name is not None:
            return value_of(name)
        return match[0][1:] if match["escape"] else match[0]

    return _PLACE.sub(replacement, text)


def _filled_values(texts: Mapping[str, Any], value_of: ValueOf) -> dict[str, Any]:
    return {name: _filled(text, value_of) if isinstance(text, str) else text for name, text in texts.items()}


def _filled_url(text: str, value_of: ValueOf) -> str:
    """A value can end neither the path nor a parameter of the query; it may have several steps of a path."""
    path, mark, rest = text.partition("?")
    path = _filled(path, lambda name: quote(value_of(name), safe="/"))
    return path + mark + _filled(rest, lambda name: quote(value_of(name), safe=""))


def _is_body_secret(target: Mapping[str, Any]) -> bool:
    texts = [text for name, text in (target.get("headers") or {}).items() if name.lower() == "content-type"]
    return any(has_reference(text) for text in (target.get("body"), *texts) if isinstance(text, str))


def _is_head_filled(text: Any) -> bool:
    if not isinstance(text, str):
        return False
    head = _HEAD.match(text)
    return has_reference(text if head is None else head[0])
