"""Reading the fields of a Kubernetes object, so that each one is either converted or reported."""

from collections.abc import Mapping
from typing import Any

from horae.cli.imports.entry import Imported


class Reader:
    """Conversion state for one object. `take` consumes fields, and `finish` reports the remaining ones."""

    def __init__(self, imported: Imported) -> None:
        self.imported = imported

    def reject(self, path: str, message: str) -> None:
        self.imported.errors.append(f"{path}: {message}")

    def note(self, path: str, message: str) -> None:
        self.imported.notes.append(f"{path}: {message}")

    def mapping(self, value: Any, path: str) -> dict[str, Any]:
        """Return a copy of an object whose fields can be taken."""
        if value is None or isinstance(value, dict):
            return dict(value or {})
        self.reject(path, "must be an object")
        return {}

    def take(self, members: dict[str, Any], name: str, path: str, kind: type) -> Any:
        """Remove and return a field, or None if it is absent. A value of the wrong type is rejected."""
        value = members.pop(name, None)
        if value is None or type(value) is kind:
            return value
        self.reject(f"{path}.{name}", f"must be {_TYPE_NAMES[kind]}")
        return None

    def finish(self, members: Mapping[str, Any], path: str) -> None:
        """Report the fields that were not taken."""
        for name, value in members.items():
            if value is not None:
                self.leftover(f"{path}.{name}" if path else name, value)

    def leftover(self, path: str, value: Any) -> None:
        self.reject(path, "unknown field; check its spelling and indentation")


_TYPE_NAMES = {str: "a string", int: "an integer", bool: "true or false", list: "a list", dict: "an object"}
