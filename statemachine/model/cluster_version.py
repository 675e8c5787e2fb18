"""The cluster versions that this build supports, and `since`, which declares when a feature was introduced.

The cluster version selects what the state machine accepts, does and stores. See "Stored formats" in DESIGN.md.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache, partial
from typing import Any, NamedTuple, get_args

import msgspec
from msgspec import NODEFAULT, UNSET, Struct
from msgspec.structs import astuple, replace

from statemachine.model.defaults import FieldReader, non_default_reader

VERSION_FIRST = 7
"""The version of everything that has no `since`."""
VERSION_MIN = 7
"""The oldest cluster version whose behaviour this build reproduces."""
VERSION_MAX = 8
"""The newest cluster version that this build supports. A new cluster starts at this version."""


class UnsupportedVersion(Exception):
    """A log entry or a state has a cluster version that this build does not support. The data is not corrupt."""


def check_supported(version: int, source: str) -> None:
    """Raise UnsupportedVersion unless this build supports `version`. `source` names the data, as in "the snapshot"."""
    if not VERSION_MIN <= version <= VERSION_MAX:
        remedy = "install a newer release" if version > VERSION_MAX else "upgrade all members to this release"
        raise UnsupportedVersion(
            f"{source} requires cluster version {version}, but this release supports "
            f"{format_range(VERSION_MIN, VERSION_MAX)}; {remedy} (docs/runbooks/upgrade.md)"
        )


def format_range(lowest: int, highest: int) -> str:
    return str(lowest) if lowest == highest else f"{lowest}-{highest}"


class since:  # noqa: N801  (reads like `doc` in annotations)
    """A declaration that something exists only from a cluster version on.

        owner: Annotated[str | None, since(8)] = None            # a field
        mode: Annotated[Literal["a", "b"], since(8, "b")] = "a"  # a value of a Literal

        @since(8)                                                # a command, reply, record or target type
        class Rename(Command): ...

        @since(8, "parked")                                      # a value of an enum
        class RunState(StrEnum): ...

    Until then, commands that use it are rejected, and the field is not stored.
    """

    def __init__(self, version: int, *values: str) -> None:
        self.version = version
        self.values = values

    def __call__[Class: type](self, kind: Class) -> Class:
        _CLASS_MARKS.setdefault(kind, []).append(self)
        return kind


_CLASS_MARKS: dict[Any, list[since]] = {}

OMIT_DEFAULT = since(VERSION_FIRST)
"""Marks a field that every supported version has. Like any `since` field, it is not stored while it has its default."""


class Feature(NamedTuple):
    """The newest thing that a value uses. `path` is its field, such as `job.target.url`, or "" for the value itself."""

    version: int
    path: str = ""


class VersionedField(NamedTuple):
    """A struct field that has a `since`, or that can hold something that has one."""

    name: str
    default: Any
    version: int
    """The version of the field's own `since`, or 0 if it has none."""
    values: Mapping[str, int]
    """The versions of its enum or Literal values."""
    is_new: bool
    """True if the field or anything that it can hold is newer than VERSION_FIRST."""
    holds_structs: bool
    """True if it can hold a struct that has versioned fields."""


_NOTHING_NEW = Feature(VERSION_FIRST)


def version_of(kind: Any) -> int:
    """Return the cluster version that introduced a class."""
    return max((mark.version for mark in _CLASS_MARKS.get(kind, ()) if not mark.values), default=VERSION_FIRST)


@cache
def versioned_fields(kind: Any) -> tuple[VersionedField, ...]:
    """Return the fields of a struct class that depend on the cluster version. Any other class has none."""
    if not issubclass(kind, Struct):
        return ()
    found = []
    for field in msgspec.structs.fields(kind):
        parts = list(_parts(field.type))
        classes = [part for part in parts if isinstance(part, type)]
        marks = [part for part in parts if isinstance(part, since)]
        marks += [mark for part in classes for mark in _CLASS_MARKS.get(part, ()) if mark.values]
        inner = [each for part in classes for each in versioned_fields(part)]
        versions = [*(mark.version for mark in marks), *map(version_of, classes)]
        is_new = max(versions, default=0) > VERSION_FIRST or any(each.is_new for each in inner)
        if marks or inner or is_new:
            default = field.default if field.default_factory is NODEFAULT else field.default_factory()
            version = max((mark.version for mark in marks if not mark.values), default=0)
            values = {value: mark.version for mark in marks for value in mark.values}
            found.append(VersionedField(field.name, default, version, values, is_new, bool(inner)))
    return tuple(found)


