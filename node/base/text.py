"""Text from the files that people save, in UTF-8 or in the encoding that their byte order mark names."""

import json
from pathlib import Path
from typing import IO, Any
lazy import tomllib  # Most commands read the contexts, and importing tomlkit takes thirty times as long.

KIB, MIB = 1024, 1024 * 1024
SETTINGS_BYTES_MAX = MIB
"""Size limit of a configuration file."""
SECRET_BYTES_MAX = 64 * KIB
"""Size limit of a file with a token or a secret. The API has a lower limit for each kind of value."""
_CHUNK_BYTES = MIB


class UnreadableText(ValueError):
    """A file cannot be read as text. The message has the cause and the remedy, and follows the file's name."""


class MissingFile(UnreadableText):
    """A file does not exist."""


def decode_text(data: bytes | bytearray, errors: str = "strict") -> str:
    """Return the text without its byte order mark. `errors` is as for `bytes.decode`. Raises UnreadableText."""
    encoding = json.detect_encoding(data)  # JSON and YAML have the same rule.
    if errors == "strict" and encoding.endswith(("-le", "-be")):  # A binary key must not pass for UTF-16.
        raise UnreadableText("the content is binary, or UTF-16 without a byte order mark; save the file as UTF-8")
    try:
        return data.decode(encoding, errors)
    except UnicodeDecodeError as error:
        line = error.object[: error.start].decode(error.encoding, "replace").count("\n") + 1
        raise UnreadableText(f"line {line} is not valid {error.encoding.upper()}; save the file as UTF-8") from None


def read_text(source: Path | IO[bytes], bytes_max: int, errors: str = "strict") -> str:
    """Read a file or a buffered stream, which may be endless. Raises UnreadableText."""
    try:
        if isinstance(source, Path):
            with source.open("rb") as file:
                return read_text(file, bytes_max, errors)
        return decode_text(_read_bytes(source, bytes_max), errors)
    except OSError as error:
        kind = MissingFile if isinstance(error, FileNotFoundError) else UnreadableText
        raise kind((error.strerror or str(error)).lower()) from None


def read_secret_text(source: Path | IO[bytes]) -> str:
    """Read a token or a password, without the white space around it. Raises UnreadableText."""
    return read_text(source, SECRET_BYTES_MAX).strip()


def read_toml(path: Path) -> dict[str, Any]:
    """Read a configuration file. Raises UnreadableText."""
    try:
        text = read_text(path, SETTINGS_BYTES_MAX)
    except UnreadableText as error:
        raise type(error)(f"cannot read file: {error}") from None
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise UnreadableText(f"invalid TOML: {error}{pasting_hint(text, error.lineno)}") from None
    except ValueError, RecursionError:  # Python's own limits, which tomllib does not translate
        raise UnreadableText("invalid TOML: a value is too long or too deeply nested") from None


_NO_BREAK_SPACES, _FULL_WIDTH_SPACE = "\u00a0\u2007\u202f", "\u3000"
SPACE_LOOK_ALIKES = _NO_BREAK_SPACES + _FULL_WIDTH_SPACE
_PASTED = {
    _NO_BREAK_SPACES: "a no-break space; replace it with a plain space",
    _FULL_WIDTH_SPACE: "a full-width space; replace it with a plain space",
    "\u200b\u2060\ufeff": "an invisible character; type the line again",
    "\u2018\u2019\u201c\u201d\u201e": "typographic quotes; replace them with plain quotes",
}
"""Characters that come from web pages and word processors, and that look like part of a file's syntax."""


def pasting_hint(text: str, line: int) -> str:
    """Return the end of a syntax error that names what was pasted into a line, counted from 1, or ""."""
    content = line_of(text, line)
    if content.startswith("```"):
        return f"; line {line} is a Markdown code fence; remove it"
    for characters, advice in _PASTED.items():
        if any(character in content for character in characters):
            return f"; line {line} has {advice}"
    return ""


def line_of(text: str, line: int) -> str:
    """Return a line, counted from 1, or "" beyond the end."""
    return "".join(text.split("\n", line)[line - 1 : line])


def _read_bytes(stream: IO[bytes], bytes_max: int) -> bytearray:
    """Read in chunks, because one large read would reserve the whole limit even for a small file."""
    data = bytearray()
    while len(data) <= bytes_max:
        chunk = stream.read(_CHUNK_BYTES)
        data += chunk
        if len(chunk) < _CHUNK_BYTES:  # Another read would make a terminal wait for a second end of input.
            break
    if len(data) > bytes_max:
        limit = f"{bytes_max // MIB} MiB" if bytes_max >= MIB else f"{bytes_max // KIB} KiB"
        raise UnreadableText(f"file is larger than the limit of {limit}")
    return data
