"""Run values in a target's fields. `secret_refs.expand` inserts them.

    ${run:id}      the value of that name in RunValues
    $${run:id}     the literal text ${run:id}
    ${run:due}     an unknown name, rejected when the job is created
    ${run:-none}   shell syntax, left unchanged like ${run:0:3}

Values are never empty and consist of letters, digits and `.:_-`, starting with a digit. They therefore need no escaping
in a URL's path or query, a header, a JSON string, a form or a shell command, and cannot form a secret reference.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any, NamedTuple

import msgspec

from executor.base.text import url_head


class RunValues(NamedTuple):
    """The values of one attempt. Times are RFC 3339 UTC with milliseconds."""

    id: str
    attempt: str
    due_at: str
    previous_success_due_at: str
    fence_token: str


EXAMPLE = RunValues("0" * 96, "1", "2030-01-02T09:00:00.000Z", "2030-01-01T09:00:00.000Z", "1")
"""Values for validating a target. The id is longer than a real one, so that length limits also hold for an attempt."""
REFERENCES_MAX = 64
"""Maximum run values per target, including escaped ones. Bounds the cost of expanding them for every attempt."""
DEPTH_MAX = 32
"""Nesting up to which a target is searched. No valid target is deeper."""
SHOWN_CHARS_MAX = 40
_START = "${run:"
_ENCODED_START = _START.encode()
_REFERENCE = re.compile(
    rf"\$(?P<escape>\$)?\{{run:(?P<name>(?:{'|'.join(RunValues._fields)})\b[^}}$\n]*+|[A-Za-z]\w*+(?:[.-][A-Za-z]\w*+)*+)\}}",
    re.ASCII,
)
"""A word is a name, and so is a valid name with anything after it, such as a format. Other text is shell syntax."""
_PLACES = "a URL's path or query, header values, the body, the request, metadata, arguments, variables or stdin"

Path = tuple[str | int, ...]
"""The keys and indexes that lead to a string in a target."""


def texts_with_run_values(target: Any) -> dict[Path, str]:
    """Return the strings that contain a run value or an escaped one. `target` is a struct or plain values."""
    found: dict[Path, str] = {}
    if _ENCODED_START in msgspec.json.encode(target):  # much cheaper than the search
        _map_texts(msgspec.to_builtins(target), found.setdefault)
    return found


def names_in(texts: Mapping[Path, str]) -> set[str]:
    """Return the names of the run values in the result of `texts_with_run_values`, without the escaped ones."""
    return {name for text in texts.values() for escape, name in _REFERENCE.findall(text) if not escape}


def with_run_values(target: Mapping[str, Any], run: RunValues) -> Mapping[str, Any]:
    """Return a copy of the target with its run values inserted, and its escaped ones turned into literal text."""
    values = run._asdict()

    def replacement(match: re.Match[str]) -> str:
        return match[0][1:] if match["escape"] else str(values.get(match["name"], match[0]))

    return dict(_map_texts(target, lambda _, text: _REFERENCE.sub(replacement, text)))


def escape_run_values(target: Mapping[str, Any]) -> dict[str, Any]:
    """Return a copy of the target in which any text that looks like a run value stays literal."""
    return dict(_map_texts(target, lambda _, text: _REFERENCE.sub(r"$\g<0>", text)))


def run_value_errors(target: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield (field path, message) for unknown names and for run values in fields that do not allow them."""
    references = 0
    for path, text in texts_with_run_values(target).items():
        field = "target" + "".join(f"[{part}]" if isinstance(part, int) else f".{part}" for part in path)
        found = _REFERENCE.findall(text)
        references += len(found)
        if references > REFERENCES_MAX:
            yield field, f"exceeds the limit of {REFERENCES_MAX} run values per target; use fewer"
            return
        if (error := _error(path, text, [name for escape, name in found if not escape])) is not None:
            yield field, error


def _error(path: Path, text: str, names: list[str]) -> str | None:
    if unknown := [name for name in names if name not in RunValues._fields]:
        return (
            f"has the unknown run value ${{run:{unknown[0][:SHOWN_CHARS_MAX]}}}; the names are "
            f"{', '.join(RunValues._fields)}, or start with $${{run: for literal text"
        )
    if names and not _is_allowed(path):
        return f"cannot contain a run value; use it in {_PLACES}, or start with $${{run: for literal text"
    if path == ("url",) and _REFERENCE.search(url_head(text)):
        return "has a run value in the host; write the host name literally"
    return None


def _is_allowed(path: Path) -> bool:
    """Allow only what a target receives, and nothing that selects the server, program, image or credentials."""
    match path:
        case ("job_template", "spec", "template", "spec", "containers" | "initContainers", _, *inner):
            return inner[:1] in (["command"], ["args"]) or inner[::2] == ["env", "value"]
        case ("argv", number):
            return number != 0
    return path[0] in ("url", "headers", "body", "request", "metadata", "command", "entrypoint", "env", "stdin")


def _map_texts(value: Any, convert: Callable[[Path, str], str], path: Path = ()) -> Any:
    """Return a copy of `value` with `convert` applied to each string that matches _REFERENCE."""
    if isinstance(value, str):
        return convert(path, value) if _START in value and _REFERENCE.search(value) else value
    if len(path) > DEPTH_MAX:
        return value
    if isinstance(value, dict):
        return {key: _map_texts(item, convert, (*path, key)) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [_map_texts(item, convert, (*path, number)) for number, item in enumerate(value)]
    return value
