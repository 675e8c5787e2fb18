"""An alert, and its text in the markup of each service.

A job's name, error and output are untrusted. They are escaped, so that they cannot mention people or disguise links.
"""

import html
import re
from typing import Literal

import msgspec

from node.alerts.destinations import Style

ZERO_WIDTH_SPACE = "\u200b"
_MARKUP_START = re.compile(r"[@<\]]")
"""The characters that mentions and links depend on: @here, <@id>, <at>, [text](url)."""
_TERMINAL_CODE = re.compile(r"\x1b\[[0-?]*[ -/]*[@-~]")


class Message(msgspec.Struct, frozen=True, kw_only=True):
    """An alert, independent of the service that delivers it."""

    title: str
    severity: Literal["info", "success", "warning", "failure"]
    incident: str
    """Messages with the same key belong to one incident, which a message of severity `success` resolves."""
    facts: dict[str, str]
    """Single-line values by label."""
    link: str
    log: str = ""


def log_text(output: bytes) -> str:
    """Decode a run's output, without colour codes and other control characters."""
    lines = _TERMINAL_CODE.sub("", output.decode(errors="replace")).splitlines()
    return "\n".join("".join(char for char in line if char.isprintable() or char == "\t") for line in lines).strip("\n")


def title_of(message: Message, style: Style) -> str:
    """Return the title. Apprise escapes it for Slack."""
    return _escaped(message.title, "markdown" if style == "slack" else style)


def body_of(message: Message, style: Style, bytes_max: int) -> str:
    """Return the link, the facts and as much of the end of the log as fits in `bytes_max`."""
    line_break = "\n\n" if style == "card" else "\n"
    head = line_break.join(
        [message.link, *(f"{name}: {_escaped(text, style)}" for name, text in message.facts.items())]
    )
    log, cut = message.log, ""
    while log:
        body = f"{head}\n\n{_log_block(_escaped(cut + log, style), style)}"
        excess = len(body.encode()) - bytes_max
        if excess <= 0:
            return body
        log, cut = log[max(excess // 8, 8) :], "…"  # escaping turns a character into up to 8 bytes
    return head.encode()[:bytes_max].decode(errors="ignore")


def _escaped(text: str, style: Style) -> str:
    if style in ("text", "incident"):
        return text
    if style in ("slack", "html"):
        text = html.escape(text, quote=False)
    return _MARKUP_START.sub(rf"\g<0>{ZERO_WIDTH_SPACE}", text).replace("`", "'")


def _log_block(log: str, style: Style) -> str:
    match style:
        case "slack" | "markdown":
            return f"```\n{log}\n```"
        case "html":
            return f"<pre>{log}</pre>"
        case "card":  # Adaptive Cards have no code blocks, and ignore single line breaks.
            return log.replace("\n", "\n\n")
        case _:
            return log
