"""Descriptions and limits of struct fields, declared on the field and checked by `limit_errors`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from functools import cache
from typing import Any

import msgspec

ErrorAt = tuple[str, str]
"""A field path such as `target.url`, and an error message."""

_SCHEMA_KEYWORDS = {
    "ge": "minimum",
    "gt": "exclusiveMinimum",
    "le": "maximum",
    "min_length": "minLength",
    "max_length": "maxLength",
    "min_items": "minItems",
    "max_items": "maxItems",
    "max_entries": "maxProperties",
    "item_length": "x-maxItemLength",
}


def doc(description: str, title: str | None = None, **limits: float) -> msgspec.Meta:
    """Return the annotation that documents a field and declares its limits.

    `title` is the label in the dashboard's form. The limits are `le` with `ge` or `gt` for numbers, `min_length` and
    `max_length` for strings, `min_items` and `max_items` for lists, `max_entries` for maps, and `item_length` for the
    strings inside a list or map.

    The limits are deliberately not msgspec constraints, which are enforced while decoding. A stored record must stay
    readable if a limit changes, and the API reports limit errors together with schedule and target errors.
    """
    schema = {_SCHEMA_KEYWORDS[name]: limit for name, limit in limits.items()}
    return msgspec.Meta(description=description, title=title, extra_json_schema=schema, extra=limits)


def field_doc(struct: type[msgspec.Struct], name: str) -> Any:
    """Return the `doc` annotation of a field, to reuse it where the field has another type or default."""
    return next(field.type.__metadata__[0] for field in msgspec.structs.fields(struct) if field.name == name)


def limit_errors(struct: msgspec.Struct, prefix: str = "") -> Iterator[ErrorAt]:
    """Yield an error for each value outside its declared limits, including values in nested structs."""
    for name, default, limits in _documented_fields(type(struct)):
        value = getattr(struct, name)
        if value is default or value is None:
            continue
        if isinstance(value, msgspec.Struct):
            yield from limit_errors(value, f"{prefix}{name}.")
        elif limits:
            yield from _value_errors(prefix + name, value, limits)


@cache
def _documented_fields(kind: type[msgspec.Struct]) -> list[tuple[str, Any, Mapping[str, float]]]:
    return [
        (field.name, field.default, meta.extra)
        for field in msgspec.structs.fields(kind)
        for meta in getattr(field.type, "__metadata__", ())
        if meta.extra is not None
    ]


def _value_errors(path: str, value: Any, limits: Mapping[str, float]) -> Iterator[ErrorAt]:
    if isinstance(value, int | float):
        # NaN fails every comparison, so it is outside every range.
        if "gt" in limits:
            if not limits["gt"] < value <= limits["le"]:
                yield path, f"must be above {limits['gt']:.16g} and at most {limits['le']:.16g}"
        elif not limits["ge"] <= value <= limits["le"]:
            yield path, f"must be from {limits['ge']:.16g} to {limits['le']:.16g}"
        return
    if isinstance(value, str):
        least, most, message = limits.get("min_length", 0), limits.get("max_length"), "is longer than {} characters"
    else:
        least, most = limits.get("min_items", 0), limits.get("max_items", limits.get("max_entries"))
        message = "has more than {} entries"
    if len(value) < least:
        yield path, f"is shorter than {least}" if value else "must not be empty"
    elif most is not None and len(value) > most:
        yield path, message.format(most)
    elif "item_length" in limits:
        yield from _item_errors(path, value, limits["item_length"])


def _item_errors(path: str, items: Any, most: float) -> Iterator[ErrorAt]:
    if isinstance(items, dict):
        too_long = [f"{path}.{key}" for key, text in items.items() if max(len(key), len(text)) > most]
    else:
        too_long = [f"{path}[{index}]" for index, text in enumerate(items) if len(text) > most]
    return ((item, f"is longer than {most} characters") for item in too_long)
