"""Limits and thresholds of the state machine.

They are part of the replicated behaviour: changing one changes the result of a command and needs a new cluster version.
"""

TIME_MS_MAX = 2**47 - 1
"""The year 6429. A time in milliseconds must fit the 12 hex digits of a run id."""
INT_MAX = 2**53
"""The largest count or sequence number: every JSON parser represents it exactly."""

HOLDER_LENGTH_MAX = 64
JOB_ID_LENGTH_MAX = 40
"""A ULID has 26 characters."""
JOB_ID_PATTERN = rf"[0-9A-Za-z_]{{1,{JOB_ID_LENGTH_MAX}}}"
NONCE_LENGTH_MAX = 64
RUN_ID_LENGTH_MAX = 12 + 1 + JOB_ID_LENGTH_MAX + 2 + NONCE_LENGTH_MAX
NAME_LENGTH_MAX = 200
HASH_SEED_LENGTH_MAX = 64
TEAM_LENGTH_MAX = 64
"""In characters; even at four bytes each, the name fits an LMDB key (511 bytes)."""
TEAMS_MAX = 10_000
"""Teams with their own settings. Teams with default settings are not limited."""
WEIGHT_MAX = 1000
TOKENS_MAX = 10_000
"""API tokens in the cluster."""
PERSON_LOGINS_MAX = 10
"""Login tokens of one person. Another sign-in revokes the oldest."""
LOGINS_PRUNE_MAX = 16
"""Expired login tokens removed per sign-in."""
AUDIT_DAILY_MAX = 2_000
"""Entries that a series of the audit log may add per day and that only age removes. One caller gets half."""
AUDIT_CALLER_DAILY_MIN, AUDIT_CALLERS_MAX = 10, 256
"""The part of a series' allowance that a caller gets whatever the others have used, and the callers that get any."""
AUDIT_OVERFLOW_MAX = 50_000
"""The newest entries beyond its allowance that a series keeps: about 10 MB."""
AUDIT_KEPT_MS = 400 * 24 * 3600 * 1000
"""A year, plus time to review it."""
AUDIT_PRUNE_MAX = 2
"""Old entries removed per new entry: more than one, so the table can shrink."""
TOKEN_ID_LENGTH_MAX = 40
"""A ULID has 26 characters."""
TOKEN_DIGEST_BYTES = 32
"""The size of a SHA-256 digest."""
SECRET_NAME_LENGTH_MAX = 63
SECRETS_TEAM_MAX = 256
SECRETS_MAX = 10_000
"""Secrets of all teams: about 160 MB at most."""
DATA_KEY_TEAM = "!"
"""The owner of the secrets that are data keys. No team can have this name, so no job can refer to one."""
SEALED_ROWS_MAX = 200
"""Rows that one step of the scan for plain credentials reads: about 10 ms of work."""
SEALED_KEY_BYTES_MAX = 400
"""LMDB allows 511 bytes, including a job's shelf."""
REENCRYPTED_SECRETS_MAX = 16
"""Secrets in one ReencryptSecrets command: 272 KiB at most."""
SECRET_SEALED_BYTES_MAX = 17 * 1024
"""An encrypted secret: the value plus encryption overhead."""
NODE_LENGTH_MAX = 64
WORKER_ID_LENGTH_MAX = TEAM_LENGTH_MAX + 1 + NODE_LENGTH_MAX
"""The id of a team's worker is TEAM/NAME."""
ADDRESS_LENGTH_MAX = 300
LABEL_LENGTH_MAX = 256
LABELS_MAX = 32
TAGS_MAX = 32
"""Tags of a session. Names and values are limited like labels."""
RUN_ON_MAX = 8
"""Tags in a job's `run_on` selector."""
KIND_SLOTS_MAX = 16
WORKERS_MAX = 20_000
"""Stateless workers, including those that have stopped and are not yet forgotten. One token can use half."""
WORKER_POOLS_MAX = 256
"""Combinations of token, tags and limits per target type. An apply that dispatches reads all of them."""
TEAM_WORKER_POOLS_MAX = 6
"""Pools of one team's tokens. The team's selectors can make a queue of every subset, which the dispatcher must read."""
WORKER_INCARNATION_MAX = 2**32
"""Far below INT_MAX, so that a member can always open a later session under the same id."""
WORKER_RENEWALS_MAX = 512
"""Renewals per RenewWorkers, and workers per ForgetWorkers: about 10 ms."""
WORKER_PROBES_MAX = 8
"""Workers with only reserved slots left that are asked to admit a run."""
SCHEDULES_MAX = 16
EXPRESSION_LENGTH_MAX = 512
WORD_LENGTH_MAX = 64
"""Time zone names, versions and other short strings."""
URL_LENGTH_MAX = 4096
ARGS_BYTES_MAX = 64 * 1024
IDEMPOTENCY_KEY_LENGTH_MAX = 256
DIGEST_BYTES_MAX = 64
DETAIL_LENGTH_MAX = 1000
"""Longer attempt details are truncated, because rejecting a Finish would leave the run unfinished."""
ERROR_LENGTH_MAX = 500
"""The detail of a job's last error, which every list of jobs carries."""

