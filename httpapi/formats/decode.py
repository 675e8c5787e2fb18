"""Conversion of decoded JSON to request structs, with an error for every invalid field.

msgspec stops at the first error, and stored structs such as targets ignore unknown fields. A client needs all errors at
once, and a misspelled field must not silently become a default.
"""

import re
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from difflib import get_close_matches
from functools import cache
from itertools import islice
from typing import Any, NamedTuple

import msgspec
from msgspec import inspect

from node.base.durations import (
    DURATION_LENGTH_MAX,
    DURATION_PATTERN,
    UNIT_NAMES,
    accepted_form,
    parse_duration,
    unit_of,
)
from node.interface.errors import FieldError, Invalid

ERRORS_MAX = 32
"""Maximum number of field errors in one response."""
SHOWN_LENGTH_MAX = 64
"""Maximum number of characters of client input quoted in a message."""

DURATION_TEXT = {
    "type": "string",
    "pattern": DURATION_PATTERN,
    "maxLength": DURATION_LENGTH_MAX,
    "description": "A duration such as `90s`, `1h30m` or `3d`. Responses always have a number instead.",
}
OTHER_NAMES = {
    "cron": "schedule",
    "timezone": "tz",
    "time_zone": "tz",
    "retries": "max_retries",
    "delay": "run_in",
    "countdown": "run_in",
    "timeout": "timeout_s",
    "url": "target.url",
    "command": "target",
    "image": "target",
}
"""Names that other schedulers use, for suggestions that spelling similarity would not find."""

_JSON_TYPES = {"str": "a string", "int": "an integer", "float": "a number", "bool": "true or false"} | {
    "object": "an object",
    "array": "a list",
    "null": "null",
}
_EXPECTED = re.compile(r"Expected `([^`]+)`, got `([^`]+)`")
_STEP = re.compile(r"\.(\w+)|\[(\d+)\]")
_MISSING = re.compile(r"Object missing required field `([^`]+)`")


def build[T: msgspec.Struct](kind: type[T], value: Any) -> T:
    """Convert `value` to `kind`. Raises Invalid with an error for each invalid, missing or unknown field."""
    if not isinstance(value, dict):
        raise Invalid("The body must be a JSON object.", [FieldError(path="", message="must be an object")])
    try:
        built = msgspec.convert(value, kind)
    except msgspec.ValidationError:
        # Durations are parsed only now, so that a request with numbers costs nothing extra.
        built, value = None, with_durations(kind, value)
        with suppress(msgspec.ValidationError):
            built = msgspec.convert(value, kind)
    if built is not None and _has_only_known_names(_names_of(kind), value):
        return built
    fields = _fields(kind)
    errors = unknown_names(value, fields, "")
    for name, (field, annotation) in fields.items():
        if name in value:
            found = _member_errors(name, field.type, value[name])
            errors += found if found or built is not None else _type_errors(name, field.type, annotation, value[name])
        elif field.required:
            errors.append(FieldError(path=name, message="is required"))
    if errors or built is None:
        raise Invalid(errors=errors[:ERRORS_MAX])
    return built


def with_durations(kind: type[msgspec.Struct], value: dict[str, Any]) -> dict[str, Any]:
    """Return a copy of a JSON object in which each valid duration, such as `timeout_s: "5m"`, is a number."""
    return _with_numbers(_names_of(kind), value)


def allow_duration_text(schema: dict[str, Any]) -> None:
    """Add the text form to each duration field of a request's schema."""
    for name, field in schema.get("properties", {}).items():
        if unit_of(name):
            number, *null = field.pop("anyOf", None) or [{"type": field.pop("type")}]
            field["anyOf"] = [number, DURATION_TEXT, *null]


def _with_numbers(names: _Names, value: dict[str, Any]) -> dict[str, Any]:
    converted = dict(value)
    for name in names.durations.keys() & value.keys():
        if isinstance(text := value[name], str):
            with suppress(ValueError):
                converted[name] = parse_duration(text, names.durations[name])
    for name, by_tag in names.nested:
        if isinstance(member := value.get(name), dict):
            tag = member.get("type")
            if inner := by_tag.get(None) or by_tag.get(tag if isinstance(tag, str) else None):
                converted[name] = _with_numbers(inner, member)
    return converted


