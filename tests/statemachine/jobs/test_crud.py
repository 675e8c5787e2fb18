"""Creating, updating and deleting jobs: limits, idempotency keys and the effect on existing runs."""

import math
import re
from typing import Any

import pytest

from statemachine.jobs.validation import job_error
from statemachine.model import limits
from statemachine.model.job_spec import Notify
from statemachine.model.limits import IDEMPOTENCY_KEPT_MS
from statemachine.model.records import AttemptOutcome, Notification, RunKind, RunState
from statemachine.model.targets import CommandTarget, ContainerTarget, HttpTarget
from statemachine.protocol.commands import DeleteJob, Finish, PutJob, Release, RenewSession, RunNow, Start
from statemachine.protocol.events import DueChanged, JobUpdated
from statemachine.store.keys import run_id_of
from tests.support.statemachine.driver import NOW_MS, Driver, a_job, fire, missed, put_job, skipped, tick

SECOND = 1000


def http(**fields: Any) -> HttpTarget:
    return HttpTarget(**({"url": "http://a/"} | fields))


def container(**fields: Any) -> ContainerTarget:
    return ContainerTarget(**({"image": "a"} | fields))


def command(**fields: Any) -> CommandTarget:
    return CommandTarget(**({"argv": ("a",)} | fields))


BEYOND_LIMITS = [
    ("job_id", ""),
    ("job_id", "A" * (limits.JOB_ID_LENGTH_MAX + 1)),
    ("job_id", "a-b"),
    ("job_id", "a\n"),
    ("job_id", "é"),
    ("name", ""),
    ("name", "x" * (limits.NAME_LENGTH_MAX + 1)),
    ("name", "a\0b"),
    ("team", ""),
    ("team", "x" * (limits.TEAM_LENGTH_MAX + 1)),
    ("team", "a\0b"),
    ("expressions", ("* * * * *",) * (limits.SCHEDULES_MAX + 1)),
    ("expressions", ("*" * (limits.EXPRESSION_LENGTH_MAX + 1),)),
    ("tz", "x" * (limits.WORD_LENGTH_MAX + 1)),
    ("target", http(url="x" * 2049)),
    ("target", http(method="x" * 65)),
    ("target", http(headers={str(number): "" for number in range(65)})),
    ("target", http(headers={"a": "x" * 4097})),
    ("target", http(headers={"x" * 4097: ""})),
    ("target", http(body="x" * (64 * 1024 + 1))),
    ("target", http(signing_secret="x" * 513)),
    ("target", http(heartbeat_s=0.0)),
    ("target", http(heartbeat_s=math.nan)),
    ("target", container(image="")),
    ("target", container(image="x" * 513)),
    ("target", container(command=("x",) * 129)),
    ("target", container(entrypoint=("x",) * 129)),
    ("target", container(command=("x" * 8193,))),
    ("target", container(env={str(number): "" for number in range(129)})),
    ("target", container(cpu=math.nan)),
    ("target", container(memory_mb=0)),
    ("target", container(network="x" * 129)),
    ("target", command(argv=())),
    ("target", command(argv=("x",) * 129)),
    ("target", command(env={"a": "x" * 8193})),
    ("target", command(cwd="x" * 4096)),
    ("target", command(memory_mb=0)),
    ("target", command(cpu_s=2**40)),
    ("target", command(open_files=0)),
    ("args", b"x" * (limits.ARGS_BYTES_MAX + 1)),
    ("timeout_s", 0.0),
    ("timeout_s", math.nan),
    ("timeout_s", math.inf),
    ("max_retries", -1),
    ("max_retries", 101),
    ("backoff_base_s", -1.0),
    ("backoff_multiplier", 101.0),
    ("backoff_max_s", math.nan),
    ("backoff_jitter", 1.1),
    ("priority", -1),
    ("priority", 10),
    ("misfire_grace_s", -1.0),
    ("jitter_s", limits.DAY_S + 1),
    ("labels", {str(number): "" for number in range(limits.LABELS_MAX + 1)}),
    ("labels", {"a": "x" * (limits.LABEL_LENGTH_MAX + 1)}),
    ("created_ms", -1),
    ("first_due_ms", limits.TIME_MS_MAX + 1),
    ("deleted_ms", 1),
    ("paused_ms", 1),
    ("max_runs", 0),
    ("exclude_calendars", ("x",) * 2),
    ("exclude_calendars", ("",)),
    ("exclude_calendars", tuple("abcdefghi")),
    ("misfire_window_s", math.nan),
]


