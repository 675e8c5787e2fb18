"""Warnings about a job that is valid, but probably not what its author meant. The CLI uses this module too."""

from typing import Any

import msgspec

SECRET_IN_ARGS = (
    "args contains ${secret:...}, which is sent as literal text. "
    "To send a secret, refer to it in the target, such as in a header, the body or a variable."
)


def job_warnings(args: Any) -> list[str]:
    """Return the warnings about a job's `args`, which are given as a JSON value or as its encoded bytes."""
    encoded = args if isinstance(args, bytes) else msgspec.json.encode(args)
    return [SECRET_IN_ARGS] if b"${secret:" in encoded else []
