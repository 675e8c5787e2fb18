"""Response bodies that the services build themselves, because the API sends them unchanged.

Their docstrings and annotations appear in the OpenAPI document. The other bodies are in httpapi/formats/responses.py.
"""

from typing import Annotated

import msgspec

from statemachine.model.fields import doc

Instant = Annotated[str, msgspec.Meta(extra_json_schema={"format": "date-time"})]
Count = Annotated[int, msgspec.Meta(ge=0)]

Team = Annotated[str, doc("Owning team.")]
Version = Annotated[int, doc("Version, incremented by every change. It is also the `ETag`.")]
CreatedAt = Annotated[Instant, doc("Creation time.")]
UpdatedAt = Annotated[Instant, doc("Time of the last change.")]
NextCursor = Annotated[str | None, doc("Cursor for the next page, or null on the last page.")]


class ResponseBody(msgspec.Struct, frozen=True, kw_only=True):
    """Base class of response bodies."""


class TickRangeResponse(ResponseBody, frozen=True, kw_only=True):
    """Ticks of one job that are unaccounted for or unverifiable."""

    job_id: Annotated[str, doc("Job ID.")]
    job_name: Annotated[str, doc("Job name.")]
    team: Team
    reason: Annotated[str, doc("The reason, such as `lost`, `doubled` or `keep_days`.")]
    first_at: Annotated[Instant, doc("Start of the range.")]
    last_at: Annotated[Instant, doc("End of the range, inclusive.")]
    ticks: Annotated[Count | None, doc("Number of ticks affected, or null if the schedule is no longer stored.")]


class TickResultsResponse(ResponseBody, frozen=True, kw_only=True):
    """Ticks by their present result. A redriven run counts once."""

    succeeded: Annotated[Count, doc("Ticks whose run succeeded.")]
    dead: Annotated[Count, doc("Ticks whose run is dead, even if it never started or was dismissed.")]
    cancelled: Annotated[Count, doc("Ticks whose run was cancelled, before or after its start.")]
    running: Annotated[Count, doc("Ticks whose run is running.")]
    waiting: Annotated[Count, doc("Ticks that wait for their first or next attempt. `pending` has the reasons.")]
    skipped: Annotated[Count, doc("Ticks that were skipped.")]


class VerificationResponse(ResponseBody, frozen=True, kw_only=True):
    """One part of a verification. The result is the sum of all pages."""

    from_at: Annotated[Instant, doc("Start of the whole check.")]
    to_at: Annotated[Instant, doc("End of the whole check, exclusive.")]
    jobs: Annotated[Count, doc("Jobs whose check ended in this page.")]
    due: Annotated[Count, doc("Ticks that were due.")]
    results: Annotated[TickResultsResponse, doc("The ticks of `ran`, `skipped` and `pending`, by result.")]
    ran: Annotated[Count, doc("Ticks whose run is running, or has ended after an attempt, whatever its result.")]
    skipped: Annotated[
        dict[str, Count], doc("Ticks that are recorded as not run, by skip reason, `dead` or `cancelled`.")
    ]
    backfilled: Annotated[
        dict[str, Count], doc("The skipped, dead and cancelled ticks that a backfill has run successfully, by reason.")
    ]
    pending: Annotated[dict[str, Count], doc("Ticks that may still run, by reason.")]
    unverifiable: Annotated[dict[str, Count], doc("Ticks whose record may have been deleted, by reason.")]
    unaccounted: Annotated[Count, doc("Ticks without a record, and records too many.")]
    unaccounted_ranges: Annotated[list[TickRangeResponse], doc("The unaccounted ticks, in up to 1,000 ranges.")]
    unverifiable_ranges: Annotated[list[TickRangeResponse], doc("The unverifiable ticks, in up to 1,000 ranges.")]
    progress: Annotated[float, doc("Estimated share of the check that is done, from 0 to 1.")]
    next_cursor: NextCursor