def test_a_limit_error_names_the_field(driver: Driver) -> None:
    for field, value in BEYOND_LIMITS:
        reply = driver.put(**({"job_id": "A"} | {field: value}))
        assert reply.code == "malformed", (field, value)
        assert re.match(rf"job.{field}\b", reply.detail or "")
    with driver.read_view() as view:
        assert view.jobs() == []


def test_job_fields_at_their_limits_are_valid() -> None:
    job = a_job(
        "A" * limits.JOB_ID_LENGTH_MAX,
        name="x" * limits.NAME_LENGTH_MAX,
        team="x" * limits.TEAM_LENGTH_MAX,
        target=http(url="x" * 2048, body="x" * limits.ARGS_BYTES_MAX),
        timeout_s=limits.DAY_S,
        max_retries=100,
        priority=9,
        first_due_ms=limits.TIME_MS_MAX,
    )
    assert job_error(job) is None


def test_target_fields_at_their_limits_are_valid() -> None:
    words = ("x" * 8192,) * 128
    env = {str(number): "x" * 8192 for number in range(128)}
    most = 1_000_000
    for target in (
        container(),
        command(),
        container(image="x" * 512, command=words, env=env, cpu=1024.0, memory_mb=most),
        command(argv=words, env=env, cwd="x" * 4095, memory_mb=most, cpu_s=most, open_files=most),
    ):
        assert job_error(a_job("A", target=target)) is None


# Idempotency keys


def keyed(job_id: str, key: str, now_ms: int = NOW_MS) -> PutJob:
    return put_job(job_id, key=key, now_ms=now_ms)


def test_a_rejected_create_does_not_consume_its_key(driver: Driver) -> None:
    driver.put("A", name="taken")
    assert driver.apply(put_job("B", name="taken", key="k")).reply.code == "name_taken"
    assert driver.apply(keyed("C", "k")).reply.code == "ok"


def test_a_repeated_create_returns_the_current_next_tick(owned: Driver) -> None:
    owned.apply(keyed("A", "k"))
    owned.apply(fire(tick(NOW_MS + SECOND, NOW_MS + 9 * SECOND)))
    reply = owned.apply(keyed("B", "k")).reply
    assert (reply.code, reply.job_id, reply.version, reply.next_ms) == ("existing", "A", 1, NOW_MS + 9 * SECOND)


def test_expired_keys_are_pruned_two_at_a_time(driver: Driver) -> None:
    for job_id in "ABCDE":
        driver.apply(keyed(job_id, f"key {job_id}"))
    later = NOW_MS + IDEMPOTENCY_KEPT_MS
    kept = []
    for job_id in "PQRS":
        driver.apply(keyed(job_id, f"key {job_id}", now_ms=later))
        kept.append((len(driver.table("idempotency")), len(driver.table("idempotency_times"))))
    assert kept == [(4, 4), (3, 3), (3, 3), (4, 4)]


def test_keys_are_kept_for_seven_days(driver: Driver) -> None:
    driver.apply(keyed("A", "k"))
    assert driver.apply(keyed("B", "k", now_ms=NOW_MS + IDEMPOTENCY_KEPT_MS - 1)).reply.code == "existing"
    assert driver.apply(keyed("B", "k", now_ms=NOW_MS + IDEMPOTENCY_KEPT_MS)).reply.code == "ok"