@cache
def may_omit_fields(kind: Any) -> bool:
    """Return whether `as_of_version` can change a value of this class. New values of an enum alone do not."""
    return any(field.version or not field.values for field in versioned_fields(kind))


def _parts(annotation: Any) -> Iterator[Any]:
    yield annotation
    for argument in get_args(annotation):
        yield from _parts(argument)


def newest_feature(value: Struct) -> Feature:
    """Return the newest feature that a struct uses. A field that has its default value is not used."""
    newest, fields, read = _new_parts(type(value))
    for name, content in read(value).items():
        version, values = fields[name].version, fields[name].values
        inner = _newest_in(content, values)
        if version > newest.version or inner.version > newest.version:
            path = f"{name}.{inner.path}" if inner.path and inner.version > version else name
            newest = Feature(max(version, inner.version), path)
    return newest


@cache
def _new_parts(kind: Any) -> tuple[Feature, dict[str, VersionedField], FieldReader]:
    """Return the feature that a struct class itself is, the fields that can hold a newer one, and their reader."""
    fields = {field.name: field for field in versioned_fields(kind) if field.is_new}
    return Feature(version_of(kind)), fields, non_default_reader(kind, fields)


def _newest_in(content: Any, values: Mapping[str, int]) -> Feature:
    if isinstance(content, Struct):
        return newest_feature(content)
    if isinstance(content, str):
        return Feature(values[content]) if content in values else _NOTHING_NEW
    newest = _NOTHING_NEW
    if isinstance(content, tuple | list | dict):
        for item in content.values() if isinstance(content, dict) else content:
            if (feature := _newest_in(item, values)).version > newest.version:
                newest = feature
                if newest.version == VERSION_MAX:  # The rest of a batch cannot be newer.
                    break
    return newest


def as_of_version(value: Any, version: int) -> Any:
    """Return a stand-in for `value` that encodes to the same bytes on every build that supports `version`.

    It omits the fields that are newer than `version`, and the `since` fields that have their default value.
    """
    return _converter(value.__class__, version)(value)


@cache
def _converter(kind: Any, version: int) -> Callable[[Any], Any]:
    """Return `as_of_version` for the values of one class."""
    if issubclass(kind, tuple | list):
        return partial(_convert_items, version=version)
    if issubclass(kind, dict):
        return lambda items: {key: as_of_version(item, version) for key, item in items.items()}
    if not may_omit_fields(kind):
        return _unchanged
    return (_array_converter if kind.__struct_config__.array_like else _map_converter)(kind, version)


def _unchanged(value: Any) -> Any:
    return value


def _convert_items(items: Sequence[Any], version: int) -> list[Any]:
    kinds = set(map(type, items))
    if len(kinds) != 1:
        return [as_of_version(item, version) for item in items]
    convert = _converter(kinds.pop(), version)
    return list(items if convert is _unchanged else map(convert, items))


def _map_converter(kind: Any, version: int) -> Callable[[Struct], Struct]:
    """Generate the converter, as in `non_default_reader`. Every replica converts each job that it stores."""
    scope: dict[str, Any] = {"replace": replace, "UNSET": UNSET, "converter": _converter}
    changes = []
    for field in versioned_fields(kind):
        content, default = f"value.{field.name}", f"default_{field.name}"
        scope[default] = field.default
        converted = f"converter({content}.__class__, {version})({content})" if field.holds_structs else content
        # `omit_defaults` compares by identity, which is enough only for these defaults.
        is_omitted = kind.__struct_config__.omit_defaults and isinstance(field.default, bool | None)
        if field.version > version:
            changes.append(f"{field.name}=UNSET")
        elif field.holds_structs or not is_omitted:
            omitted = "UNSET" if field.version else content
            changes.append(f"{field.name}={omitted} if {content} == {default} else {converted}")
    source = f"lambda value: replace(value, {', '.join(changes)})"
    convert: Callable[[Struct], Struct] = eval(source, scope)  # noqa: S307  (only field names are inserted)
    return convert


def _array_converter(kind: Any, version: int) -> Callable[[Struct], list[Any]]:
    head = [] if kind.__struct_config__.tag is None else [kind.__struct_config__.tag]
    fields = [
        (len(head) + kind.__struct_fields__.index(field.name), field.default, field.version)
        for field in reversed(versioned_fields(kind))
    ]

    def convert(value: Struct) -> list[Any]:
        items = [*head, *astuple(value)]
        for position, default, since_version in fields:
            content = items[position]
            if since_version > version or (since_version and content == default):
                items[position] = default
                if position == len(items) - 1:
                    items.pop()
            elif content and content is not default:
                items[position] = _converter(content.__class__, version)(content)
        return items

    return convert
