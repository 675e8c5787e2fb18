"""Make a job's output safe to print on a terminal."""

from __future__ import annotations

import codecs
import re

RESET = b"\x1b[0m"
_CONTROL = re.compile(
    r"(?P<allowed>\x1b\[[0-9;:]{0,64}[mK])"  # colours, and erasing the line, as progress bars do
    r"|\x1b\[[0-?]{0,64}[@-~]"
    r"|[\x00-\x07\x0b\x0c\x0e-\x1f\x7f-\x9f]"
)
_UNFINISHED = re.compile(r"\x1b(\[[0-?]{0,64})?\Z")


class TerminalFilter:
    """A filter that keeps text and colours, and removes other control sequences.

    A job's author or target chooses the output. Unfiltered, it could set the reader's clipboard or redraw the screen.
    """

    def __init__(self) -> None:
        self._decoder = codecs.getincrementaldecoder("utf-8")(errors="replace")
        self._held = ""
        self.has_styles = False
        """Whether the output may have changed the terminal's colours, so that RESET must follow it."""

    def feed(self, chunk: bytes) -> bytes:
        """Return the printable part of the next chunk. A sequence that the chunk ends in is held back."""
        text = self._held + self._decoder.decode(chunk)
        end = unfinished.start() if (unfinished := _UNFINISHED.search(text)) else len(text)
        text, self._held = _CONTROL.sub(r"\g<allowed>", text[:end]), text[end:]
        self.has_styles |= "\x1b" in text
        return text.encode()
