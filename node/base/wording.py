"""Wording that the messages of nodes and of the CLI share."""

from collections.abc import Sequence


def listed(names: Sequence[str]) -> str:
    """Return at least one name as a phrase, as in "n1, n2 and n3"."""
    *others, last = names
    return f"{', '.join(others)} and {last}" if others else last


def plural(count: int, noun: str, nouns: str | None = None) -> str:
    """Return a count with its noun, as in "1 run" or "2 runs". Pass `nouns` for an irregular plural."""
    return f"{count:,} {noun if count == 1 else nouns or noun + 's'}"
