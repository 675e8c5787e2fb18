"""The cluster versions that this build supports, and `since`, which declares when a feature was introduced.

The cluster version selects what the state machine accepts, does and stores. See "Stored formats" in DESIGN.md.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from functools import cache
from typing import Any, NamedTuple, TypeVar, get_args

import msgspec
from msgspec import NODEFAULT, UNSET, Struct

VERSION_FIRST = 4
"""The version of everything that has no `since`."""
VERSION_MIN = 4
"""The oldest cluster version whose behaviour this build reproduces."""
VERSION_MAX = 5
"""The newest cluster version that this build supports. A new cluster starts at this version."""
OLDER_REMEDY = "upgrade to 0.4.0 first"
"""The way to reach VERSION_MIN from an older version."""

Class = TypeVar("Class", bound=type)


class UnsupportedVersion(Exception):
    """A log entry or a state has a cluster version that this build does not support. The data is not corrupt."""


def check_supported(version: int, source: str) -> None:
    """Raise UnsupportedVersion unless this build supports `version`. `source` names the data, as in "the snapshot"."""
    if not VERSION_MIN <= version <= VERSION_MAX:
        remedy = "install a newer release" if version > VERSION_MAX else OLDER_REMEDY
        raise UnsupportedVersion(
            f"{source} requires cluster version {version}, but this release supports "
            f"{format_range(VERSION_MIN, VERSION_MAX)}; {remedy} (docs/runbooks/upgrade.md)"
        )


def format_range(lowest: int, highest: int) -> str:
    return str(lowest) if lowest == highest else f"{lowest}-{highest}"


class since:  # noqa: N801  (reads like `doc` in annotations)
    """A declaration that something exists only from a cluster version on.

        owner: Annotated[str | None, since(5)] = None            # a field
        mode: Annotated[Literal["a", "b"], since(5, "b")] = "a"  # a value of a Literal

        @since(5)                                                # a command, reply, record or target type
        class Rename(Command): ...

        @since(5, "parked")                                      # a value of an enum
        class RunState(StrEnum): ...

    Until then, commands that use it are rejected, and the field is not stored.
    """

    def __init__(self, version: int, *values: str) -> None:
        self.version = version
        self.values = values

    def __call__(self, kind: Class) -> Class:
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
            found.append(VersionedField(field.name, default, version, values, is_new))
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
    kind = type(value)
    newest = Feature(version_of(kind)) if kind in _CLASS_MARKS else _NOTHING_NEW
    for field in versioned_fields(kind):
        if field.is_new and (content := getattr(value, field.name)) != field.default:
            if not field.version and isinstance(content, str) and content not in field.values:
                continue  # Every Finish has such a field, and the general case would triple the time to encode it.
            for feature in (Feature(field.version), *_features_in(content, field.values)):
                if feature.version > newest.version:
                    newest = Feature(feature.version, f"{field.name}.{feature.path}".rstrip("."))
    return newest


def _features_in(content: Any, values: Mapping[str, int]) -> Iterator[Feature]:
    if isinstance(content, Struct):
        yield newest_feature(content)
    elif isinstance(content, str):
        yield Feature(values.get(content, VERSION_FIRST))
    elif isinstance(content, tuple | list | dict):
        for item in content.values() if isinstance(content, dict) else content:
            yield from _features_in(item, values)


def as_of_version(value: Any, version: int) -> Any:
    """Return a stand-in for `value` that encodes to the same bytes on every build that supports `version`.

    It omits the fields that are newer than `version`, and the `since` fields that have their default value.
    """
    if isinstance(value, tuple | list):
        return [as_of_version(item, version) for item in value]
    if isinstance(value, dict):
        return {key: as_of_version(item, version) for key, item in value.items()}
    if not may_omit_fields(value.__class__):
        return value
    fields, config, changes = versioned_fields(value.__class__), value.__struct_config__, {}
    for field in fields:
        content = getattr(value, field.name)
        if field.version > version or (field.version and content == field.default):
            changes[field.name] = field.default if config.array_like else UNSET
        elif content and content is not field.default:  # `omit_defaults` would write a converted default.
            changes[field.name] = as_of_version(content, version)
    value = msgspec.structs.replace(value, **changes)
    if not config.array_like:
        return value
    items = list(msgspec.structs.astuple(value))
    for field in reversed(fields):
        if not field.version or items[-1] != field.default:
            break
        items.pop()
    return items if config.tag is None else [config.tag, *items]
