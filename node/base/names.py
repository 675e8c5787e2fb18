"""Validation of names, identifiers and labels. Each function returns an error message, or None if the text is valid."""

import re

LABEL_NAME_LENGTH_MAX = 63
LABEL_VALUE_LENGTH_MAX = 256
REASON_LENGTH_MAX = 500
"""Length limit for the reason given for a pause or cancellation."""
_IDENTIFIER = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]*\Z")
_LABEL_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_./-]*\Z")


def name_error(text: str, length_max: int) -> str | None:
    """Validate a single line of free text, such as a job name."""
    if not text:
        return "must not be empty"
    if len(text) > length_max:
        return f"must be at most {length_max} characters"
    if text != text.strip():
        return "must not start or end with whitespace"
    return _unprintable_error(text)


def identifier_error(text: str, length_max: int) -> str | None:
    """Validate an identifier that is safe to use in URLs and metric labels."""
    if not text:
        return "must not be empty"
    if len(text) > length_max:
        return f"must be at most {length_max} characters"
    if _IDENTIFIER.match(text) is None:
        return "must contain only letters, digits, _ . - and start with a letter or digit"
    return None


def reason_error(text: str) -> str | None:
    """Validate the reason for a pause or cancellation."""
    is_valid = len(text) <= REASON_LENGTH_MAX and text.isprintable()
    return None if is_valid else f"must be at most {REASON_LENGTH_MAX} printable characters, on one line"


def label_error(name: str, value: str) -> str | None:
    if not name or len(name) > LABEL_NAME_LENGTH_MAX or _LABEL_NAME.match(name) is None:
        return (
            f"the label name must be 1 to {LABEL_NAME_LENGTH_MAX} letters, digits, _ . / - "
            "and start with a letter or digit"
        )
    if len(value) > LABEL_VALUE_LENGTH_MAX:
        return f"must be at most {LABEL_VALUE_LENGTH_MAX} characters"
    return _unprintable_error(value) if value else None


def _unprintable_error(text: str) -> str | None:
    return None if text.isprintable() else "must not contain control characters or line breaks"