LOSSES_MAX = 10
"""Lost attempts after which a run is dead, because it is probably crashing its nodes."""
ATTEMPTS_KEPT_MAX = 50
"""The most recent attempts stored in a run."""
DAY_S = 24 * 3600
SLOTS_MAX = 1_000_000
OUTAGE_GRACE_MS = 30_000
"""The least time that a target has to report after an outage of the cluster, even beyond its attempt's timeout."""
LEASE_S_DEFAULT = 60.0
LEASE_S_MIN = 10
"""The shortest `lease_s`. It exceeds the session TTL, so a lease never ends an attempt that its session would keep."""

CLOCK_SKEW_MAX_MS = 15_000
"""Tolerated distance between a node's clock and the cluster clock. It exceeds both the error of a synchronized clock
and the lag of the cluster clock (a session TTL plus an election).
"""
CLOCK_GAPS_MAX = 16
"""Periods that the cluster clock skipped and that are stored separately."""
READING_FRESH_MS = 2_000
"""Age up to which a skewed clock reading can support a jump of the cluster clock: over one renewal interval."""
ALONE_SKEW_MAX_MS = 4_000
"""The largest immediate jump of the cluster clock when only one session is live. It exceeds replication delays."""
EARLY_START_MAX_MS = 4_000
"""How early a start can seem to another node. Each uses its own clock while that is within 2 s of the cluster time."""
FIRE_AHEAD_MAX_MS = 90_000
"""Maximum lead of an ordinary tick over the cluster clock when it is fired, including clock skew."""
JITTER_AHEAD_MAX_MS = 90_000
"""The longest jitter that a run may spend in the ready queue or claimed, where it counts against quotas.

A longer one is spent on a timer, whose Release more than doubles the cost of the run.
"""
BURST_AHEAD_MAX_MS = 630_000
"""Maximum lead of any fired tick: ten minutes for a burst, plus a margin and clock skew."""
ALONE_RENEWALS = 2
"""Renewals after which the only live session may make the cluster clock jump."""
LEFT_ALONE_RENEWALS = 20
"""Replaces ALONE_RENEWALS if the session had peers: about 30 s, so that they can restart and outvote a wrong clock."""
MEMBER_RENEWALS_FACTOR = 3
"""Members renew this many times as often as workers, so the two counts above are multiplied by it."""
FIRE_SKIPS_MAX = 64
"""Skipped ranges per Fire item."""
MOVES_MAX = 1024
"""Moves per AssignBuckets: one per bucket."""
BACKFILLS_ACTIVE_MAX = 256
BACKFILL_SLICE_MAX = 64
"""Runs created per backfill step."""
BACKFILL_OUTSTANDING_MAX = 64
"""Unfinished runs per backfill."""
CATCH_UP_PARKED_MAX = 64
"""Catch-up pauses while a job has more parked runs than this, on all nodes together."""
NEARBY_TICKS_MAX = 16
"""A job's other runs that are read to decide what becomes of a missed or overdue one."""
OVERDUE_TICKS_MAX = 64
"""Overdue ticks that give way when their job is fired. A Fire item rarely creates more runs than this."""
CALENDARS_MAX = 1000
CALENDAR_NAME_LENGTH_MAX = 64
CALENDAR_SPANS_MAX = 2000
JOB_CALENDARS_MAX = 8
MOVE_DAYS_MAX = 31
"""Days by which `move_ticks` moves a tick at most."""
MOVED_TICKS_A_DAY_MAX = 24

