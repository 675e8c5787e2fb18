"""Warnings about a job that is valid, but probably not what its author meant. The CLI uses this module too."""

from collections.abc import Sequence
from typing import Any

import msgspec

from node.base.day_fields import day_field_warnings

SECRET_IN_ARGS = (
    "args contains ${secret:...}, which is sent as literal text. "
    "To send a secret, refer to it in the target, such as in a header, the body or a variable."
)


def job_warnings(args: Any, schedule: str | Sequence[str] | None) -> list[str]:
    """Return the warnings about a job. `args` is a JSON value or its encoding."""
    encoded = args if isinstance(args, bytes) else msgspec.json.encode(args)
    warnings = [SECRET_IN_ARGS] if b"${secret:" in encoded else []
    return [*warnings, *day_field_warnings(schedule)] if schedule else warnings
