"""ULIDs: unique identifiers that sort by creation time.

python-ulid is not used: its IDs go backwards when the clock does, and each takes six times as long, on every create.
"""

import re
from collections.abc import Callable
from functools import lru_cache

ALPHABET = "0123456789ABCDEFGHJKMNPQRSTVWXYZ"
ULID_LENGTH = 26
RANDOM_BYTES = 10
_PAIRS = [first + second for first in ALPHABET for second in ALPHABET]
_ULID = re.compile(f"[0-7][{ALPHABET}]{{{ULID_LENGTH - 1}}}")
_RANDOM_MAX = (1 << (RANDOM_BYTES * 8)) - 1


def is_ulid(text: str) -> bool:
    """Return whether `text` has the form of an ID that Horae generates."""
    return _ULID.fullmatch(text) is not None


def resembles_ulid(text: str) -> bool:
    """Return whether the CLI looks `text` up as an ID as well as a name."""
    return text.isalnum() and len(text) == ULID_LENGTH


def encode_ulid(time_ms: int, randomness: int) -> str:
    """Encode 48 bits of milliseconds and 80 random bits as 26 characters of Crockford's base 32."""
    value = (time_ms << (RANDOM_BYTES * 8)) | randomness
    return _encode_head(value >> 10) + _PAIRS[value & 1023]


@lru_cache(maxsize=1)  # The ULIDs of one millisecond are consecutive.
def _encode_head(value: int) -> str:
    return "".join([_PAIRS[(value >> shift) & 1023] for shift in range(110, -1, -10)])


class UlidSource:
    """Generator of ULIDs that increase strictly within a process, even if the wall clock stops or steps back.

    Increasing keys let LMDB append new records instead of splitting pages.
    """

    def __init__(self, *, wall_ms: Callable[[], int], random_bytes: Callable[[int], bytes]) -> None:
        self._wall_ms = wall_ms
        self._random_bytes = random_bytes
        self._last = (0, 0)

    def __call__(self) -> str:
        now_ms = self._wall_ms()
        last_ms, last_random = self._last
        if now_ms > last_ms:
            self._last = (now_ms, int.from_bytes(self._random_bytes(RANDOM_BYTES), "big"))
        elif last_random < _RANDOM_MAX:
            self._last = (last_ms, last_random + 1)
        else:
            self._last = (last_ms + 1, 0)
        return encode_ulid(*self._last)
