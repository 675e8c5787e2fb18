"""The control characters that JSON and YAML may hold literally, but that a terminal would obey."""

import re

CONTROL = re.compile("[\x7f-\x9f\u2028-\u202e\u2066-\u2069]")
"""U+009B starts an escape sequence, and the others break lines or reverse the text that follows them."""


def escape_controls(text: str) -> str:
    """Write each control character as an escape, which is valid in the double quotes of both formats."""
    return CONTROL.sub(lambda found: f"\\u{ord(found[0]):04x}", text)