class _Names(NamedTuple):
    """The JSON names of a struct, and for each field that can hold a struct, the names of those structs by tag."""

    known: set[str]
    nested: list[tuple[str, dict[Any, _Names]]]
    durations: dict[str, str]
    """The unit of each duration field."""


def _has_only_known_names(names: _Names, value: dict[str, Any]) -> bool:
    """Return whether a value that converts to a struct is free of unknown fields, without building error messages."""
    for name, by_tag in names.nested:
        if name in value and isinstance(member := value[name], dict):
            inner = by_tag.get(None) or by_tag.get(member.get("type"))
            if inner is None or not _has_only_known_names(inner, member):
                return False
    return names.known.issuperset(value)


@cache
def _names_of(kind: type[msgspec.Struct]) -> _Names:
    info = inspect.type_info(kind)
    assert isinstance(info, inspect.StructType)
    nested = [
        (field.encode_name, {tag: _names_of(struct.cls) for tag, struct in structs.items()})
        for field in info.fields
        if (structs := _structs(field.type))
    ]
    names = _json_names(info)
    return _Names(names, nested, {name: unit for name in names if (unit := unit_of(name))})


def _json_names(struct: inspect.StructType) -> set[str]:
    return {field.encode_name for field in struct.fields} | ({struct.tag_field} if struct.tag_field else set())


@cache
def _fields(kind: type[msgspec.Struct]) -> dict[str, tuple[inspect.Field, Any]]:
    """Return each field and its annotation by JSON name. Uncached, this took half the CPU time of a create."""
    info = inspect.type_info(kind)
    assert isinstance(info, inspect.StructType)
    annotations = {field.name: field.type for field in msgspec.structs.fields(kind)}
    return {field.encode_name: (field, annotations[field.name]) for field in info.fields}


def _member_errors(path: str, kind: inspect.Type, value: Any) -> list[FieldError]:
    """Return the errors for an unknown `type` or unknown members in a nested object, or in the objects inside it."""
    if not isinstance(value, dict) or not (structs := _structs(kind)):
        return []
    tag, tags = value.get("type"), [str(tag) for tag in structs]
    if None not in structs and tag not in tags:
        message = f"is required: one of {', '.join(tags)}" if tag is None else wrong_choice(tag, tags)
        return [FieldError(path=f"{path}.type", message=message)]
    struct = structs.get(None) or structs[tag]
    errors = unknown_names(value, _json_names(struct), path)
    for field in struct.fields:
        if isinstance(member := value.get(field.encode_name), dict):
            errors += _member_errors(f"{path}.{field.encode_name}", field.type, member)
    return errors


def _type_errors(path: str, kind: inspect.Type, annotation: Any, value: Any) -> list[FieldError]:
    try:
        msgspec.convert(value, annotation)
    except msgspec.ValidationError as error:
        return [_as_field_error(path, str(error), value, kind)]
    return []


def _alternatives(kind: inspect.Type) -> Sequence[inspect.Type]:
    """Return the members of a union, or the type itself, without annotations."""
    if isinstance(kind, inspect.Metadata):
        return _alternatives(kind.type)
    return kind.types if isinstance(kind, inspect.UnionType) else (kind,)


def _structs(kind: inspect.Type) -> dict[Any, inspect.StructType]:
    """Return the structs that a type allows, by tag. An untagged struct has the key None."""
    return {option.tag: option for option in _alternatives(kind) if isinstance(option, inspect.StructType)}


def _literals(kind: inspect.Type) -> list[str]:
    return [
        str(value)
        for option in _alternatives(kind)
        if isinstance(option, inspect.LiteralType)
        for value in option.values
    ]


def wrong_choice(found: Any, known: Collection[str]) -> str:
    """Return the error message for a value that is not in `known`."""
    hint = did_you_mean(found, known) if isinstance(found, str) else ""
    return f"must be one of {', '.join(known)}{hint}"


