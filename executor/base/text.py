"""Sanitize attempt details to one short, printable line."""

from __future__ import annotations

DETAIL_CHARS_MAX = 240


def one_line(text: str) -> str:
    """Return `text` as one line of at most DETAIL_CHARS_MAX printable characters, safe for logs and terminals."""
    line = printable_line(text[: 4 * DETAIL_CHARS_MAX])
    return line if len(line) <= DETAIL_CHARS_MAX else line[: DETAIL_CHARS_MAX - 1] + "…"


def printable_line(text: str) -> str:
    """Collapse whitespace and unprintable characters into single spaces."""
    printable = "".join(character if character.isprintable() else " " for character in text)
    return " ".join(printable.split())
