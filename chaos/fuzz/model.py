"""The client's record of a scenario. Times are Unix milliseconds."""

import json
import re
from collections import defaultdict
from dataclasses import dataclass, field, replace
from datetime import datetime
from math import ceil, inf
from typing import Any, NamedTuple
from zoneinfo import ZoneInfo

from chaos.checkers.obstacles import CALLS_INITIAL, RETURNS_PER_S, THROTTLED_S
from chaos.fuzz.cluster import NAMES
from chaos.fuzz.scenario import Json
from chaos.fuzz.target import Call, Notification
from chaos.history.allowances import PROMPT_S, Allowance
from chaos.history.conditions import RECOVERED_S
from chaos.history.events import History, Operation
from chaos.history.tick_oracle import ticks_of, with_moves
from chaos.model.backoff import Backoff
from node.base.clock import unix_ms

FINAL = ("succeeded", "dead", "cancelled", "skipped")
PROMPT_MS = round(1000 * PROMPT_S)
"""A healthy cluster starts a run, or records a result, within this time."""
AHEAD_MS = Allowance(10_000)
"""Runs are claimed at most this long before they are due."""
RECOVERY_MS = round(1000 * RECOVERED_S)
"""Time after a restart for the node's old session to expire and its buckets to move."""
_GROUP_PATH = re.compile(r"/v1/groups/(\w+)(?::(\w+))?(?:\?team=(\w+))?")
SECRET_REFERENCE = re.compile(r"\$\{secret:(\w+)\}")


class Finding(NamedTuple):
    """A violated expectation. A shrunk scenario must still fail with the same `check`."""

    check: str
    detail: str


class Span(NamedTuple):
    first_ms: float
    last_ms: float

    def meets(self, first_ms: float, last_ms: float) -> bool:
        return self.first_ms <= last_ms and first_ms <= self.last_ms


@dataclass(kw_only=True)
class Token:
    """A credential, as its creator requested it."""

    name: str
    role: str | None
    """A token's role, `completion` for the token of an attempt, or None if the credential is invalid."""
    text: str = ""
    token_id: str = ""
    """For a completion token, the ID of its run."""
    team: str | None = None
    tags: Json = field(default_factory=dict)
    expires_ms: float = inf
    roles: Json = field(default_factory=dict)
    """From single sign-on, the role in each team or in `*`. It replaces `role` and `team`."""

    @property
    def actor(self) -> str:
        """The name in the audit log and in a job's history."""
        return f"token:{self.team or '*'}/{self.name}" if self.token_id else self.name


class Exchange(NamedTuple):
    """A request and its response."""

    token: Token
    verb: str
    path: str
    body: Any
    when: Span
    status: int
    response: Any


@dataclass(kw_only=True)
class Revision:
    """One version of a job. Each update, pause or resume starts a new revision."""

    version: int
    definition: Json
    """The job's fields, after the client has verified them against its request."""
    workers: dict[str, Token]
    disabled_types: dict[str, list[str]]
    started: Span
    """The time span within which this revision was committed."""
    paused: Span | None = None
    """The time span within which the job was paused, or None if it is active."""
    ended: Span = Span(inf, inf)  # noqa: RUF009 (immutable)
    fenced_ms: float = inf
    """The time at which a later change was acknowledged as effective."""
    is_automatic: bool = False
    """True if the job paused or resumed itself, or a calendar rescheduled it."""

    def __getitem__(self, name: str) -> Any:
        return self.definition[name]

    @property
    def outage_retries(self) -> int:
        """The job's `outage_retries`, or its documented default."""
        if (retries := self.definition.get("outage_retries")) is not None:
            return int(retries)
        return 0 if self["max_retries"] == 0 or self["delivery"] == "at_most_once" else 7

    @property
    def backoff(self) -> Backoff:
        return Backoff(*(self[name] for name in Backoff._fields))

    @property
    def nodes(self) -> list[str]:
        """The nodes that may get the job's runs."""
        return [node for node in self._matching if self["target"]["type"] not in self.disabled_types.get(node, ())]

    @property
    def _matching(self) -> list[str]:
        """The members that match `run_on`, and the workers that do and whose token allows the job."""
        wanted = (self["run_on"] or {}).items()
        return [name for name in NAMES if wanted <= {"host": name}.items()] + [
            node
            for node, token in sorted(self.workers.items())
            if token.team in (None, self["team"])
            and token.tags.items() <= wanted <= {"host": node.rpartition("/")[2], **token.tags}.items()
        ]

    def ticks(self, first_ms: float, last_ms: float) -> set[int]:
        """Return the definition's ticks in a closed interval, computed without the product's schedule code."""
        if self["run_at"] is not None:
            return {at_ms for at_ms in [unix_ms(self["run_at"])] if first_ms <= at_ms <= last_ms}
        direction, work_week = self.definition.get("move_ticks"), self.definition.get("work_week", ())
        return with_moves(self._plain_ticks, self["tz"], direction, work_week, int(first_ms), int(last_ms))

    def _plain_ticks(self, first_ms: int, last_ms: int) -> set[int]:
        if self["ends_at"] is not None:
            last_ms = min(last_ms, unix_ms(self["ends_at"]))
        expressions = [self["schedule"]] if isinstance(self["schedule"], str) else self["schedule"]
        return ticks_of(
            expressions,
            self["tz"],
            first_ms,
            last_ms,
            gap=self["dst_gap"],
            fold=self["dst_fold"],
            mode=self["interval_mode"],
            starts_at_ms=None if self["starts_at"] is None else unix_ms(self["starts_at"]),
        )


