"""Scenarios: timed steps, and the text format in which they are printed, replayed and kept as tests.

One step per line, as `SECONDS VERB SUBJECT [JSON]`. Lines that start with `#` are comments.

    6.000 POST /v1/jobs {"name": "a", "schedule": "@every 2s", "target": {"type": "noop"}}
    7.000 POST /v1/jobs/{a}:pause
    8.000 POST /v1/runs/{a.dead}:redrive
    9.000 KILL n1,n2 5

`{a}` is the ID of the last job created with the name `a`, `{a.STATE}` its oldest run in that state, `{a.node_STATE}`
its oldest such node run, and `{a.backfill}` its last backfill. A step that refers to something that does not exist is
ignored, so any step can be removed.
KILL (SIGKILL) and STOP (SIGTERM) take nodes down for some seconds. `LATENCY log SECONDS` sets the log's latency.
"""

from __future__ import annotations

import json
import re
from dataclasses import dataclass
from typing import Any

EPOCH_MS = 1_796_083_170_000
"""Second 0 of a scenario: 2026-11-30T23:59:30Z, so that a minute, a day and a month begin at second 30."""

Json = dict[str, Any]

REFERENCE = re.compile(r"\{(\w+)(?:\.(\w+))?\}")
_REQUEST = re.compile(r"(\d+(?:\.\d+)?) (GET|POST|PUT|PATCH|DELETE) (/\S*)(?: (\{.*))?")
_FAULT = re.compile(r"(\d+(?:\.\d+)?) (KILL|STOP|LATENCY) ((?<=Y )log|n[123](?:,n[123])*) (\d+(?:\.\d+)?)")


@dataclass(frozen=True, slots=True)
class Step:
    """A request or a fault. It starts at `at_s`, or when the previous step has finished if that is later."""

    at_s: float
    verb: str
    subject: str
    body: Any = None

    @property
    def job(self) -> str | None:
        """The name of the job that the step creates or refers to."""
        if found := REFERENCE.search(self.subject):
            return found[1]
        return self.body.get("name") if isinstance(self.body, dict) else None

    def __str__(self) -> str:
        body = "" if self.body is None else f" {json.dumps(self.body)}"
        return f"{self.at_s:.3f} {self.verb} {self.subject}{body}"


def parse_scenario(text: str) -> list[Step]:
    """Parse the text format. Raises ValueError with the number of the first invalid line."""
    steps = []
    for number, line in enumerate(map(str.strip, text.splitlines()), start=1):
        if not line or line.startswith("#"):
            continue
        found = _REQUEST.fullmatch(line) or _FAULT.fullmatch(line)
        if found is None:
            raise ValueError(f"line {number}: expected SECONDS VERB SUBJECT [JSON], such as `7.5 GET /v1/jobs`")
        try:
            steps.append(Step(float(found[1]), found[2], found[3], json.loads(found[4] or "null")))
        except ValueError as error:
            raise ValueError(f"line {number}: invalid JSON: {error}") from None
    return steps


def second(at_ms: float) -> str:
    """Format Unix milliseconds as a second of the scenario."""
    return f"{(at_ms - EPOCH_MS) / 1000:.3f}"
