"""Scenarios: timed steps, and the text format in which they are printed, replayed and kept as tests.

One step per line, as `SECONDS [AS CALLER] VERB SUBJECT [JSON]`. Lines that start with `#` are comments.

    6.000 POST /v1/jobs {"name": "a", "schedule": "@every 2s", "target": {"type": "noop"}}
    7.000 POST /v1/jobs/{a}:pause
    8.000 POST /v1/runs/{a.dead}:redrive
    9.000 KILL n1,n2 5
    9.500 POST /v1/tokens {"name": "ci", "role": "viewer"}
    9.600 AS ci GET /v1/jobs

`{a}` is the ID of the last job created with the name `a`, `{a.STATE}` its oldest run in that state, `{a.node_STATE}`
its oldest such node run, and `{a.backfill}` its last backfill. `{ci.token}` is the ID of the token `ci`. A step that
refers to something that does not exist is ignored, so any step can be removed. A list is sent as one line per item.

KILL (SIGKILL) and STOP (SIGTERM) take nodes down for some seconds. `LATENCY log SECONDS` sets the log's latency.
`WORKER w1` starts a worker with the newest token of that name; start it before the jobs. `IMPOSTOR w1` connects like
that worker, and reports the runs of other teams. `STALL a` reports that the job `a` has stalled a node. `SWEEP api`
sends every read of the API, and every write that the caller must be refused. `DISABLE n3 "command"` keeps a node
from running a target type, for the whole scenario.

The cluster requires tokens if any step has a caller: a token's name, or one of `access.OUTSIDERS` or
`sign_on.CALLERS`. The other steps then use a bootstrap token.
"""

import json
import re
from dataclasses import dataclass
from typing import Any

EPOCH_MS = 1_796_083_170_000
"""Second 0 of a scenario: 2026-11-30T23:59:30Z, so that a minute, a day and a month begin at second 30."""

Json = dict[str, Any]

REFERENCE = re.compile(r"\{(\w+)(?:\.(\w+))?\}")
_START = r"(\d+(?:\.\d+)?) (?:AS (\w+) )?"
_FORMS = (
    re.compile(_START + r"(GET|POST|PUT|PATCH|DELETE) (/\S*)(?: ([{\[].*))?"),
    re.compile(_START + r"(KILL|STOP|LATENCY) ((?<=Y )log|n[123](?:,n[123])*) (\d+(?:\.\d+)?)"),
    re.compile(_START + r"(WORKER|IMPOSTOR|STALL|SWEEP) (\w+)()"),
    re.compile(_START + r'(DISABLE) (\w+) ("\w+")'),
)


@dataclass(frozen=True, slots=True)
class Step:
    """A request or a fault. It starts at `at_s`, or when the previous step has finished if that is later."""

    at_s: float
    verb: str
    subject: str
    body: Any = None
    caller: str | None = None

    @property
    def job(self) -> str | None:
        """The name of the job that the step creates or refers to."""
        if self.verb == "STALL":
            return self.subject
        if (found := REFERENCE.search(self.subject)) and found[2] != "token":
            return found[1]
        return self.body.get("name") if self.subject == "/v1/jobs" and isinstance(self.body, dict) else None

    def __str__(self) -> str:
        body = "" if self.body is None else f" {json.dumps(self.body)}"
        caller = "" if self.caller is None else f" AS {self.caller}"
        return f"{self.at_s:.3f}{caller} {self.verb} {self.subject}{body}"


def parse_scenario(text: str) -> list[Step]:
    """Parse the text format. Raises ValueError with the number of the first invalid line."""
    steps = []
    for number, line in enumerate(map(str.strip, text.splitlines()), start=1):
        if not line or line.startswith("#"):
            continue
        found = next(filter(None, (form.fullmatch(line) for form in _FORMS)), None)
        if found is None:
            raise ValueError(f"line {number}: expected SECONDS VERB SUBJECT [JSON], such as `7.5 GET /v1/jobs`")
        try:
            steps.append(Step(float(found[1]), found[3], found[4], json.loads(found[5] or "null"), found[2]))
        except ValueError as error:
            raise ValueError(f"line {number}: invalid JSON: {error}") from None
    return steps


def second(at_ms: float) -> str:
    """Format Unix milliseconds as a second of the scenario."""
    return f"{(at_ms - EPOCH_MS) / 1000:.3f}"
