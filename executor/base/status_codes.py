"""Parse the lists of HTTP statuses, exit codes and gRPC status codes in `success_codes` and `no_retry_codes`."""

import re
from functools import lru_cache
from typing import NamedTuple

CODES_CHARS_MAX = 200
_RANGE = re.compile(r"(\d{1,3})(?:\s*-\s*(\d{1,3}))?")
_CLASS = re.compile(r"([1-5])xx", re.IGNORECASE)


class CodeSyntax(NamedTuple):
    """The codes of one protocol. `names` has the name of each code from `first` on, if they have names."""

    first: int
    last: int
    item: str
    forms: str
    names: tuple[str, ...] = ()


HTTP_STATUSES = CodeSyntax(100, 599, "a status, range or class", "codes (200), ranges (200-299) or classes (2xx)")
EXIT_CODES = CodeSyntax(1, 255, "an exit code or range", "exit codes (2) or ranges (64-78)")
GRPC_CODES = CodeSyntax(
    1,
    16,
    "a gRPC error code",
    "names (NOT_FOUND) or numbers (5)",
    (
        "CANCELLED", "UNKNOWN", "INVALID_ARGUMENT", "DEADLINE_EXCEEDED", "NOT_FOUND", "ALREADY_EXISTS",
        "PERMISSION_DENIED", "RESOURCE_EXHAUSTED", "FAILED_PRECONDITION", "ABORTED", "OUT_OF_RANGE", "UNIMPLEMENTED",
        "INTERNAL", "UNAVAILABLE", "DATA_LOSS", "UNAUTHENTICATED",
    ),
)  # fmt: skip


@lru_cache(maxsize=1024)
def parse_codes(text: str, syntax: CodeSyntax = HTTP_STATUSES) -> frozenset[int]:
    """Return the codes in a list such as `2xx` or `200-299,304`. Raises ValueError with a suggestion."""
    if len(text) > CODES_CHARS_MAX:
        raise ValueError(f"is longer than {CODES_CHARS_MAX} characters")
    if not text.strip():
        raise ValueError(f"is empty; write {syntax.forms}, separated by commas")
    return frozenset(code for item in text.split(",") for code in _parse_item(item.strip(), syntax))


def _parse_item(item: str, syntax: CodeSyntax) -> range:
    if item.upper() in syntax.names:
        first = last = syntax.first + syntax.names.index(item.upper())
    elif syntax is HTTP_STATUSES and (match := _CLASS.fullmatch(item)):
        first, last = int(match[1]) * 100, int(match[1]) * 100 + 99
    elif match := _RANGE.fullmatch(item):
        first, last = int(match[1]), int(match[2] or match[1])
    else:
        raise ValueError(f"{item!r} is not {syntax.item}; write {syntax.forms}, separated by commas")
    if min(first, last) < syntax.first or max(first, last) > syntax.last:
        raise ValueError(f"{item!r} is outside {syntax.first}-{syntax.last}")
    if first > last:
        raise ValueError(f"{item!r} is backwards; write {last}-{first}")
    return range(first, last + 1)
