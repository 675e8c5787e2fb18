"""Wording that the messages of nodes and of the CLI share."""


def plural(count: int, noun: str, nouns: str | None = None) -> str:
    """Return a count with its noun, as in "1 run" or "2 runs". Pass `nouns` for an irregular plural."""
    return f"{count:,} {noun if count == 1 else nouns or noun + 's'}"