@dataclass(kw_only=True)
class JobModel:
    job_id: str
    name: str
    workers: dict[str, Token]
    disabled_types: dict[str, list[str]]
    revisions: list[Revision] = field(default_factory=list)
    deleted: bool = False
    reschedules: int = 0
    paused_until_ms: int | None = None
    runs: dict[str, Json] = field(default_factory=dict)
    """The last seen state of every run that the job's history ever listed, by run ID."""
    unlisted_ms: dict[str, int] = field(default_factory=dict)
    """When the history first lacked one of `runs`, by run ID."""
    manual_runs: list[str] = field(default_factory=list)
    backfills: list[Json] = field(default_factory=list)
    overrides: list[Json] = field(default_factory=list)
    """Request bodies of manual runs and backfills."""
    quarantines: list[Span] = field(default_factory=list)
    """Spans from the report of a stall until the job's release."""

    @property
    def is_quarantined(self) -> bool:
        return bool(self.quarantines) and self.quarantines[-1].last_ms == inf

    @property
    def current(self) -> Revision:
        return self.revisions[-1]

    @property
    def current_name(self) -> str:
        """The name in the API. Scenarios and findings keep using `name` after an update has changed it."""
        return str(self.current["name"])

    @property
    def team(self) -> str:
        return str(self.current["team"])

    @property
    def has_overlap_limit(self) -> bool:
        has_policy = set(self.ever("overlap_policy")) != {"allow"}
        return has_policy or bool(self.ever("max_concurrent")) or "catch_up" in self.ever("misfire_policy")

    def revision_of(self, run: Json) -> Revision:
        return self.revisions[int(run["job_version"]) - 1]

    def revisions_during(self, first_ms: float, last_ms: float) -> list[Revision]:
        """Return the revisions that may have been in force during an interval."""
        return [one for one in self.revisions if one.started.first_ms <= last_ms and first_ms <= one.ended.last_ms]

    def parent_of(self, run: Json) -> Json:
        """Return the parent of a node run. Any other run is returned itself."""
        return self.runs.get(run.get("parent_run_id", ""), run)

    def ever(self, name: str) -> list[Any]:
        """Return every non-null value that the client has given to a field."""
        bodies = [*(revision.definition for revision in self.revisions), *self.overrides]
        return [body[name] for body in bodies if body.get(name) is not None]

    def define(self, definition: Json, when: Span) -> None:
        """Record a create or an update."""
        before = self.current if self.revisions else None
        if before is not None:
            before.ended = when
        self.revisions.append(
            Revision(
                version=len(self.revisions) + 1,
                definition=definition,
                workers=self.workers,
                disabled_types=self.disabled_types,
                started=when,
                paused=None if before is None else before.paused,
            )
        )

    def pause(self, when: Span, *, is_automatic: bool = False) -> None:
        self._continue(when, paused=when, is_automatic=is_automatic)

    def resume(self, when: Span, *, is_automatic: bool = False) -> None:
        self.paused_until_ms = None
        self._continue(when, paused=None, is_automatic=is_automatic)

    def reschedule(self, when: Span) -> None:
        self.reschedules += 1
        self._continue(when, is_automatic=True)

    def delete(self, when: Span) -> None:
        self.current.ended, self.deleted = when, True

    def fence(self, at_ms: int) -> None:
        """Record that the last change was acknowledged as effective: earlier revisions may start no more runs."""
        for revision in self.revisions if self.deleted else self.revisions[:-1]:
            revision.fenced_ms = min(revision.fenced_ms, at_ms)

    def _continue(self, when: Span, **fields: Any) -> None:
        before = self.current
        self.revisions.append(replace(before, version=before.version + 1, started=when, **fields))
        before.ended = when


