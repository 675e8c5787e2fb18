"""Search a cluster's files and responses for a secret value."""

import base64
import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

CORE = "Plugh0Xyzzy1Waldo2Fred3Garply4Thud5"
"""The part of VALUE that URL and JSON escaping leave unchanged."""
VALUE = f'{CORE} "&?/\u00fc'


def contents(root: Path, responses: list[str]) -> Iterator[tuple[str, bytes]]:
    """Yield the name and content of each response and of each file under `root`."""
    yield from ((f"response {number}", text.encode("latin-1", "replace")) for number, text in enumerate(responses))
    for path in sorted(Path(folder, name) for folder, _, names in os.walk(root) for name in names):
        with suppress(FileNotFoundError):  # a running node renames and deletes run logs
            if path.is_file():
                yield str(path), path.read_bytes()


def find_leaks(root: Path, responses: list[str]) -> list[str]:
    """Return the responses and files that contain the secret: plain, reversed, in hex, or in base64 at any offset."""
    core = CORE.encode()
    in_base64 = [base64.b64encode(b"\0" * shift + core)[4:-4] for shift in range(3)]
    forms = (core, core[::-1], core.hex().encode(), *in_base64)
    return [name for name, data in contents(root, responses) if any(form in data for form in forms)]
