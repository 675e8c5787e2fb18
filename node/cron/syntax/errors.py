"""Schedule errors."""


class InvalidSchedule(ValueError):
    """An invalid schedule, time zone or timestamp.

    `field` is the API field ("schedule", "tz", "run_at"), and `index` the position in a list of expressions.
    `suggestion` is a valid value for `field`, or None if the intent is unclear. `settings` names other fields that the
    suggestion needs. With `is_example`, the suggestion shows only the format, and may mean something else.
    """

    def __init__(
        self,
        *,
        field: str,
        reason: str,
        suggestion: str | None = None,
        settings: str = "",
        is_example: bool = False,
        index: int | None = None,
    ) -> None:
        super().__init__(field, reason, suggestion, index)
        self.field = field
        self.reason = reason
        self.suggestion = suggestion
        self.settings = settings
        self.is_example = is_example
        self.index = index

    @property
    def message(self) -> str:
        """The reason and the suggestion, without the field name."""
        if self.suggestion is None:
            return self.reason
        if self.is_example:
            return f'{self.reason}; a valid value looks like "{self.suggestion}"'
        return f'{self.reason}; try "{self.suggestion}"' + (f" with {self.settings}" if self.settings else "")

    def __str__(self) -> str:
        path = self.field if self.index is None else f"{self.field}[{self.index}]"
        return f"{path}: {self.message}"


class ParseError(Exception):
    """A rejected expression, before validate.py adds a suggestion. `part` is the cron field, if any."""

    def __init__(self, reason: str, part: str | None = None) -> None:
        super().__init__(reason)
        self.reason = reason if part is None else f"{part}: {reason}"


def quoted(text: str, characters_max: int = 40) -> str:
    """Quote user input for an error message, truncating it and escaping everything but printable ASCII."""
    shown = text if len(text) <= characters_max else text[: characters_max - 1] + "…"
    visible = (c if c == "…" or " " <= c <= "~" else f"\\u{ord(c):04x}" for c in shown)
    return '"' + "".join(visible) + '"'
