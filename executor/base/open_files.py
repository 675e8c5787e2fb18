"""The process's limit on open files. A node raises it for its connections, but commands must not inherit that."""

import resource
from functools import cache

LIMIT_MAX = 2**20
"""Linux's default maximum. Some container runtimes allow a billion, and closing all descriptors would take minutes."""


@cache
def original_limit() -> int:
    """Return the soft limit with which this process started."""
    return resource.getrlimit(resource.RLIMIT_NOFILE)[0]


def highest_limit() -> int:
    """Return the soft limit that `raise_limit` sets."""
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    return LIMIT_MAX if hard == resource.RLIM_INFINITY else min(hard, LIMIT_MAX)


def raise_limit() -> None:
    if original_limit() < highest_limit():
        set_limit(highest_limit())


def set_limit(soft: int) -> None:
    """Set the soft limit, but not above the hard limit."""
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft if hard == resource.RLIM_INFINITY else min(soft, hard), hard))