class LabelResponse(ResponseBody, frozen=True, kw_only=True):
    """A label name in use."""

    name: Annotated[str, doc("Label name.")]
    values: Annotated[list[str], doc("Up to 50 of its values, in order.")]
    has_more_values: Annotated[bool, doc("Whether it has other values too.")]


class LabelListResponse(ResponseBody, frozen=True, kw_only=True):
    """The labels of jobs."""

    items: Annotated[list[LabelResponse], doc("Up to 100 labels, in order of name.")]
    has_more: Annotated[bool, doc("Whether jobs may have other labels too.")]


class DeliveryResultResponse(ResponseBody, frozen=True, kw_only=True):
    """The result of a test notification."""

    destination: Annotated[str, doc("Webhook URL or entry of `notify.to`. URLs are masked.")]
    error: Annotated[str | None, doc("Reason for the failure, or null if the message was delivered.")]


class DismissedResponse(ResponseBody, frozen=True, kw_only=True):
    """The result of dismissing a batch of dead runs."""

    dismissed: Annotated[Count, doc("Runs that were dismissed.")]
    next_cursor: NextCursor


class RedrivenResponse(ResponseBody, frozen=True, kw_only=True):
    """The result of redriving a batch of dead runs."""

    redriven: Annotated[Count, doc("Runs that were redriven.")]
    refused: Annotated[Count, doc("Runs that could not be redriven.")]
    remaining: Annotated[bool, doc("True if more dead runs remain.")]
    next_cursor: NextCursor
    left_out: Annotated[
        Count, doc("Lost or timed-out `at_most_once` runs, which may have done their work. Redrive them by ID.")
    ]


class GroupResponse(ResponseBody, frozen=True, kw_only=True):
    """A concurrency group's limits and usage."""

    name: Annotated[str, doc("Group name. The team's jobs refer to it in `group`.")]
    team: Team
    max_concurrent: Annotated[int | None, doc("Maximum concurrent attempts, or null for no limit.")]
    max_per_s: Annotated[float | None, doc("Maximum attempts started per second, or null for no limit.")]
    paused: Annotated[bool, doc("True if the group starts no attempts.")]
    running: Annotated[Count, doc("Attempts in progress. With `max_per_s`, also those of the next second.")]
    waiting: Annotated[Count, doc("Runs that are due and wait for their turn or their destination.")]
    version: Version


class SecretResponse(ResponseBody, frozen=True, kw_only=True):
    """A secret, without its value."""

    name: Annotated[str, doc("Secret name. Jobs refer to it as `${secret:NAME}`.")]
    team: Team
    version: Version
    created_at: CreatedAt
    updated_at: UpdatedAt


class IntervalResponse(ResponseBody, frozen=True, kw_only=True):
    """Run statistics of an interval. A value is null if it was not measured, for example without a quorum."""

    start_at: Annotated[Instant, doc("Start of the interval.")]
    succeeded: Annotated[Count | None, doc("Runs that succeeded.")] = None
    dead: Annotated[Count | None, doc("Runs that ended dead.")] = None
    retried: Annotated[Count | None, doc("Attempts that failed and were to be retried.")] = None
    skipped: Annotated[Count | None, doc("Runs that were skipped. A range of skipped ticks is one run.")] = None
    missed_ticks: Annotated[Count | None, doc("Ticks that were skipped as `misfire` or `deadline`.")] = None
    cancelled: Annotated[Count | None, doc("Runs that were cancelled.")] = None
    start_delay_p50_ms: Annotated[Count | None, doc("Median start delay, to within 7%. Null if no run started.")] = None
    start_delay_p99_ms: Annotated[Count | None, doc("99th percentile of the start delay.")] = None
    queued_max: Annotated[Count | None, doc("Most runs that waited for a node, sampled every 15 seconds.")] = None


