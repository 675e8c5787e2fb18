"""The job spec: every field that a user can set, with its type, default, limits and description.

A field added to `JobSpec` is validated, stored, returned by the API and documented, and gets a flag in
`horae job create` and an input in the dashboard. Defaults are part of the stored format: never change one
(see "Stored formats" in DESIGN.md).
"""

from typing import Annotated, Any, Literal, get_args

import msgspec

from statemachine.model.cluster_version import OMIT_DEFAULT, VERSION_FIRST, since
from statemachine.model.fields import doc, field_doc
from statemachine.model.limits import (
    ARGS_BYTES_MAX,
    CALENDAR_NAME_LENGTH_MAX,
    CALENDAR_SPANS_MAX,
    DAY_S,
    GROUP_NAME_LENGTH_MAX,
    HASH_SEED_LENGTH_MAX,
    JOB_CALENDARS_MAX,
    JOB_CONCURRENT_MAX,
    KEEP_RUNS_MAX,
    LABEL_LENGTH_MAX,
    LABELS_MAX,
    LEASE_S_DEFAULT,
    LEASE_S_MIN,
    MOVED_TICKS_A_DAY_MAX,
    NAME_LENGTH_MAX,
    OUTAGE_RETRIES_DEFAULT,
    RUN_ON_MAX,
    SCHEDULES_MAX,
    TEAM_LENGTH_MAX,
)
from statemachine.model.targets import SigningSecret, Target

TIMEOUT_S_MAX = 366.0 * DAY_S
SOURCE_LENGTH_MAX = 512
DEFAULT_TEAM = "default"

OverlapPolicy = Literal["allow", "skip", "queue_one", "queue_all", "replace"]
MisfirePolicy = Literal["skip", "run_once", "catch_up"]
IntervalMode = Literal["anchored", "epoch"]
MoveDirection = Literal["next", "previous"]
Weekday = Literal["mon", "tue", "wed", "thu", "fri", "sat", "sun"]
WEEKDAYS: tuple[Weekday, ...] = get_args(Weekday)
WORK_WEEK_DEFAULT = WEEKDAYS[:5]
DeliveryMode = Literal["at_least_once", "at_most_once"]
DEFAULT_RETRIES = {"at_least_once": 3, "at_most_once": 0}
"""Default retries by delivery mode. `at_most_once` gets none, because a failed attempt may still have had an effect."""
NotifyEvent = Literal["dead", "failed", "recovered", "late", "skipped", "output", "unhealthy", "overdue"]
"""dead: a run used all its attempts. failed: an attempt failed. recovered: a run succeeded after a failure
notification. late: a run started late. skipped: a tick was skipped unintentionally. output: a run wrote output.
unhealthy: the job stopped doing its work. overdue: a run is unfinished `overdue_s` after its due time."""
DEFAULT_EVENTS: tuple[NotifyEvent, ...] = ("dead", "recovered")

KeepRuns = Annotated[
    int | None,
    doc(
        "Number of runs to keep per job. Defaults to the team's setting, or no limit.",
        "Runs to keep",
        ge=1,
        le=KEEP_RUNS_MAX,
    ),
]
KeepDays = Annotated[
    float | None,
    doc(
        "Days to keep finished runs. Defaults to the team's or the cluster's setting.",
        "Days to keep runs",
        gt=0,
        le=400,
    ),
]
LATE_DEFAULT_S = 60.0
GRACE_DEFAULT_MIN_S = 60.0
GRACE_DEFAULT_MAX_S = 7200.0


