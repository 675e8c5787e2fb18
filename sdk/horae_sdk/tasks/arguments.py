"""Convert a function's arguments and result to and from JSON, according to its annotations."""

import dataclasses
import inspect
from annotationlib import Format
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from functools import cached_property, partial
from typing import Any

import msgspec

from horae_sdk._json import Number, encode_json

ARGUMENTS_BYTES_MAX = 64 * 1024
DEPTH_MAX = 60
"""The API accepts 64 levels, including those of the request around a value."""
_NAMED = (inspect.Parameter.POSITIONAL_OR_KEYWORD, inspect.Parameter.KEYWORD_ONLY)
_RESULT = "return"


class Parameters:
    """The parameters of a task. Arguments are stored by name, so pending tasks survive a reordering."""

    def __init__(self, task: str, function: Callable[..., object]) -> None:
        self._task = task
        self._function = function
        self._signature = inspect.signature(function, annotation_format=Format.FORWARDREF)
        self.names = tuple(self._signature.parameters)
        for parameter in self._signature.parameters.values():
            if parameter.kind not in _NAMED:
                raise TypeError(f"{task}: parameter {parameter} cannot be passed by name. Use a named parameter.")

    @cached_property
    def _types(self) -> dict[str, Any]:
        """Resolved on first use, because an annotation may name a class that is defined after the task."""
        try:
            signature = inspect.signature(self._function, eval_str=True)
        except NameError as error:
            raise TypeError(f"{self._task}: {error}. Import the annotated types outside TYPE_CHECKING.") from None
        types = {name: item.annotation for name, item in signature.parameters.items()}
        types[_RESULT] = signature.return_annotation
        return {name: Any if kind is signature.empty else kind for name, kind in types.items()}

    def bind(self, /, *args: object, **kwargs: object) -> dict[str, Any]:
        """Return the arguments by name. Raises TypeError if one is missing or unknown."""
        try:
            return self._signature.bind(*args, **kwargs).arguments
        except TypeError as error:
            raise TypeError(f"{self._task}: {error}") from None

    def encode(self, arguments: Mapping[str, object]) -> dict[str, Any]:
        """Return JSON values. Raises TypeError unless the function would receive equal arguments."""
        stored = {name: self._encode(name, value) for name, value in arguments.items()}
        if len(msgspec.json.encode(stored)) > ARGUMENTS_BYTES_MAX:  # The cluster would object only after a commit.
            raise TypeError(f"{self._task}: the arguments exceed {ARGUMENTS_BYTES_MAX} bytes. Pass an ID instead.")
        return stored

    def decode(self, stored: Mapping[str, Any]) -> dict[str, Any]:
        """Return the arguments for a call. Raises TypeError if they do not fit the function."""
        return {name: self._decode(name, value) for name, value in self.bind(**stored).items()}

    def encode_result(self, value: object) -> Any:
        """Return a JSON value. Raises TypeError unless `decode_result` would return an equal result."""
        return None if value is None else self._encode(_RESULT, value)

    def decode_result(self, stored: object) -> Any:
        """Return what the function returned. Raises TypeError if it does not fit the return annotation."""
        return None if stored is None else self._decode(_RESULT, stored)

    def _encode(self, name: str, value: object) -> Any:
        try:
            return self._encode_checked(name, value, by_alias=True)
        except TypeError:  # A Pydantic model does not read the serialization aliases that it writes.
            return self._encode_checked(name, value, by_alias=False)

    def _encode_checked(self, name: str, value: object, *, by_alias: bool) -> Any:
        try:
            stored = msgspec.json.decode(msgspec.json.encode(value, enc_hook=partial(_dump_model, by_alias=by_alias)))
        except Exception as error:  # A model's serializers and validators can raise anything.
            raise self._error(name, f": {error}") from None
        if _is_deeper(stored, DEPTH_MAX):
            raise self._error(name, f" is nested more than {DEPTH_MAX} levels deep. Flatten it.")
        if (path := _difference(value, self._decode(name, stored))) is not None:
            raise self._error(
                name,
                f"{path} would change when stored as JSON. Annotate it with its full type, such as list[datetime]. "
                "For a secret or a field that is not serialized, pass an ID and look the value up.",
            )
        return stored

    def _decode(self, name: str, value: object) -> Any:
        annotation = self._types[name]
        try:
            return msgspec.json.decode(encode_json(value), type=annotation, dec_hook=_load_model)
        except Exception as error:
            raise self._error(name, f": {error}") from None

    def _error(self, name: str, problem: str) -> TypeError:
        subject = "result" if name == _RESULT else f"argument {name}"
        return TypeError(f"{self._task}: {subject}{problem}")


def _dump_model(value: Any, *, by_alias: bool) -> Any:
    if isinstance(value, Number):
        return float(value)
    if not hasattr(value, "model_dump"):  # Pydantic
        raise TypeError(f"{type(value).__name__} cannot be stored as JSON. Pass its ID or a dataclass instead.")
    return value.model_dump(mode="json", by_alias=by_alias, round_trip=True)


def _load_model(model: Any, value: object) -> Any:
    return model.model_validate_json(msgspec.json.encode(value)) if hasattr(model, "model_validate_json") else value


def _is_deeper(stored: object, levels: int) -> bool:
    parts = stored.values() if isinstance(stored, dict) else stored if isinstance(stored, list) else ()
    return levels < 0 or any(_is_deeper(part, levels - 1) for part in parts)


def _difference(sent: Any, received: Any) -> str | None:
    """Return the path of the first part that differs, such as `.lines[2]`, or None if the values are equal.

    Records are compared by field, because their own `==` may ignore some fields or compare identities.
    """
    if isinstance(sent, datetime) and isinstance(received, datetime) and sent.tzinfo and received.tzinfo:
        # In the hour that daylight saving repeats, Python finds no time equal to one in another zone.
        epoch = datetime.fromtimestamp(0, UTC)
        sent, received = sent - epoch, received - epoch
    (kind, before), (received_kind, after) = _parts(sent), _parts(received)
    if kind is not received_kind or before.keys() != after.keys():
        return ""
    for key, part in before.items():
        if (path := _difference(part, after[key])) is not None:
            return f"[{key!r}]{path}" if kind in (dict, list, tuple) else f".{key}{path}"
    return None if kind is not None or (sent == received) is True else ""  # An array's `==` returns an array.


def _parts(value: Any) -> tuple[type | None, Mapping[Any, object]]:
    """Return the type and the contents of a container or record, or None and no contents for another value."""
    kind = type(value)
    if isinstance(value, dict):
        return dict, value
    if isinstance(value, list | tuple):
        return list if isinstance(value, list) else tuple, dict(enumerate(value))
    if hasattr(kind, "model_fields"):
        fields = {name: getattr(value, name, None) for name in kind.model_fields}
        generic = value.__pydantic_generic_metadata__["origin"]
        return generic or kind, fields | (value.model_extra or {}) | (value.__pydantic_private__ or {})
    if dataclasses.is_dataclass(kind):
        return kind, {field.name: getattr(value, field.name, None) for field in dataclasses.fields(kind)}
    if isinstance(value, msgspec.Struct):
        return kind, msgspec.structs.asdict(value)
    return None, {}