def unknown_names(value: Mapping[str, Any], known: Collection[str], path: str) -> list[FieldError]:
    """Return an error, with a suggestion, for each key of `value` that is not in `known`.

    At most ERRORS_MAX are returned: finding suggestions is slow, and a body full of unknown keys would stall the node.
    """
    prefix = f"{path}." if path else ""
    return [
        FieldError(path=f"{prefix}{shorten(name)}", message=f"unknown field{did_you_mean(name, known)}")
        for name in islice((name for name in value if name not in known), ERRORS_MAX)
    ]


def did_you_mean(name: str, known: Collection[str]) -> str:
    """Return a suffix such as '; did you mean "max_retries"?', or "" if no name is similar."""
    other = OTHER_NAMES.get(name.lower())
    if other is not None and other.partition(".")[0] in known:
        return f'; did you mean "{other}"?'
    near = get_close_matches(name[:SHOWN_LENGTH_MAX].lower(), known, n=1)
    return f'; did you mean "{near[0]}"?' if near else ""


def shorten(text: str) -> str:
    return text if len(text) <= SHOWN_LENGTH_MAX else text[: SHOWN_LENGTH_MAX - 1] + "…"


def _at(kind: inspect.Type, value: Any, where: str) -> tuple[inspect.Type, Any]:
    """Return the type and the value at a path such as ".on[0]". The value must be well formed up to there."""
    for name, index in _STEP.findall(where):
        if name:
            structs = _structs(kind)
            struct = structs.get(None) or structs[value["type"]]
            kind, value = next(field.type for field in struct.fields if field.encode_name == name), value[name]
        else:
            items = (getattr(option, "item_type", None) for option in _alternatives(kind))
            kind, value = next((item for item in items if item is not None), inspect.AnyType()), value[int(index)]
    return kind, value


def _as_field_error(path: str, error: str, value: Any, kind: inspect.Type) -> FieldError:
    """Convert a msgspec message to a field error that uses JSON's type names."""
    message, _, where = error.partition(" - at `$")
    literals = _literals(kind)
    # The key of a map is shown as [...], so only the name of a field can end the path here.
    unit = unit_of(f"{path}{where}".rstrip("`").rpartition(".")[2])
    where = _with_key(value, where.rstrip("`"))
    missing = _MISSING.fullmatch(message)
    if missing is not None:
        return FieldError(path=f"{path}{where}.{missing[1]}", message="is required")
    if path == "priority":
        hint = did_you_mean(value, literals) if isinstance(value, str) else ""
        message = f"must be an integer from 0 to 9, or one of {', '.join(literals)}{hint}"
    elif unit and (types := _EXPECTED.match(message)):
        is_fraction = types[2] == "float"
        message = f"must be a whole number of {UNIT_NAMES[unit]}" if is_fraction else f"must be {accepted_form(unit)}"
    elif literals and not where:
        message = wrong_choice(value, literals)
    elif message.startswith("Invalid enum value"):
        inner, found = _at(kind, value, where)
        message = wrong_choice(found, _literals(inner))
    else:
        message = _with_json_type_names(message)
    return FieldError(path=f"{path}{where}", message=message)


def _with_key(value: Any, where: str) -> str:
    """Replace "[...]" in msgspec's error path with the map key: the first one whose value is not a string."""
    before, dots, after = where.partition("[...]")
    if not dots:
        return where
    for step in before.split(".")[1:]:
        value = value[step]
    key = next((key for key, member in value.items() if not isinstance(member, str)), "...")
    return f"{before}.{shorten(key)}{after}"


def _with_json_type_names(message: str) -> str:
    expected = _EXPECTED.match(message)
    if expected is None:
        return message[0].lower() + message[1:]
    wanted = " or ".join(_JSON_TYPES.get(name, name) for name in expected[1].split(" | "))
    return f"must be {wanted}, not {_JSON_TYPES.get(expected[2], expected[2])}"