class NodeKeysResponse(ResponseBody, frozen=True, kw_only=True):
    """The cluster secret file that a node uses. Fingerprints do not reveal the keys."""

    version: Annotated[int, doc("Version of the file. Each step of a rotation adds one.")]
    cluster_secrets: Annotated[
        tuple[str, ...], doc("Fingerprints of the accepted cluster secrets, the primary one first.")
    ]
    encryption_keys: Annotated[tuple[str, ...], doc("Fingerprints of the encryption keys, the primary one first.")]
    file_invalid: Annotated[bool, doc("True if the file on disk is unusable, so the node uses an earlier one.")]


class KeyUseResponse(ResponseBody, frozen=True, kw_only=True):
    """The encryption keys that stored secrets need."""

    checked_at: Annotated[str, doc("Time of this response on the node's clock (RFC 3339).")]
    secrets_by_key: Annotated[dict[str, int], doc("Number of stored secrets for each key fingerprint.")]
    secrets_without_key: Annotated[int, doc("Stored secrets whose key is not in the responding node's file.")]


class NodeResponse(ResponseBody, frozen=True, kw_only=True):
    """A node of the cluster."""

    node: Annotated[str, doc("Node ID.")]
    http: Annotated[str, doc("API address.")]
    raft: Annotated[str, doc("Raft address.")]
    role: Annotated[str, doc("`leader`, `follower`, `learner` (not yet or no longer a voter) or `worker`.")]
    live: Annotated[
        bool | None,
        doc("True if the node's session has not ended. Without a quorum, null (unknown) unless the node is reachable."),
    ]
    reachable: Annotated[
        bool | None,
        doc("True if the responding node has a Raft connection to the node. Null between two non-members."),
    ]
    connection_error: Annotated[str | None, doc("Why the responding node cannot connect to this member.")]
    buckets: Annotated[int, doc("Number of buckets (groups of jobs) that the node schedules.")]
    running: Annotated[int, doc("Attempts in progress.")]
    claims: Annotated[
        int, doc("Runs that the node holds, started or not. A node that is down holds started attempts for `lease_s`.")
    ]
    slots: Annotated[int, doc("Maximum number of attempts in progress.")]
    kind_slots: Annotated[dict[str, int], doc("Slot limits by target type.")]
    tags: Annotated[dict[str, str], doc("Tags that a job's `run_on` is matched against.")]
    applied_index: Annotated[int | None, doc("Index of the last Raft log entry that the node applied.")]
    skew_s: Annotated[float | None, doc("Seconds by which the node's clock is ahead of the other nodes'.")]
    draining: Annotated[bool, doc("True if the node accepts no new claims or buckets.")]
    disk_low: Annotated[bool, doc("True if the node's disk is nearly full.")]
    slow_commit_s: Annotated[
        float | None,
        doc("Seconds that a commit (two syncs) takes if the node's disk is slow or stuck, otherwise null."),
    ]
    timeout_scale: Annotated[int, doc("Factor by which the node's session extends its timeouts (`--timeout-scale`).")]
    digest_matches: Annotated[
        bool | None, doc("True if the node's state digest equals the responding node's. Null if not compared yet.")
    ]
    digest_index: Annotated[int | None, doc("Raft log index at which the digests were last compared.")]
    scrubbed_at: Annotated[Instant | None, doc("When the node last finished verifying all of its stored records.")]
    version: Annotated[str, doc("Horae release that the node runs, or last ran.")]
    cluster_version_min: Annotated[int | None, doc("Oldest cluster version that this release supports.")]
    cluster_version_max: Annotated[int | None, doc("Newest cluster version that the node supports or is held at.")]
    keys: Annotated[NodeKeysResponse | None, doc("The keys that the node last reported, or null.")]


class MissedTicksResponse(ResponseBody, frozen=True, kw_only=True):
    """Ticks of one job that were missed and skipped."""

    count: Annotated[int, doc("Number of ticks. The other fields cover the newest five ranges of them.")]
    first_at: Annotated[Instant, doc("The first tick.")]
    last_at: Annotated[Instant, doc("The last tick.")]
    commands: Annotated[
        list[str], doc("Shell commands that run the ticks, except those that a backfill or a manual run has taken on.")
    ]


