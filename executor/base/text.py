"""Text helpers: attempt details as one short, printable line, and the head of an unparsed URL."""

import re

DETAIL_CHARS_MAX = 240
_URL_HEAD = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*://[^/?#\\]*(?=[/?#])")


def one_line(text: str) -> str:
    """Return `text` as one line of at most DETAIL_CHARS_MAX printable characters, safe for logs and terminals."""
    line = printable_line(text[: 4 * DETAIL_CHARS_MAX])
    return line if len(line) <= DETAIL_CHARS_MAX else line[: DETAIL_CHARS_MAX - 1] + "…"


def printable_line(text: str) -> str:
    """Collapse whitespace and unprintable characters into single spaces."""
    printable = "".join(character if character.isprintable() else " " for character in text)
    return " ".join(printable.split())


def url_head(url: str) -> str:
    """Return the scheme and authority of a URL, or all of it if no delimiter keeps the rest from extending the host."""
    head = _URL_HEAD.match(url)
    return url if head is None else head[0]