def test_an_expired_key_can_be_reused(driver: Driver) -> None:
    """Pruning the first use must not delete the second."""
    for job_id in "XYZ":
        driver.apply(keyed(job_id, f"key {job_id}"))
    driver.apply(keyed("A", "k"))
    later = NOW_MS + IDEMPOTENCY_KEPT_MS
    assert driver.apply(keyed("B", "k", now_ms=later)).reply.code == "ok"
    for job_id in "CD":
        driver.apply(keyed(job_id, f"key {job_id}", now_ms=later))
    reply = driver.apply(keyed("E", "k", now_ms=later)).reply
    assert (reply.code, reply.job_id) == ("existing", "B")
    assert len(driver.table("idempotency")) == len(driver.table("idempotency_times")) == 3


def test_a_create_with_an_old_timestamp_expires_no_key(driver: Driver) -> None:
    driver.apply(keyed("A", "k"))
    driver.apply(keyed("B", "l", now_ms=0))
    assert driver.apply(keyed("C", "k")).reply.code == "existing"


# Changes


def test_a_new_tick_notifies_the_owner_and_a_new_version_every_node(owned: Driver) -> None:
    first = owned.apply(put_job("A"))
    assert first.events == [("n1", DueChanged(at_ms=NOW_MS + SECOND))]
    second = owned.apply(put_job("A", version=2, first_due_ms=None))
    assert second.events == [("*", JobUpdated(job_id="A", version=2))]


def test_an_unowned_bucket_gets_no_event(driver: Driver) -> None:
    assert driver.apply(put_job("A")).events == []


def test_an_update_moves_the_row_in_the_due_index(owned: Driver) -> None:
    owned.put("A")
    owned.apply(fire(tick(NOW_MS + SECOND, NOW_MS + 2 * SECOND)))
    owned.put("A", version=2, first_due_ms=NOW_MS + 7 * SECOND)
    owned.put("A", version=3, first_due_ms=None)
    assert owned.table("due") == {}
    owned.put("A", version=4, first_due_ms=NOW_MS + 8 * SECOND)
    assert len(owned.table("due")) == 1
    assert owned.apply(fire(tick(NOW_MS + 8 * SECOND, version=4))).reply.codes == ("ok",)


def test_a_tick_that_an_earlier_version_fired_ahead_keeps_its_run(owned: Driver) -> None:
    """The new version fires the same tick, which must not get a second run."""
    owned.put("A")
    owned.apply(fire(tick(NOW_MS + SECOND, NOW_MS + 2 * SECOND)))
    owned.put("A", version=2, first_due_ms=NOW_MS + SECOND)
    outcome = owned.apply(fire(tick(NOW_MS + SECOND, NOW_MS + 3 * SECOND, version=2)))
    assert outcome.reply.codes == ("ok",)
    run = owned.run(run_id_of("A", NOW_MS + SECOND))
    assert (run.job_version, run.token, run.state) == (1, 1, RunState.CLAIMED)
    with owned.read_view() as view:
        assert view.next_run_ms("A") == NOW_MS + 3 * SECOND


def test_a_new_overlap_policy_counts_existing_runs(owned: Driver) -> None:
    of_the_tick = {"run_id": run_id_of("A", NOW_MS + SECOND), "token": 1, "outcome": AttemptOutcome.SUCCEEDED}
    owned.put("A")
    owned.apply(RunNow(now_ms=NOW_MS, job_id="A", nonce="x"))
    owned.apply(fire(tick(NOW_MS + SECOND, NOW_MS + 2 * SECOND)))
    owned.apply(Finish(**of_the_tick, now_ms=NOW_MS, started_ms=NOW_MS, finished_ms=NOW_MS))
    owned.put("A", version=2, overlap_policy="skip", first_due_ms=NOW_MS + 2 * SECOND)
    assert len(owned.table("active_by_job")) == 1
    owned.apply(fire(tick(NOW_MS + 2 * SECOND, version=2)))
    second = run_id_of("A", NOW_MS + 2 * SECOND)
    owned.apply(Start(now_ms=NOW_MS, run_id=run_id_of("A", NOW_MS, RunKind.MANUAL, "x"), token=1, started_ms=NOW_MS))
    owned.apply(Release(now_ms=NOW_MS + 2 * SECOND, run_id=second, token=0))
    run = owned.run(second)
    assert run.state is RunState.SKIPPED
    assert run.reason == f"overlap: {run_id_of('A', NOW_MS, RunKind.MANUAL, 'x')}"