@dataclass(kw_only=True)
class Model:
    requires_tokens: bool = False
    jobs: dict[str, JobModel] = field(default_factory=dict)
    tokens: list[Token] = field(default_factory=list)
    workers: dict[str, Token] = field(default_factory=dict)
    """The token of each worker, by node ID."""
    disabled_types: dict[str, list[str]] = field(default_factory=dict)
    """The target types that a node cannot run, by node ID."""
    joined_ms: dict[str, int] = field(default_factory=dict)
    """The time by which each worker had started, by node ID."""
    exchanges: list[Exchange] = field(default_factory=list)
    operations: list[Operation] = field(default_factory=list)
    """The writes to jobs, for the History."""
    notifications: list[Notification] = field(default_factory=list)
    halts: list[tuple[str | None, Span]] = field(default_factory=list)
    """Spans in which a drained node, or with None the paused cluster, must start nothing."""
    calls: list[Call] = field(default_factory=list)
    faults: list[Span] = field(default_factory=list)
    """Spans from the loss of a node until the cluster must have recovered."""
    writes: list[tuple[int, str, Json]] = field(default_factory=list)
    """Time, path and body of each successful write. The path of a secret is `/v1/secrets/TEAM/NAME`."""
    cancelled_ms: dict[str, int] = field(default_factory=dict)
    """The time at which each run's cancellation was acknowledged as effective, by run ID."""
    end_ms: int = 0
    history: History | None = None
    """Set when the scenario has finished."""

    def has_fault(self, first_ms: float, last_ms: float) -> bool:
        return any(fault.meets(first_ms, last_ms) for fault in self.faults)

    def calls_by_run(self, job: JobModel) -> defaultdict[str, list[Call]]:
        calls = defaultdict(list)
        for call in self.calls:
            if call.assignment.job_id == job.job_id:
                calls[call.assignment.run_id].append(call)
        return calls

    def end_of(self, run: Json) -> int:
        """Return when the run ended, or when the scenario did."""
        return unix_ms(run["finished_at"]) if run["state"] in FINAL else self.end_ms

    def is_disturbed(self, job: JobModel, run: Json) -> bool:
        """Return True if a fault or a quarantine fell into the life of the run."""
        span = unix_ms(run["due_at"]) - AHEAD_MS, self.end_of(run)
        return self.has_fault(*span) or any(one.meets(*span) for one in job.quarantines)

    def may_be_redriven(self, job: JobModel, run: Json) -> bool:
        """Return True if the client may have redriven the run."""
        paths = {"/v1/runs:redrive", *(f"/v1/runs/{one['run_id']}:redrive" for one in (run, job.parent_of(run)))}
        times_ms = [at_ms for at_ms, path, _ in self.writes if path in paths]
        if run["attempt"] > 1 or not times_ms:
            return bool(times_ms)
        # A run that died before it started keeps its attempt number, but gets a new release time.
        released_ms = unix_ms(run["due_at"])
        return any(released_ms < at_ms <= unix_ms(run["release_at"]) for at_ms in times_ms)

    def groups(self) -> dict[tuple[str, str], list[tuple[Span, Json]]]:
        """Return the successive settings of each group, by team and name; `{}` stands for not existing."""
        groups: dict[tuple[str, str], list[tuple[Span, Json]]] = {}
        for token, verb, path, body, when, status, _ in self.exchanges:
            if verb != "GET" and status < 300 and (found := _GROUP_PATH.fullmatch(path)):
                team = found[3] or (body or {}).get("team") or token.team or "default"
                changes = groups.setdefault((team, found[1]), [])
                before = changes[-1][1] if changes else {}
                if verb == "PUT":
                    after = {"max_concurrent": None, "max_per_s": None, "paused": before.get("paused", False)} | body
                else:
                    after = {} if verb == "DELETE" else before | {"paused": found[2] == "pause"}
                changes.append((when, after))
        return groups

    def requested(self, path: str) -> list[Json]:
        """Return the bodies of the successful writes to a path."""
        return [body for _, written, body in self.writes if written == path]

    def values(self, path: str, first_ms: float, last_ms: float) -> list[Json]:
        """Return every value that a resource had during an interval; `{}` stands for not existing."""
        writes = [(at_ms, body) for at_ms, written, body in self.writes if written == path and at_ms <= last_ms]
        earlier = [body for at_ms, body in writes if at_ms < first_ms]
        return (earlier[-1:] or [{}]) + [body for at_ms, body in writes if at_ms >= first_ms]

    def secrets(self, team: str, name: str, first_ms: float, last_ms: float) -> list[str | None]:
        """Return every value that a secret had during an interval; None stands for not existing."""
        return [body.get("value") for body in self.values(f"/v1/secrets/{team}/{name}", first_ms, last_ms)]

    def grants(self, team: str, target: Json, first_ms: float, last_ms: float) -> set[bool]:
        """Return whether the team may use the target, for each version of its settings during an interval."""

        def is_granted(settings: Json) -> bool:
            types, namespaces = settings.get("target_types"), settings.get("namespaces")
            if types is None:
                types = ["http"] if self.requires_tokens else [target["type"]]
            if namespaces is None and not self.requires_tokens:
                namespaces = [target.get("namespace")]
            return target["type"] in (*types, "noop", "task") and target.get("namespace") in (*(namespaces or ()), None)

        return set(map(is_granted, self.values(f"/v1/teams/{team}", first_ms, last_ms)))

    def may_fail_unsent(self, job: JobModel, run: Json | None = None) -> bool:
        """Return True if an attempt may have failed without reaching the target, for lack of a secret or a grant.

        With `run`, only the time from its claim to its end counts.
        """
        span = job.revisions[0].started.first_ms, inf
        if run is not None:
            end_ms = unix_ms(run["finished_at"]) + PROMPT_MS if run["state"] in FINAL else inf
            span = max(span[0], unix_ms(run["due_at"]) - AHEAD_MS), end_ms
        names = SECRET_REFERENCE.findall(json.dumps(job.ever("target")))
        return any(None in self.secrets(job.team, name, *span) for name in names) or any(
            False in self.grants(job.team, target, *span) for target in job.ever("target")
        )

    def refusals(self, job: JobModel) -> list[Call]:
        """Return the job's calls after which a run may wait for its destination."""
        may_repeat = "at_least_once" in job.ever("delivery")
        has_outage_retries = any(one.outage_retries for one in job.revisions)
        calls = (call for call in self.calls if call.assignment.job_id == job.job_id)
        return [
            call for call in calls if (call.is_rate_limited and may_repeat) or (call.is_outage and has_outage_retries)
        ]

    def return_ms(self, first_ms: float, last_ms: float) -> float:
        """Return how long a refused run may wait for its turn in an interval: a round for every ten that return."""
        returned = sum(first_ms <= call.at_ms <= last_ms and call.assignment.attempt > 1 for call in self.calls)
        return 1000 * max(ceil(returned / RETURNS_PER_S), 1)

    def may_wait(self, job: JobModel, revision: Revision, first_ms: float, last_ms: float) -> bool:
        """Return True if another run of the job, or anything that jobs share, may have held a run back."""
        return job.has_overlap_limit or self.may_lack(job, revision, first_ms, last_ms)

    def may_lack(self, job: JobModel, revision: Revision, first_ms: float, last_ms: float) -> bool:
        """Return True if a run may have waited for a quota, a group, its destination or a node."""
        if job.ever("group") or self.is_throttled(job, revision, last_ms):
            return True
        teams = self.values(f"/v1/teams/{job.team}", first_ms - PROMPT_MS, last_ms)
        return any(team.get("max_concurrent") for team in teams) or first_ms < self.first_node_ms(revision)

    def first_node_ms(self, revision: Revision) -> float:
        """Return the time from which the revision has a matching node, which is infinite if it never has."""
        return min((self.joined_ms.get(node, 0) for node in revision.nodes), default=inf)

    def is_throttled(self, job: JobModel, revision: Revision, until_ms: float) -> bool:
        """Return True if a node may have limited the team's HTTP calls, and one was still in progress.

        It does so after a refusal, and after so many calls at once that it may try whether fewer are faster.
        """
        if revision["target"]["type"] != "http":
            return False
        team = {other.job_id for other in self.jobs.values() if other.team == job.team}
        calls = [call for call in self.calls if call.requests and call.assignment.job_id in team]
        ends = [(call, call.at_ms + call.duration_ms) for call in calls if call.at_ms < until_ms]
        if not any(end_ms > until_ms - PROMPT_MS for _, end_ms in ends):
            return False
        recent = [(call, end_ms) for call, end_ms in ends if until_ms - end_ms <= 1000 * THROTTLED_S]
        was_refused = any(call.retry_after_s and end_ms <= until_ms for call, end_ms in recent)
        return was_refused or _was_window_full(recent)

    def exclusions(self, revision: Revision, tick_ms: int, first_ms: float, last_ms: float) -> set[bool]:
        """Return whether the tick was excluded, for each version of the job's calendars during an interval."""
        return {
            datetime.fromtimestamp(tick_ms / 1000, ZoneInfo(calendar.get("tz") or revision["tz"])).date().isoformat()
            in calendar.get("days", ())
            for name in revision["exclude_calendars"]
            for calendar in self.values(f"/v1/calendars/{name}", first_ms, last_ms)
        } or {False}


def _was_window_full(ends: list[tuple[Call, float]]) -> bool:
    """Return True if one node had its initial limit of these calls in progress at once."""
    return any(
        sum(other.node == call.node and other.at_ms <= call.at_ms < end_ms for other, end_ms in ends) >= CALLS_INITIAL
        for call, _ in ends
    )
