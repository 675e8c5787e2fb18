"""Refer to jobs in commands that a person is invited to paste into a shell."""

from __future__ import annotations

import re
import shlex

from node.base.ulid import resembles_ulid

_PLAIN_NAME = re.compile(r"\w[\w .:/@+-]*", re.ASCII)


def job_arguments(*, name: str, job_id: str, team: str) -> str:
    """Return the CLI arguments that select a job.

    The job's team chooses its name, so the ID replaces a name that could be read as shell syntax, an option or an ID.
    """
    is_plain = _PLAIN_NAME.fullmatch(name) and not resembles_ulid(name)
    return f"{shlex.quote(name) if is_plain else job_id} --team {team}"
