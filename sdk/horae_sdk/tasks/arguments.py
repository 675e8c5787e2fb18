"""Convert a function's arguments to and from JSON, according to its annotations."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from functools import cached_property
from typing import Any

import msgspec

_NAMED = (inspect.Parameter.POSITIONAL_OR_KEYWORD, inspect.Parameter.KEYWORD_ONLY)


class Parameters:
    """The parameters of a task. Arguments are stored by name, so pending tasks survive a reordering."""

    def __init__(self, task: str, function: Callable[..., object]) -> None:
        self._task = task
        self._function = function
        self._signature = inspect.signature(function)
        for parameter in self._signature.parameters.values():
            if parameter.kind not in _NAMED:
                raise TypeError(f"{task}: parameter {parameter} cannot be passed by name. Use a named parameter.")

    @cached_property
    def _types(self) -> dict[str, Any]:
        """Resolved on first use, because an annotation may name a class that is defined after the task."""
        try:
            parameters = inspect.signature(self._function, eval_str=True).parameters
        except NameError as error:
            raise TypeError(f"{self._task}: {error}. Import the annotated types outside TYPE_CHECKING.") from None
        return {name: Any if item.annotation is item.empty else item.annotation for name, item in parameters.items()}

    def bind(self, /, *args: object, **kwargs: object) -> dict[str, Any]:
        """Return the arguments by name. Raises TypeError if one is missing or unknown."""
        try:
            return self._signature.bind(*args, **kwargs).arguments
        except TypeError as error:
            raise TypeError(f"{self._task}: {error}") from None

    def encode(self, arguments: Mapping[str, object]) -> dict[str, Any]:
        """Return JSON values. Raises TypeError unless the function would receive the same arguments."""
        stored = {}
        for name, value in arguments.items():
            try:
                stored[name] = msgspec.json.decode(msgspec.json.encode(value, enc_hook=_dump_model))
            except (TypeError, ValueError) as error:
                raise TypeError(f"{self._task}: argument {name}: {error}") from None
            if not _is_preserved(value, self._decode(name, stored[name])):
                raise TypeError(
                    f"{self._task}: argument {name} would arrive as another type. Annotate the parameter with the "
                    "value's full type, such as list[datetime]."
                )
        return stored

    def decode(self, stored: Mapping[str, Any]) -> dict[str, Any]:
        """Return the arguments for a call. Raises TypeError if they do not fit the function."""
        return {name: self._decode(name, value) for name, value in self.bind(**stored).items()}

    def _decode(self, name: str, value: object) -> Any:
        annotation = self._types[name]
        try:
            return msgspec.json.decode(msgspec.json.encode(value), type=annotation, dec_hook=_load_model)
        except (TypeError, ValueError, msgspec.ValidationError) as error:
            raise TypeError(f"{self._task}: argument {name}: {error}") from None


def _dump_model(value: Any) -> Any:
    if not hasattr(value, "model_dump"):  # Pydantic
        raise TypeError(f"{type(value).__name__} cannot be stored as JSON. Pass its ID or a dataclass instead.")
    return value.model_dump(mode="json", by_alias=True, round_trip=True)


def _load_model(model: Any, value: object) -> Any:
    return model.model_validate_json(msgspec.json.encode(value)) if hasattr(model, "model_validate_json") else value


def _is_preserved(sent: object, received: object) -> bool:
    if isinstance(sent, list | tuple) and isinstance(received, list | tuple):
        return all(map(_is_preserved, sent, received))
    if isinstance(sent, dict) and isinstance(received, dict):
        return sent.keys() == received.keys() and all(_is_preserved(sent[key], received[key]) for key in sent)
    return type(sent) is type(received) or sent == received
