"""Descriptions and limits of struct fields, declared on the field and checked by `limit_errors`."""

import math
from collections.abc import Callable, Mapping
from functools import cache
from typing import Annotated, Any, get_args, get_origin

import msgspec

from statemachine.model.cluster_version import since
from statemachine.model.defaults import FieldReader, non_default_reader

ErrorAt = tuple[str, str]
"""A field path such as `target.url`, and an error message."""

_Check = Callable[[str, Any, list[ErrorAt]], None]
"""A function that appends the errors in the value at a path."""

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
    checks, read = _checks(type(struct))
    for name, value in read(struct).items():
        if value is not None:
            checks[name](prefix + name, value, errors)
    return errors


@cache
def _checks(kind: type[msgspec.Struct]) -> tuple[dict[str, _Check], FieldReader]:
    """Return the check of each field that has limits or holds a struct, and a reader of those fields."""
    checks = {}
    for field in msgspec.structs.fields(kind):
        if get_origin(field.type) is Annotated:
            inner, *annotations = get_args(field.type)
            meta = next((item for item in annotations if isinstance(item, msgspec.Meta)), msgspec.Meta())
            if limits := meta.extra:
                added = [value for item in annotations if isinstance(item, since) for value in item.values]
                checks[field.name] = _range_check(**limits) if "le" in limits else _size_check(limits, added)
            elif get_origin(inner) is not tuple and any(
                hasattr(member, "__struct_fields__") for member in get_args(inner) or (inner,)
            ):
                checks[field.name] = _check_struct
    return checks, non_default_reader(kind, checks)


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
        elif size <= most and not item_length:
            return
        elif isinstance(value, str):
            if size > most and "max_length" in limits:  # `max_items` does not limit a string given instead of a list
                errors.append((path, f"is longer than {most} characters"))
        elif size > most and size - sum(item in value for item in uncounted) > most:
            errors.append((path, f"has more than {most} entries"))
        elif item_length:
            for key, text in value.items() if isinstance(value, dict) else enumerate(value):
                if len(text) > item_length or (isinstance(key, str) and len(key) > item_length):
                    item = f".{key}" if isinstance(key, str) else f"[{key}]"
                    errors.append((path + item, f"is longer than {item_length} characters"))

    return check