GROUP_NAME_LENGTH_MAX = 64
GROUPS_MAX = 20_000
TEAM_GROUPS_MAX = 500
GROUP_COUNTED_MAX = 2_000
"""Due runs, and as many future ones, that a read of a group's queue length may count."""
GROUP_AHEAD_MS = 1_000
"""A group with `max_per_s` gives out start times this far ahead, so that the latency of the log does not slow it."""
GROUP_WINDOW_MS = 500
"""A claim under `max_per_s` starts within this time of its start time, or is withdrawn."""
GROUP_BACKOFF_MAX = 5
GROUP_BACKOFF_STEP_MS = 10_000
"""A group's backoff level falls by one in this time."""
GROUP_MISSES_MAX = 2
"""Windows that a run may miss before it gets longer ones, and loses its place in the queue."""
GROUP_WINDOW_DOUBLINGS_MAX = 6
GROUP_TOKENS_SKIPPED = 1_000_000_000
"""Like FENCING_TOKENS_SKIPPED, for the sequence that all groups share: eleven days at 1,000 claims a second."""
GROUP_VISITS_MAX = 64
"""Groups with a due timer, and changed jobs with runs in a group's queue, that one apply visits."""
GROUP_RUNS_MAX = 256
"""Runs that one apply moves from groups to the ready queue. One group gets at most half."""
DAY_MAX = 3_652_059
"""31 December 9999 as a proleptic Gregorian ordinal."""
PROPOSAL_COMMANDS_MAX = 65_536
RESULTS_KEPT_MAX = 4096
"""Unacknowledged results kept per proposer. A repeat of an older proposal gets `stale_proposal`."""
JOB_VERSIONS_KEPT_MAX = 16
"""A job's newest archived versions, which are kept whatever their size, for runs that are still being retried."""
OLDER_EDITS_KEPT_MIN = 2
OLDER_EDITS_KEPT_MAX = 50
OLDER_PAUSES_KEPT_MAX = 100
OLDER_VERSIONS_BYTES_MAX = 256 * 1024
"""Limits of the versions before those, which make up the job's history. A resume counts as a pause."""
EARLIER_SCHEDULES_MAX = 100
"""Replaced schedules in a job's timeline."""
TICKS_AHEAD_MAX = 1_000
"""Records that a job change visits. A job that ticks every second has fewer within BURST_AHEAD_MAX_MS."""
JOB_VERSIONS_KEPT_MS = 400 * 86_400_000
"""Time for which a replaced version is kept: as long as `keep_days` can keep its runs."""
HISTORY_READS_MAX = 8192
"""Runs that one apply may load per team to find or walk the unfinished runs of jobs (store/unfinished.py)."""
READS_PER_CHANGED_RUN = 8
"""A run that a walk changes counts as this many further ones in HISTORY_READS_MAX."""
RECENT_RUNS_MAX = 64
"""Runs after a job's mark at which the mark moves on. The rollup checks it each time that as many have finished."""
WALKED_JOBS_MAX = 64
"""Jobs in one WalkRuns."""
EARLY_RELEASE_SCAN_MAX = 16
"""Newest ticks of a job checked for one that is still scheduled, before a tick is released ahead of time."""
JOB_CONCURRENT_MAX = 1000
"""The highest `max_concurrent` of a job. All its active runs are read at each release."""
PARKED_MAX = 1000
"""Parked runs per job. Further runs are skipped with reason `overlap`."""
TIMED_OUT_POINTS, NEARLY_POINTS, IN_TIME_POINTS = 10, 5, -5
"""Change of a target's score when an attempt times out, nearly times out or succeeds in time."""
NEARLY_TIMED_OUT = 0.9
"""An attempt nearly timed out if it used this fraction of its `timeout_s`."""
LONG_ATTEMPT_MS = 1000
"""Shorter attempts never count as nearly timed out."""
RETRY_AFTER_MAX_S = 3600.0
"""Upper limit for a target's Retry-After."""
TARGET_POINTS_MAX = 60
SLOW_FROM, SLOW_UNTIL = 30, 10
"""A target is marked slow when its score reaches SLOW_FROM, and recovers when it falls to SLOW_UNTIL. Reaching
SLOW_FROM takes three consecutive timeouts, or timeouts in more than a third of attempts.
"""
REROUTES_MAX = 4
"""Further nodes that are tried for each attempt that `max_retries` allows: enough for every member of five."""
REROUTE_WAIT_MS = 30_000
"""Time for which a run waits for a busy node, rather than go to a free one that may not reach its target."""
PROBE_AFTER_MS_MIN, PROBE_AFTER_MS_MAX = 10_000, 300_000
"""Bounds on the interval at which a node gets one run for a target that it could not reach."""
UNREACHABLE_KEPT_MS = 900_000
UNREACHABLE_MAX = 256
"""Pairs of a node and a target that it cannot reach, per team. The oldest are forgotten."""
UNREACHABLE_TEXT_MAX = 160
REFUSED_MS_MAX = 86_400_000
"""A run that is still refused this long after the first time is dead (runs/attempts/refusals.py)."""
OUTAGE_RETRIES_DEFAULT = 7
"""With the default retries and backoff, a run outlasts 2.4 hours of outage answers."""
DESTINATION_ROUND_RUNS = 10
DESTINATION_RUNS_PER_SUCCESS = 2
"""Waiting runs that return to a destination in each round, and for each of them that succeeds."""
DESTINATION_PROBES = 2
"""Runs in a round while the destination is down."""
DESTINATION_PROBE_MS_MIN, DESTINATION_PROBE_MS_MAX = 1_000, 15_000
"""The time between two rounds. It grows while the destination is down."""
DESTINATION_ROUNDS_PER_S = 20
"""Rounds of probes for all of a team's long outages together."""
DESTINATION_SPARE_ROWS = 16
"""Further rows that a round reads, because some runs are not ready and others end instead of being released."""
DESTINATION_DOWN_MS = 30_000
"""Time for which a failure to connect holds back runs. It covers the wait for a round and a connection's timeout."""
DESTINATION_IDLE_MS = 60_000
"""Time for which a failure is remembered if no run waits."""
SLOW_SHARE = 4
"""The slow targets of one team hold at most a quarter of the cluster's slots (at least one slot)."""
HEADROOM_DIVISOR, HEADROOM_MIN, HEADROOM_MAX = 8, 4, 1024
"""An eighth of each pool of slots is reserved, within these bounds. With 4, three busy teams still leave a slot free.
"""
AGED_AFTER_MS = 5 * 60 * 1000
"""Time after which a waiting run gains one priority level."""
REPAIR_ITEMS_MAX = 64
"""Rows per Repair command."""
REPAIR_KEY_BYTES_MAX = 511
"""LMDB's key size limit."""
REPAIR_AFTER_MS = 10 * 60 * 1000
"""Delay before an overdue timer, deadline, ended session or unowned tick is repaired. The normal path takes seconds, or
up to a minute under load or after a failover.
"""
REPAIR_STOPPED_AFTER_MS = 3600 * 1000
"""Time past a run's deadline after which its claim is revoked from a live node that ignores the stop request."""
REPAIR_UNFIRED_AFTER_MS = 3600 * 1000
"""Time that a tick may stay unfired before its bucket is reassigned, even though the owner is live."""
REPAIR_HELD_AFTER_MS = 24 * 3600 * 1000
"""Time past its timeout after which a claim is taken from a live session. An unstarted claim may legitimately queue on
its node behind long attempts.
"""
DISPATCH_MAX = 2048
"""Runs claimed, skipped or moved per apply: about 30 ms."""
RUN_WEIGHT_BYTES = 1024
"""Each time this size, a run counts as one more run in DISPATCH_MAX and BULK_RUNS_MAX: every change rewrites it."""
BULK_RUNS_MAX = 1024
"""Parked runs and claims of ended sessions that one apply changes per team. The rest wait for a later apply."""
POSTPONED_SCOPES_MAX = 256
"""Scopes with such parked runs that one maintenance step continues with."""
FAN_OUT_MAX = 256
"""Nodes for which one apply creates, cancels or redrives a node run: about 30 ms with their dispatch."""
FAN_OUT_TEAMS_MAX = 16
"""Teams whose parent runs one apply looks at."""
TEAM_FAN_OUT_PER_S_MAX = 1_000
"""Nodes per second for which a team's node runs are created or redriven."""
TEAM_NODE_RUNS_MAX = 10_000
"""A team's unfinished node runs at which its further parents wait."""
NODE_FAILURES_KEPT_MAX = 5
NODE_FAILURE_LENGTH_MAX = 100
"""The dead node runs that their parent's reason names, and the characters for each."""
RECOVERY_ITEMS_MAX = 8_000
"""Jobs and runs whose processing may be rolled back in one log entry before failed steps are no longer retried."""
RECOVERY_STEP_ITEMS = 20
"""Amount charged to RECOVERY_ITEMS_MAX for each rollback, in addition to the jobs and runs that it processed."""
RECOVERY_ROLLUP_MAX = 64
"""Results rolled up per step during recovery, so that a rollback discards little work."""
ROLLUP_MAX = 2048
"""Results rolled up per renewal: about 40 ms. A three-node cluster renews six times a second."""
NAME_SORTED_BYTES_MAX = 200
"""Leading bytes of a job's name that determine its order. A whole name may not fit an LMDB key."""
ROLLUP_BACKLOG_MAX = 100_000
"""Results waiting for the rollup above which every apply rolls some up. A burst of this size can start undisturbed."""
PRUNED_RUNS_MAX = 512
"""Runs deleted per PruneRuns: about 10 ms."""
CAUSE_LENGTH_MAX = 40
"""The cause of a group of dead runs, which is part of its keys."""
STAMP_MAX = 2**62
"""Above the stamp of any death (`records.Stamp`), and within a signed 64-bit integer."""
DISMISS_COST_MAX = 2048
"""Slices of the dead list deleted per DismissRuns: about 10 ms."""
DISMISS_GROUP_COST = 16
"""The work of updating one group, in slices."""
DISMISS_GROUPS_MAX = 100
"""Groups that one DismissRuns can name."""
ARCHIVE_AFTER_MS = 2 * CLOCK_SKEW_MAX_MS
"""Minimum age of an archived run. By then, a repeat of the RunNow that created it is rejected as `clock_off`."""
SHELVED_ROWS_MAX = 16
"""Rows that move to another shelf with their job. A job with more nearly fills a page by itself."""
ARCHIVED_RUNS_MAX = 512
"""Runs deleted per ArchiveRuns: about 10 ms."""
STUBS_DELETED_MAX = 8
"""Stubs that are deleted with one archived run. A job normally has one."""
HISTORY_FILES_REMOVED_MAX = 256
"""Files removed from the archive's manifest per command."""
PRUNED_BACKFILLS_MAX = 64
"""Backfills of one job deleted per PruneRuns."""
BACKFILLS_KEPT_MS = 30 * 24 * 3600 * 1000
"""Retention of a finished backfill. It must outlive the idempotency key that started it."""
BACKFILLS_SCAN_MAX = 512
"""Oldest backfills of a job checked for expiry. Some of them may still be running."""
PRUNE_SCAN_MAX = 2048
"""Rows of one job scanned for expiry before moving to the next job."""
BACKUP_MS_MAX = 1_800_000
"""Time limit for one backup, and for a node's claim on a scheduled one."""
FENCING_TOKENS_SKIPPED = 1_000_000
"""Amount by which a restore or recovery advances fencing tokens: more than any run uses."""
EXPIRED_SPANS_MAX = 16
"""Spans of deleted history that are kept per team or retention class."""
PRUNE_AFTER_MS = 60_000
"""Minimum retention of a finished run, so that it is rolled up and late reports are still recognized."""
COMPLETED_JOBS_MAX = 100_000
"""Completed and deleted jobs that are remembered per team."""
KEEP_RUNS_MAX = 10_000
OUTBOX_MAX = 10_000
"""Pending notifications. Further ones are dropped and counted as failed."""
OUTBOX_TEAM_MAX = 1_000
"""Pending notifications per team, so that one unreachable receiver cannot fill the outbox."""
NOTIFICATION_TRIES_MAX = 15
NOTIFICATION_BACKOFF_MS = 5_000
"""Delay after the first failed delivery; it doubles with each failure."""
NOTIFICATION_BACKOFF_MAX_MS = 3_600_000
"""With NOTIFICATION_TRIES_MAX, this covers a receiver outage of about six hours."""
ACTIVITY_TEAMS_MAX = 2000
"""Teams that have a row in one interval of the time series. With every interval full, the table takes about 40 MB."""
ACTIVITY_PRUNED_MAX = 2048
"""Expired rows of a time series that are deleted with each sample of the queue."""
QUEUE_SAMPLE_INTERVAL_MS = 15_000
QUEUE_SAMPLE_MAX = 5000
"""The longest queue that a sample counts by team: about 10 ms."""
LATE_ROWS_MAX = 256
"""Waiting runs checked for lateness per renewal: about 2 ms."""
STALL_ROWS_MAX = 32
"""Claims, and parked runs, checked for a stall per maintenance step. A busy cluster always has some."""
STALL_MIN_MS = 10_000
"""Minimum time before a tick or a claim has stalled, whatever `late_s` is. It exceeds a failover."""
BEHIND_JOBS_MIN = 100
"""Jobs that one step of a scan must find waiting for the cluster to be behind. It is well below LATE_ROWS_MAX."""
BEHIND_CHECK_MS = 5_000
"""Interval at which overdue ticks and timers are read while the cluster is behind."""
BEHIND_KEPT_MS = 20_000
"""Time for which the cluster stays behind after a scan last found it so. The last runs of the backlog end in it."""
ALERT_CHECKS_MAX = 1024
"""Rows of `alert_timers` handled per maintenance step."""
ALERT_RETRY_MS = 10_000
"""Delay before an alert that did not fit in the outbox is tried again."""
SETTLE_FACTOR = 5
"""Multiple of `late_s` for which a job may retry unreported, and a flapping job must work to have recovered.

With the defaults, a run dies before that.
"""
WAIT_NODES_MAX = 5
"""Nodes named in a `Wait`."""
INTERRUPTIONS_KEPT_MAX = 8
"""Ended pauses and quarantines that are kept per job, and for the cluster."""
INTERRUPTION_REASON_LENGTH_MAX = 200
OUTAGE_MIN_MS = 5_000
"""A step of the cluster clock that counts as an outage. It is longer than an election or a missed renewal."""
OUTAGES_KEPT_MAX = 32
LATE_THRESHOLD_MS = 1000
"""A run that starts at least this late is reported to the rollup when it starts, instead of when it ends."""
SCAN_SEEKS_MAX = 400
"""Seeks in the ready queue after which one apply stops looking for more teams; the next apply resumes there."""
SCAN_TEAMS_MAX = 16
"""Teams that the dispatcher reads from the ready queue and ranks against each other in one batch."""
IDEMPOTENCY_KEPT_MS = 7 * 24 * 3600 * 1000
SHORT_KEY_KEPT_MS = 3600 * 1000
REMEMBERED_RUNS_MAX = 10_000_000
"""The finished one-offs that are remembered for each team (jobs/completed.py)."""
IDEMPOTENCY_PRUNE_MAX = 2
"""Expired keys removed per new key: more than one, so the table can shrink."""
MISSED_GATHER_MS = 5_000
"""Longest wait of an alert for the other ticks that its job has missed."""
MISSED_SPANS_MAX = 5
"""Ranges of missed ticks that a job's health or an alert lists. The newest are kept."""
LAST_TICKS_MAX = 10
"""The last ticks of a job whose runs must have ended before the job is listed as finished."""
RUNS_SCAN_MAX = 10_000
"""Rows scanned for one page of a job's runs before a partial page is returned."""
ALARMS_MAX = 100
"""Maximum corruption alarms, one per node. The oldest is dropped first."""
TIMEOUT_SCALE_MAX = 5
"""Largest factor by which a node may extend its session's timeouts."""