class Notify(msgspec.Struct, frozen=True, kw_only=True):
    """Notification settings."""

    on: Annotated[
        tuple[NotifyEvent, ...],
        doc(
            "Events to send notifications for. The default pair, `dead` and `recovered`, also covers `unhealthy`: it "
            "sends one message when the job stops working for any reason, and one when it recovers.",
            "Events",
            max_items=5,
        ),
        msgspec.Meta(extra_json_schema={"maxItems": 8}),  # The events below do not count towards `max_items`.
        since(VERSION_FIRST, "output", "unhealthy", "overdue"),
    ] = DEFAULT_EVENTS
    to: Annotated[
        tuple[str, ...],
        doc(
            "Destinations: e-mail addresses, Apprise URLs such as `slack://…`, or `${secret:NAME}` references to them.",
            "Destinations",
            max_items=10,
            item_length=2048,
        ),
        OMIT_DEFAULT,
    ] = ()
    url: Annotated[str, doc("Webhook URL that receives notifications by POST.", "Webhook URL", max_length=2048)] = ""
    threshold: Annotated[
        int,
        doc("Consecutive failures before a `dead` or `failed` notification is sent.", "Threshold", ge=1, le=1_000_000),
    ] = 1
    silence_s: Annotated[
        float,
        doc("Minimum seconds between two notifications for the same event.", "Silence period (s)", ge=0, le=30 * DAY_S),
    ] = 0.0
    late_s: Annotated[
        float,
        doc(
            "A run is late if it has not started this many seconds after its due time plus jitter.",
            "Late after (s)",
            ge=0,
            le=DAY_S,
        ),
    ] = LATE_DEFAULT_S
    overdue_s: Annotated[
        float | None,
        doc(
            "Send `overdue` for a run that is unfinished this many seconds after its due time.",
            "Overdue after (s)",
            ge=1,
            le=30 * DAY_S,
        ),
        OMIT_DEFAULT,
    ] = None
    include_output: Annotated[
        bool,
        doc(
            "Quote the end of the log and the target's own error text, which can contain passwords or personal data. "
            "The event `output` implies this.",
            "Include output",
        ),
        OMIT_DEFAULT,
    ] = False
    signing_secret: SigningSecret = None

    @property
    def destinations(self) -> tuple[str, ...]:
        """The webhook, if there is one, and the entries of `to`."""
        return (self.url, *self.to) if self.url else self.to

    def __repr__(self) -> str:
        """Omit the secret, the destinations and the URL's credentials and query."""
        return f"Notify({', '.join(self.on)} to {self.url.partition('?')[0].rpartition('@')[2]})"


class SourceEntry(msgspec.Struct, frozen=True, kw_only=True):
    """An entry of a set of files or of another scheduler."""

    name: Annotated[
        str,
        doc("Collection of entries, such as `crontab:web1:/etc/crontab`.", min_length=1, max_length=SOURCE_LENGTH_MAX),
    ]
    keys: Annotated[
        tuple[str, ...],
        doc("Identifiers of the entry, most specific first.", min_items=1, max_items=8, item_length=SOURCE_LENGTH_MAX),
    ]
    digests: Annotated[
        dict[str, str],
        doc(
            "Digest of each imported value by field path, which lets the next import detect edits.",
            max_entries=512,
            item_length=SOURCE_LENGTH_MAX,
        ),
    ] = {}


class JobSource(SourceEntry, frozen=True, kw_only=True):
    """The file that a job was applied from, or the entry of another scheduler that it was imported from."""

    file: Annotated[SourceEntry | None, doc("For an imported job: the manifest that it was applied from.")] = None

    def filters(self) -> set[str]:
        """Return the values of the `source` filter that select the job: names, and a folder with a final slash."""
        folder = self.name[: self.name.rfind("/") + 1]
        return {self.name, folder, "" if self.file is None else self.file.name} - {""}