class MissedJobResponse(ResponseBody, frozen=True, kw_only=True):
    """A job whose ticks a resume has skipped."""

    job_id: Annotated[str, doc("Job ID.")]
    name: Annotated[str, doc("Job name.")]
    team: Annotated[str, doc("Team that owns the job.")]
    missed: Annotated[MissedTicksResponse, doc("The skipped ticks.")]


class ClusterResumedResponse(ResponseBody, frozen=True, kw_only=True):
    """The ticks that a resume of the cluster has skipped."""

    complete: Annotated[bool, doc("False if the backlog was too large to count completely, or the node was too busy.")]
    skipped_ticks: Annotated[int, doc("Total ticks that are skipped.")]
    jobs_affected: Annotated[int, doc("Jobs that have such ticks.")]
    jobs: Annotated[list[MissedJobResponse], doc("Up to `limit` of those jobs, fewest ticks first.")]


class ResumePreviewJobResponse(ResponseBody, frozen=True, kw_only=True):
    """A job that a resume would affect."""

    job_id: Annotated[str, doc("Job ID.")]
    name: Annotated[str, doc("Job name.")]
    team: Annotated[str, doc("Team that owns the job.")]
    misfire_policy: Annotated[str, doc("The job's misfire policy.")]
    missed_to_run: Annotated[int, doc("Missed ticks that would run.")]
    missed_to_skip: Annotated[int, doc("Missed ticks that would be recorded as skipped.")]
    waiting_runs: Annotated[int, doc("Existing runs that would start, including retries and interrupted runs.")]


class UnreachableResponse(ResponseBody, frozen=True, kw_only=True):
    """A member or cluster worker that cannot reach a target that another node reaches. The target's runs avoid it."""

    node: Annotated[str, doc("ID of the member or cluster worker.")]
    team: Annotated[str, doc("Team whose jobs have the target.")]
    target: Annotated[str, doc("The target that failed last, such as `host example.com`.")]
    targets: Annotated[int, doc("Number of the team's targets that the node cannot reach.")]
    reached_by: Annotated[str, doc("ID of a node that reached the target.")]
    error: Annotated[str, doc("The last error.")]
    since_at: Annotated[Instant, doc("Time of the first failure.")]
    last_at: Annotated[Instant, doc("Time of the last failure.")]


class UnavailableDestinationResponse(ResponseBody, frozen=True, kw_only=True):
    """A host for which a team's runs wait, because it cannot be reached or refuses calls."""

    team: Annotated[str, doc("Team whose jobs call the destination.")]
    destination: Annotated[str, doc("The destination, such as `host example.com:8443`.")]
    error: Annotated[str, doc("The last error.")]
    waiting_runs: Annotated[int, doc("Runs that wait for it, including those that are being tried.")]
    since_at: Annotated[Instant, doc("Time of the first of its latest failures in a row.")]


class UnrunnableJobResponse(ResponseBody, frozen=True, kw_only=True):
    """A job that no live node can run."""

    job_id: Annotated[str, doc("Job ID.")]
    team: Annotated[str, doc("The job's team.")]
    name: Annotated[str, doc("The job's name.")]
    reason: Annotated[str, doc("The requirement that is not met.")]


class UnrunnableJobsResponse(ResponseBody, frozen=True, kw_only=True):
    """The result of checking one page of jobs."""

    checked: Annotated[int, doc("Jobs checked by this request.")]
    total: Annotated[int, doc("Jobs in the cluster.")]
    unrunnable: Annotated[int, doc("Checked jobs that have a next tick and that no live node can run.")]
    examples: Annotated[list[UnrunnableJobResponse], doc("The first few of those jobs.")]
    queued_runs: Annotated[int, doc("Queued runs of any job that no live node can run, up to 10,000.")]
    next_cursor: Annotated[str | None, doc("Cursor of the next page, or null after the last job.")]
    wrong_next_ticks: Annotated[int, doc("Jobs of any page whose next tick differs from their schedule, up to 10,000.")]