# Next ticks

MISDATED_AFTER_MS = 2 * CLOCK_SKEW_MAX_MS
"""A timestamp that is further in the future was written while the cluster's time was wrong."""
RESCHEDULE_ITEMS_MAX = 64
"""Jobs per Reschedule."""
REDATED_RUNS_MAX = 128
"""Runs per item of a Reschedule."""
TIME_DOUBTED_MS = 6 * 3600 * 1000
"""Time after a gap in the cluster's time for which ticks stay known, in case the time returns."""

# Tasks

TEAM_APPLICATIONS_MAX = 100
APPLICATION_TASKS_MAX = 500
"""Tasks that a release may declare, and that a worker may ask for."""
APPLICATION_SCHEDULES_MAX = 200
APPLICATION_WORKERS_MAX = 1_000
RELEASES_KEPT = 50
DECLARED_TASKS_MAX = 2 * APPLICATION_TASKS_MAX
"""The tasks that an application's live releases may declare together."""
DECLARATION_KEPT_MS = 120_000
"""The time for which a schedule or a task stays after a worker has last declared it."""
TASK_LANES_MAX = 12 * APPLICATION_TASKS_MAX
"""The combinations of task, queue and priority with waiting runs that a poll looks at."""
POLL_QUEUES_MAX = 32
TASK_RATE_MINUTES = 5
"""The whole minutes over which a task's rates are averaged."""
TASK_RECOVERY_MS = 300_000
"""The time without a new alert after which a success ends a task's incident."""
POLL_RUNS_MAX = 100
"""Runs that one poll may take, and results that it may report."""
POLL_HEARTBEATS_MAX = 1_000
POLL_ARGS_BYTES_MAX = 256 * 1024
"""A poll takes no further run once the arguments have this size, because its reply is stored until it is received."""
TASK_RESULT_BYTES_MAX = 16 * 1024
TASK_WORKER_SEEN_MS = 30_000
"""Interval at which a worker is recorded as alive. It is also the longest wait of a poll."""
TASK_WORKER_SILENT_MS = 3 * TASK_WORKER_SEEN_MS
LOG_MOVES_MS = 30_000
"""A result that is repeated within this time on another node moves the attempt's log there."""
TASK_WORKERS_SWEPT = 16
ROWS_PER_RUN = 16
"""Reading this many small rows counts as one run in BULK_RUNS_MAX."""
CHANGES_MAX = 500
"""Changes in one request to /v1/changes."""
