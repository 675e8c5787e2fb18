"""Descriptions and limits of struct fields, declared on the field and checked by `limit_errors`."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from functools import cache
from operator import itemgetter
from typing import Annotated, Any, get_args, get_origin

import msgspec
from msgspec import NODEFAULT

from statemachine.model.cluster_version import since

ErrorAt = tuple[str, str]
"""A field path such as `target.url`, and an error message."""

_Check = Callable[[str, Any, list[ErrorAt]], None]
"""A function that appends the errors in the value at a path."""
_Field = tuple[int, str, Any, _Check]
"""The position, name, default and check of a field."""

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
    strings inside a list or map. A value that `since` adds to a list does not count towards `max_items`, so that older
    cluster versions keep their limit.

    The limits are deliberately not msgspec constraints, which are enforced while decoding. A stored record must stay
    readable if a limit changes, and the API reports limit errors together with schedule and target errors.
    """
    schema = {_SCHEMA_KEYWORDS[name]: limit for name, limit in limits.items()}
    return msgspec.Meta(description=description, title=title, extra_json_schema=schema, extra=limits)


def field_doc(struct: type[msgspec.Struct], name: str) -> Any:
    """Return the `doc` annotation of a field, to reuse it where the field has another type or default."""
    annotations = next(field.type.__metadata__ for field in msgspec.structs.fields(struct) if field.name == name)
    return next(item for item in annotations if isinstance(item, msgspec.Meta))


def limit_errors(struct: msgspec.Struct, prefix: str = "") -> list[ErrorAt]:
    """Return an error for each value outside its declared limits, including values in nested structs."""
    errors: list[ErrorAt] = []
    values = msgspec.structs.astuple(struct)
    checks, required, optional_values, defaults = _checks(type(struct))
    # Most fields have their default. Skipping them in C matters, because every replica checks every new job.
    for position, name, default, check in required if optional_values(values) == defaults else checks:
        if (value := values[position]) is not None and value != default:
            check(prefix + name, value, errors)
    return errors


@cache
def _checks(kind: type[msgspec.Struct]) -> tuple[list[_Field], list[_Field], Callable[[Any], Any], Any]:
    """Return the fields that have limits or hold a struct, and those of them without a default.

    Also return a function that selects the others from all values, and its result if they have their defaults.
    """
    checks, defaults = [], []
    for position, field in enumerate(msgspec.structs.fields(kind)):
        defaults.append(field.default if field.default_factory is NODEFAULT else field.default_factory())
        if get_origin(field.type) is Annotated:
            inner, *annotations = get_args(field.type)
            meta = next((item for item in annotations if isinstance(item, msgspec.Meta)), msgspec.Meta())
            if meta.extra:
                added = [value for item in annotations if isinstance(item, since) for value in item.values]
                check = _range_check(**meta.extra) if "le" in meta.extra else _size_check(meta.extra, added)
                checks.append((position, field.name, defaults[-1], check))
            elif get_origin(inner) is not tuple and any(
                hasattr(member, "__struct_fields__") for member in get_args(inner) or (inner,)
            ):
                checks.append((position, field.name, defaults[-1], _check_struct))
    required = [field for field in checks if defaults[field[0]] is NODEFAULT]
    optional = [field[0] for field in checks if field not in required]
    select: Callable[[Any], Any] = itemgetter(*optional) if optional else len
    return checks, required, select, select(tuple(defaults))


def _check_struct(path: str, value: msgspec.Struct, errors: list[ErrorAt]) -> None:
    errors += limit_errors(value, f"{path}.")


def _range_check(le: float, ge: float = 0, gt: float | None = None) -> _Check:
    least = ge if gt is None else math.nextafter(gt, math.inf)
    message = f"must be from {ge:.16g} to {le:.16g}" if gt is None else f"must be above {gt:g} and at most {le:g}"

    def check(path: str, value: float | str, errors: list[ErrorAt]) -> None:
        # A string is a named value, such as priority "high". NaN fails every comparison, so it is rejected.
        if not isinstance(value, str) and not least <= value <= le:
            errors.append((path, message))

    return check


def _size_check(limits: Mapping[str, int], uncounted: list[str]) -> _Check:
    least = limits.get("min_length") or limits.get("min_items", 0)
    most = limits.get("max_length") or limits.get("max_items") or limits["max_entries"]
    item_length = limits.get("item_length")

    def check(path: str, value: Any, errors: list[ErrorAt]) -> None:
        size = len(value)
        if size < least:
            errors.append((path, f"is shorter than {least}" if size else "must not be empty"))
        elif isinstance(value, str):
            if size > most and "max_length" in limits:  # `max_items` does not limit a string given instead of a list
                errors.append((path, f"is longer than {most} characters"))
        elif size > most and size - sum(item in value for item in uncounted) > most:
            errors.append((path, f"has more than {most} entries"))
        elif item_length and size:
            if isinstance(value, dict):
                items = [f".{key}" for key, text in value.items() if len(key) > item_length or len(text) > item_length]
            else:
                items = [f"[{index}]" for index, text in enumerate(value) if len(text) > item_length]
            errors += [(path + item, f"is longer than {item_length} characters") for item in items]

    return check