def test_an_unstarted_tick_of_an_older_version_is_superseded(owned: Driver) -> None:
    owned.put("A")
    owned.apply(*(RunNow(now_ms=NOW_MS, job_id="A", nonce=f"n{number}") for number in range(20)))
    owned.apply(fire(tick(NOW_MS + SECOND, NOW_MS + 2 * SECOND)))
    owned.put("A", version=2, expressions=("@daily",))
    owned.open("n1", 2, slots=100)
    run = owned.run(run_id_of("A", NOW_MS + SECOND))
    assert (run.state, run.reason) == (RunState.SKIPPED, "superseded")


def test_a_manual_run_moves_to_the_new_version(driver: Driver) -> None:
    driver.put("A")
    driver.apply(RunNow(now_ms=NOW_MS, job_id="A", nonce="x", args=b"7"))
    driver.put("A", version=2, priority=7, max_retries=0)
    driver.open("n1")
    run_id = run_id_of("A", NOW_MS, RunKind.MANUAL, "x")
    driver.renew(renewal=1)
    run = driver.run(run_id)
    assert (run.state, run.kind, run.args) == (RunState.CLAIMED, RunKind.MANUAL, b"7")
    assert (run.job_version, run.priority, run.attempts_max) == (2, 7, 1)


def test_an_update_cannot_pass_an_unfired_tick(owned: Driver) -> None:
    owned.put("A", first_due_ms=NOW_MS - 10 * SECOND)
    assert owned.put("A", version=2, first_due_ms=NOW_MS + SECOND).code == "not_due"


@pytest.mark.parametrize(("old_ms", "reasons"), [(NOW_MS - SECOND, ["superseded"]), (NOW_MS + SECOND, [])])
def test_a_moved_one_off_records_its_old_time_only_if_that_has_passed(
    owned: Driver, old_ms: int, reasons: list[str]
) -> None:
    owned.put("A", expressions=(), run_at_ms=old_ms, first_due_ms=old_ms, misfire_grace_s=0)  # It stays unfired.
    new_ms = NOW_MS + 5 * SECOND
    assert owned.put("A", version=2, expressions=(), run_at_ms=new_ms, first_due_ms=new_ms).next_ms == new_ms
    with owned.read_view() as view:
        assert [run.reason for run in view.stored_runs_of_job("A")] == reasons


def test_an_update_may_take_over_a_tick_within_its_jitter(owned: Driver) -> None:
    owned.put("A", first_due_ms=NOW_MS - 10 * SECOND, jitter_s=10.0)
    assert owned.put("A", version=2, first_due_ms=NOW_MS - 10 * SECOND).code == "ok"


def test_an_update_may_keep_the_overdue_tick(owned: Driver) -> None:
    """Changing the labels of a late job must not drop its tick."""
    owned.put("A", first_due_ms=NOW_MS - 10 * SECOND)
    assert owned.put("A", version=2, first_due_ms=NOW_MS - 10 * SECOND, labels={"a": "b"}).code == "ok"
    assert owned.put("A", version=3, first_due_ms=None).code == "not_due"


def test_a_skipped_range_leaves_a_claimed_run_unchanged(owned: Driver) -> None:
    owned.put("A")
    owned.apply(fire(tick(NOW_MS + SECOND, NOW_MS + 2 * SECOND)))
    owned.put("A", version=2, first_due_ms=NOW_MS + SECOND)
    only = skipped(NOW_MS + SECOND, NOW_MS + SECOND, 1, "calendar", recorded=1)
    item = tick(NOW_MS + SECOND, NOW_MS + 2 * SECOND, version=2, runs=(), skips=(only,))
    assert owned.apply(fire(item)).reply.codes == ("ok",)
    assert owned.run(run_id_of("A", NOW_MS + SECOND)).state is RunState.CLAIMED
    assert len(owned.table("runs")) == len(owned.table("job_runs")) == 1
    with owned.read_view() as view:
        assert view.next_run_ms("A") == NOW_MS + 2 * SECOND
        assert view.recorded_ticks("A", NOW_MS) == {NOW_MS + SECOND}


