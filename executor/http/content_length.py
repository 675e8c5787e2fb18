"""Reduce a repeated Content-Length to one, as RFC 9110, 8.6 allows. llhttp rejects it, and has no setting for that."""

import re

_INTERIM_STATUS = re.compile(rb"HTTP/\S+ 1(?!01)\d\d")


class SingleLength:
    """A filter for the bytes of one response. It keeps lengths that differ, so that the parser rejects them."""

    def __init__(self) -> None:
        self._line = bytearray()
        self._status_line = b""
        self._lengths: set[bytes] = set()
        self._is_in_body = False

    def filter(self, data: bytes) -> bytes:
        """Return the bytes to parse. An incomplete line of the headers is held back."""
        lines, start = [], 0
        while not self._is_in_body and (end := data.find(b"\n", start) + 1):
            lines.append(self._filter_line(bytes(self._line) + data[start:end]))
            self._line.clear()
            start = end
        if self._is_in_body:
            lines.append(data[start:])
        else:
            self._line += data[start:]
        return b"".join(lines)

    def _filter_line(self, line: bytes) -> bytes:
        name, _, values = line.partition(b":")
        if not self._status_line:
            self._status_line = line.strip()
        elif line in (b"\r\n", b"\n"):
            self._is_in_body = not _INTERIM_STATUS.match(self._status_line)
            self._status_line, self._lengths = b"", set()
        elif name.rstrip().lower() == b"content-length":
            new = {value.strip() for value in values.split(b",")} - self._lengths
            self._lengths |= new
            return b"".join(b"Content-Length: %s\r\n" % value for value in new)
        return line