class JobSpec(msgspec.Struct, frozen=True, kw_only=True):
    """The fields that the request, the stored job and the response share."""

    name: Annotated[str, doc("Job name, unique within the team.", "Name", min_length=1, max_length=NAME_LENGTH_MAX)]
    team: Annotated[str, doc("Team that owns the job.", "Team", min_length=1, max_length=TEAM_LENGTH_MAX)]
    description: Annotated[
        str | None,
        doc("Purpose of the job, as plain text. Shown on its page and in alerts.", "Description", max_length=1000),
        OMIT_DEFAULT,
    ] = None
    runbook_url: Annotated[
        str | None,
        doc(
            "Link to instructions for when the job fails. Shown on its page and in alerts.",
            "Runbook URL",
            max_length=500,
        ),
        OMIT_DEFAULT,
    ] = None
    tz: Annotated[
        str,
        doc(
            "Time zone of the schedule, as an IANA name such as Europe/Berlin or UTC. Required for a cron expression "
            "or a time without an offset. Otherwise, the default is UTC.",
            "Time zone",
        ),
    ] = "UTC"
    target: Annotated[Target, doc("Action that each run performs.", "Target")]
    args: Annotated[
        bytes, doc(f"JSON value passed to the target, at most {ARGS_BYTES_MAX // 1024} KiB.", "Arguments")
    ] = b"null"
    timeout_s: Annotated[
        float, doc("Timeout for each attempt, in seconds.", "Attempt timeout (s)", ge=0.001, le=TIMEOUT_S_MAX)
    ] = 60.0
    kill_grace_s: Annotated[
        float,
        doc(
            "Seconds between SIGTERM and SIGKILL when a command or container is stopped or times out. A stopped call "
            "that holds a lock gets this long to answer.",
            "Kill grace period (s)",
            ge=0,
            le=1800,
        ),
    ] = 10.0
    lease_s: Annotated[
        float,
        doc(
            "Seconds that a started attempt stays with a node that is restarting or cannot reach the cluster. It is "
            "then killed and counts as lost. Also the least time for which an attempt keeps its lock if its target "
            "may still be working.",
            "Attempt lease (s)",
            ge=LEASE_S_MIN,
            le=DAY_S,
        ),
    ] = LEASE_S_DEFAULT
    delivery: Annotated[
        DeliveryMode,
        doc(
            "Policy for a node failure during an attempt: `at_least_once` runs the attempt again, `at_most_once` "
            "marks the run dead. A run that had not started is always reassigned.",
            "Delivery",
        ),
    ] = "at_least_once"
    max_retries: Annotated[
        int,
        doc(
            "Retries after a failure or timeout. Redeliveries do not count. Defaults to 3, or 0 for `at_most_once`.",
            "Retries",
            ge=0,
            le=100,
        ),
    ] = 3
    outage_retries: Annotated[
        int | None,
        doc(
            "Further retries, once `max_retries` is used up, after HTTP 502, 503 or 504, gRPC UNAVAILABLE or a broken "
            f"connection. Defaults to {OUTAGE_RETRIES_DEFAULT}, or 0 with `max_retries: 0` or `at_most_once`.",
            "Outage retries",
            ge=0,
            le=100,
        ),
        OMIT_DEFAULT,
    ] = None
    backoff_base_s: Annotated[
        float, doc("Delay before the first retry, in seconds.", "Initial backoff (s)", ge=0, le=7 * DAY_S)
    ] = 10.0
    backoff_multiplier: Annotated[
        float, doc("Factor by which the retry delay grows after each retry.", "Backoff multiplier", ge=1, le=100)
    ] = 2.0
    backoff_max_s: Annotated[
        float, doc("Maximum delay before a retry, in seconds.", "Maximum backoff (s)", ge=0, le=7 * DAY_S)
    ] = 3600.0
    backoff_jitter: Annotated[
        float,
        doc(
            "Add a random extra delay of up to this fraction to each retry delay.",
            "Backoff jitter (0 to 1)",
            ge=0,
            le=1,
        ),
    ] = 0.1
    priority: Annotated[
        int,
        doc(
            "Priority within the team, from 0 (lowest) to 9 (highest), or `low` (2), `normal` (5) or `high` (8).",
            "Priority (0 to 9)",
            ge=0,
            le=9,
        ),
    ] = 5
    overlap_policy: Annotated[
        OverlapPolicy,
        doc("Policy for a run that is due while an earlier run of the job is unfinished.", "Overlap policy"),
    ] = "allow"
    max_concurrent: Annotated[
        int | None,
        doc(
            "Maximum concurrent runs of this job. Defaults to 1, or no limit if the overlap policy is `allow`.",
            "Concurrent runs",
            ge=1,
            le=JOB_CONCURRENT_MAX,
        ),
    ] = None
    group: Annotated[
        str | None,
        doc(
            "Concurrency group of the job's team. All jobs in a group share its limits.",
            "Concurrency group",
            min_length=1,
            max_length=GROUP_NAME_LENGTH_MAX,
        ),
        OMIT_DEFAULT,
    ] = None
    start_deadline_s: Annotated[
        float | None,
        doc(
            "Skip a run that has not started this many seconds after its due time plus jitter. A run that is "
            "waiting for an unavailable destination ends `dead` instead.",
            "Start deadline (s)",
            ge=0.001,
            le=30 * DAY_S,
        ),
    ] = None
    run_timeout_s: Annotated[
        float | None,
        doc(
            "Timeout for a run and all its retries, in seconds from when it is assigned to a node. "
            "It restarts if the run is reassigned before it has started. "
            "A run ends at once if its next retry would be too late.",
            "Run timeout (s)",
            ge=0.001,
            le=TIMEOUT_S_MAX,
        ),
    ] = None
    misfire_policy: Annotated[
        MisfirePolicy,
        doc(
            "Policy for missed ticks, such as during an outage. Defaults to `skip`, or `run_once` for one-off jobs.",
            "Misfire policy",
        ),
    ] = "skip"
    misfire_grace_s: Annotated[
        float,
        doc(
            "Seconds a tick may be late before it is missed or overdue. Defaults to half the schedule's shortest gap, "
            "from 60 s to two hours, if the misfire policy is `skip`, and otherwise to 60 s.",
            "Misfire grace (s)",
            ge=0,
            le=366 * DAY_S,
        ),
    ] = GRACE_DEFAULT_MIN_S
    misfire_window_s: Annotated[
        float | None,
        doc(
            "Skip missed ticks older than this many seconds, whatever the misfire policy.",
            "Misfire window (s)",
            ge=0,
            le=366 * DAY_S,
        ),
    ] = None
    max_runs: Annotated[
        int | None,
        doc("Stop after this many ticks have run. Skipped ticks do not count.", "Maximum runs", ge=1, le=1_000_000_000),
    ] = None
    jitter_s: Annotated[
        float,
        doc("Delay every run by a fixed per-job offset of up to this many seconds.", "Jitter (s)", ge=0, le=DAY_S),
    ] = 0.0
    interval_mode: Annotated[
        IntervalMode,
        doc(
            "Timing of `@every`. `anchored` counts from `starts_at`, and days and weeks follow local time. `epoch` "
            "ticks at multiples of the interval since 1970-01-01T00:00Z. Defaults to `anchored`, but an update that "
            "keeps `schedule`, `tz` and `starts_at` keeps the mode. It is null where it makes no difference.",
            "Interval mode",
        ),
        OMIT_DEFAULT,
    ] = "epoch"
    dst_gap: Annotated[
        Literal["after", "skip"],
        doc(
            "If a daylight saving change skips the scheduled time: run `after` the change, or `skip` the tick.",
            "DST gap",
        ),
    ] = "after"
    dst_fold: Annotated[
        Literal["default", "first", "both", "last"],
        doc(
            "Occurrence to run if a daylight saving change repeats the scheduled time. `default` means `first` for a "
            "fixed time and `both` for a wildcard schedule.",
            "DST fold",
        ),
    ] = "default"
    exclude_calendars: Annotated[
        tuple[str, ...],
        doc(
            "Skip ticks on the days in these calendars.",
            "Excluded calendars",
            max_items=JOB_CALENDARS_MAX,
            item_length=CALENDAR_NAME_LENGTH_MAX,
        ),
    ] = ()
    move_ticks: Annotated[
        MoveDirection | None,
        doc(
            "Move a tick from an excluded day to the same local time on the `next` or `previous` working day: one "
            "that is in `work_week` and not in `exclude_calendars`. If a clock change skips that time, the tick runs "
            f"after the change. The schedule may have {MOVED_TICKS_A_DAY_MAX} ticks a day, and the calendars "
            f"{CALENDAR_SPANS_MAX:,} dates or ranges in all. `starts_at` and `ends_at` apply before the move.",
            "Move ticks",
        ),
        OMIT_DEFAULT,
    ] = None
    work_week: Annotated[
        tuple[Weekday, ...],
        doc("Working days of the week, for `move_ticks`. Defaults to Monday to Friday.", "Work week", max_items=7),
        OMIT_DEFAULT,
    ] = ()
    labels: Annotated[
        dict[str, str],
        doc("Labels for filtering jobs.", "Labels", max_entries=LABELS_MAX, item_length=LABEL_LENGTH_MAX),
    ] = {}
    run_on: Annotated[
        dict[str, str],
        doc(
            "Run only on nodes that have these tags (`horae serve --tag`).",
            "Node tags",
            max_entries=RUN_ON_MAX,
            item_length=LABEL_LENGTH_MAX,
        ),
    ] = {}
    all_nodes: Annotated[
        bool,
        doc("Run each tick on every node that matches `run_on`, with a result per node.", "Run on all nodes"),
    ] = False
    notify: Annotated[Notify | None, doc("Notification settings. Defaults to the team's.", "Notifications")] = None
    pause_on_failure: Annotated[
        int | None,
        doc("Pause the job after this many consecutive dead runs.", "Pause after dead runs", ge=1, le=1_000_000),
    ] = None
    after_completion: Annotated[
        Literal["keep", "delete"],
        doc("Keep or delete the job after its last run finishes. A run in the dead list keeps it.", "After completion"),
    ] = "keep"
    keep_runs: KeepRuns = None
    keep_days: KeepDays = None
    source: Annotated[
        JobSource | None,
        doc("Origin of the job, set by `job apply` and the imports. An update without it keeps it.", "Source"),
    ] = None