def test_a_skipped_range_starts_after_existing_records(owned: Driver) -> None:
    """An earlier version created a run for the range's first tick, which must keep exactly one record."""
    owned.put("A", overlap_policy="skip")
    owned.apply(fire(tick(NOW_MS + SECOND, NOW_MS + 2 * SECOND)))
    owned.put("A", version=2, first_due_ms=NOW_MS + SECOND)
    late_ms = NOW_MS + 100 * SECOND
    owned.apply(RenewSession(now_ms=late_ms, node="n1", incarnation=1, renewal=1))
    missed = skipped(NOW_MS + SECOND, NOW_MS + 50 * SECOND, 50, recorded=1, offset_ms=SECOND)
    item = tick(NOW_MS + SECOND, NOW_MS + 51 * SECOND, version=2, runs=(), skips=(missed,))
    assert owned.apply(fire(item, now_ms=late_ms)).reply.codes == ("ok",)
    first, rest = owned.run(run_id_of("A", NOW_MS + SECOND)), owned.run(run_id_of("A", NOW_MS + 2 * SECOND))
    assert (first.job_version, first.until_ms) == (1, None)
    assert (rest.state, rest.until_ms, rest.count) == (RunState.SKIPPED, NOW_MS + 50 * SECOND, 49)
    with owned.read_view() as view:
        assert view.next_run_ms("A") == NOW_MS + 51 * SECOND
        assert [run.run_id for run in view.runs_of_job("A").items] == [rest.run_id, first.run_id]


def test_a_scheduled_run_of_an_older_version_is_superseded_at_release(owned: Driver) -> None:
    owned.put("A", misfire_policy="catch_up")
    owned.apply(fire(missed(tick(NOW_MS + SECOND, NOW_MS + 2 * SECOND))))
    owned.put("A", version=2, expressions=("@daily",), misfire_policy="catch_up", first_due_ms=NOW_MS + SECOND)
    first = run_id_of("A", NOW_MS + SECOND)
    owned.apply(Release(now_ms=NOW_MS + SECOND, run_id=first, token=0))
    assert owned.run(first).reason == "superseded"
    owned.apply(fire(tick(NOW_MS + SECOND, NOW_MS + 2 * SECOND, version=2)))
    run = owned.run(first)
    assert (run.state, run.job_version, run.reason, run.finished_ms) == (RunState.SCHEDULED, 2, None, None)


def test_a_deleted_job_keeps_its_id_and_history(owned: Driver) -> None:
    owned.put("A")
    owned.apply(fire(tick(NOW_MS + SECOND, NOW_MS + 2 * SECOND)))
    owned.apply(DeleteJob(now_ms=NOW_MS + 5, job_id="A"))
    with owned.read_view() as view:
        assert len(view.runs_of_job("A").items) == 1
        job = view.job("A")
        assert job is not None and (job.deleted_ms, job.version) == (NOW_MS + 5, 1)
    assert owned.table("due") == {}
    assert owned.put("A").code == "version_conflict"


def test_reprs_contain_no_secrets() -> None:
    """They appear in logs, tracebacks and failed assertions."""
    notify = Notify(url="https://me:s3cret@a/hook?token=s3cret", signing_secret="s3cret")
    assert repr(notify) == "Notify(dead, recovered to a/hook)"
    notification = Notification(
        event="dead",
        url=notify.url,
        team="t",
        job_id="A",
        job_name="a",
        run_id="r",
        attempt=1,
        at_ms=0,
        signing_secret="s3cret",
    )
    assert repr(notification) == "Notification(0, dead of r, 0 tries)"
    secrets = {"headers": {"X": "s3cret"}, "body": "s3cret", "signing_secret": "s3cret"}
    assert repr(http(url="https://me:s3cret@a/hook?token=s3cret", **secrets)) == "HttpTarget(POST a/hook)"
