"""`H` values and jitter, derived from a job's seed. They must be identical on every node and in every release."""

import math
from hashlib import blake2b

from node.cron.pattern import HashResolver
from node.cron.syntax.errors import InvalidSchedule
from node.cron.syntax.fields import FieldKind, Hashed

JITTER_S_MAX = 86_400.0


def hash_resolver(seed: str) -> HashResolver:
    """Return a function that picks the job's `H` values. Fields are hashed separately, so they are uncorrelated."""

    def resolve(kind: FieldKind, item: Hashed) -> int:
        return item.first + _hash(seed, kind.name) % (item.start_last - item.first + 1)

    return resolve


def stable_jitter_ms(seed: str, jitter_s: float) -> int:
    """Return the job's fixed start delay in milliseconds, between 0 and `jitter_s` seconds inclusive.

    Raises InvalidSchedule if `jitter_s` is not between 0 and JITTER_S_MAX.
    """
    if not 0 <= jitter_s <= JITTER_S_MAX:
        reason = f"must be between 0 and {JITTER_S_MAX:.0f} seconds, got {jitter_s}"
        raise InvalidSchedule(field="jitter_s", reason=reason, suggestion="60")
    return _hash(seed, "jitter") % (math.floor(jitter_s * 1000) + 1) if jitter_s else 0


def _hash(seed: str, purpose: str) -> int:
    digest = blake2b(seed.encode("utf-8", "surrogatepass"), digest_size=8, person=purpose.encode("ascii"))
    return int.from_bytes(digest.digest(), "big")