class JobRequest(JobSpec, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A job definition. Exactly one of `schedule`, `run_at` and `run_in` is required."""

    team: Annotated[
        str,
        doc(
            "Team that owns the job. With a team's token, it defaults to that team.",
            "Team",
            min_length=1,
            max_length=TEAM_LENGTH_MAX,
        ),
    ] = DEFAULT_TEAM

    # These fields differ from their stored form. node/policy/validation.py converts them.
    schedule: Annotated[
        str | list[str] | None,
        doc(
            "Cron expression, macro such as `@daily`, or interval such as `@every 90s`. With several schedules, the "
            "job runs whenever any of them matches.",
            "Schedule",
            max_items=SCHEDULES_MAX,
        ),
    ] = None
    run_at: Annotated[
        str | None,
        doc(
            "Run once at this time, such as 2030-01-01T09:00:00. Without a UTC offset, it is in the job's time zone.",
            "Run at",
        ),
    ] = None
    run_in: Annotated[
        float | None,
        doc(
            "Run once after this delay, such as `3d`. The server converts it to `run_at` when it receives the request.",
            "Run in",
            ge=0,
            le=3660 * DAY_S,
        ),
    ] = None
    starts_at: Annotated[
        str | None, doc("Schedule no ticks before this time. `@every` counts from it.", "Start time")
    ] = None
    ends_at: Annotated[str | None, doc("Schedule no ticks after this time.", "End time")] = None
    tz: Annotated[str | None, field_doc(JobSpec, "tz")] = None  # type: ignore[assignment]
    args: Annotated[Any, field_doc(JobSpec, "args")] = None
    timeout_s: Annotated[
        float | None,
        doc(
            "Timeout for each attempt, in seconds. Defaults to an hour for a command, container or Kubernetes Job, "
            "and otherwise to 60. An update that omits it keeps 60, unless it changes the target type.",
            "Attempt timeout (s)",
            ge=0.001,
            le=TIMEOUT_S_MAX,
        ),
    ] = None  # type: ignore[assignment]
    max_retries: Annotated[int | None, field_doc(JobSpec, "max_retries")] = None  # type: ignore[assignment]
    priority: Annotated[int | Literal["low", "normal", "high"], field_doc(JobSpec, "priority")] = 5  # type: ignore[assignment]
    misfire_policy: Annotated[MisfirePolicy | None, field_doc(JobSpec, "misfire_policy")] = None  # type: ignore[assignment]
    misfire_grace_s: Annotated[float | None, field_doc(JobSpec, "misfire_grace_s")] = None  # type: ignore[assignment]
    interval_mode: Annotated[IntervalMode | None, field_doc(JobSpec, "interval_mode")] = None  # type: ignore[assignment]
    runs_used: Annotated[
        int,
        doc(
            "Ticks that count towards `max_runs`. Set it to continue a job from another cluster. Updates ignore it.",
            ge=0,
            le=1_000_000_000,
        ),
        OMIT_DEFAULT,
    ] = 0
    finished: Annotated[
        bool,
        doc("Create the job although `run_at` or `ends_at` has passed, and run no past tick. Updates ignore it."),
        OMIT_DEFAULT,
    ] = False
    previous_success_due_at: Annotated[
        str | None,
        doc(
            "First value of `${run:previous_success_due_at}`, to continue a job from another cluster. "
            "Updates ignore it."
        ),
        OMIT_DEFAULT,
    ] = None
    first_tick_at: Annotated[
        str | None,
        doc(
            "Give a new job its past ticks from this time on, to continue a job from another cluster. The misfire "
            "policy applies to them. Updates ignore it."
        ),
        OMIT_DEFAULT,
    ] = None
    hash_seed: Annotated[
        str | None,
        doc(
            "Text from which `H` values and the jitter are derived. Defaults to the job's ID. Set it to keep the "
            "times of a job from another team or cluster. Updates ignore it.",
            min_length=1,
            max_length=HASH_SEED_LENGTH_MAX,
        ),
        OMIT_DEFAULT,
    ] = None
    idempotency_key: Annotated[
        str | None,
        doc(
            "Repeating a request with the same key and body within 7 days returns the same job.",
            min_length=1,
            max_length=255,
        ),
    ] = None


_SHOWN_AFTER = {"runbook_url": ("schedule", "run_at"), "dst_fold": ("starts_at", "ends_at")}
DEFINITION_FIELDS = tuple(name for field in JobSpec.__struct_fields__ for name in (field, *_SHOWN_AFTER.get(field, ())))
"""The fields of a job definition in the API, in display order."""
EDITABLE_FIELDS = tuple(
    name for field in DEFINITION_FIELDS for name in ((field, "run_in") if field == "run_at" else (field,))
)
"""The fields that a patch or a flag can set."""


def outage_retries(job: JobSpec) -> int:
    """Return the job's `outage_retries`, whose default follows from its other settings."""
    if job.outage_retries is not None:
        return job.outage_retries
    return OUTAGE_RETRIES_DEFAULT if job.max_retries and job.delivery == "at_least_once" else 0


def concurrency_limit(job: JobSpec, policy: OverlapPolicy) -> int | None:
    """Return the maximum number of active runs under this policy, or None for no limit."""
    if job.max_concurrent is not None:
        return job.max_concurrent
    return None if policy == "allow" else 1
