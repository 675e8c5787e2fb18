"""Find the fields of a struct that differ from their defaults."""

from collections.abc import Callable, Container
from typing import Any

import msgspec
from msgspec import NODEFAULT

FieldReader = Callable[[Any], dict[str, Any]]


def non_default_reader(kind: type[msgspec.Struct], names: Container[str] | None = None) -> FieldReader:
    """Return a function that gives the fields of a struct that differ from their defaults, in order, by name.

    It reads only `names`, if given. Most of a job's fields have their default, and each new job is read several times.
    So the function is generated, as in `dataclasses`: with one line per field, it is several times faster than a loop.
    """
    scope: dict[str, Any] = {}
    lines = ["def read(struct):", "    found = {}"]
    for field in msgspec.structs.fields(kind):
        if names is None or field.name in names:
            name, default = field.name, f"default_{field.name}"
            scope[default] = field.default if field.default_factory is NODEFAULT else field.default_factory()
            lines.append(f"    if struct.{name} is not {default} and struct.{name} != {default}:")
            lines.append(f"        found[{name!r}] = struct.{name}")
    exec("\n".join([*lines, "    return found"]), scope)  # noqa: S102  (only field names are inserted)
    read: FieldReader = scope["read"]
    return read
