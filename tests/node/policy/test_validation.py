"""Validation of job requests and their conversion to stored jobs."""

from typing import Any

import msgspec
import pytest

from node.interface.errors import Invalid
from node.policy.timeline import schedule_of
from node.policy.validation import admit, parse_args
from statemachine.jobs.validation import job_error
from statemachine.model.job_spec import TIMEOUT_S_MAX, JobRequest, Notify
from statemachine.model.limits import ARGS_BYTES_MAX
from statemachine.model.targets import HttpTarget, KubernetesTarget, NoopTarget

NOW_MS = 1_796_004_000_000  # 2026-11-30T02:00:00Z
JOB_ID = "01JDAAAAAAAAAAAAAAAAAAAAAA"


def request(**fields: Any) -> JobRequest:
    body = {"name": "nightly", "schedule": "0 2 * * *", "tz": "Europe/Berlin", "target": NoopTarget()} | fields
    return JobRequest(**body)


def rejected(**fields: Any) -> dict[str, str]:
    """Return the error message for each rejected field."""
    with pytest.raises(Invalid) as caught:
        admit(request(**fields), job_id=JOB_ID, now_ms=NOW_MS)
    return {error.path: error.message for error in caught.value.errors}


def test_request_becomes_a_job_that_the_state_machine_accepts() -> None:
    job = admit(request(args={"b": [1, "ü"]}, labels={"app": "x"}), job_id=JOB_ID, now_ms=NOW_MS)
    assert job_error(job) is None
    assert (job.job_id, job.expressions, job.tz, job.version) == (JOB_ID, ("0 2 * * *",), "Europe/Berlin", 1)
    assert (job.created_ms, job.updated_ms) == (NOW_MS, NOW_MS)
    assert job.args == '{"b":[1,"ü"]}'.encode()
    assert job.first_due_ms == NOW_MS + 23 * 3_600_000, "02:00 in Berlin is 01:00 in UTC, an hour ago"
    assert job.misfire_policy == "skip"


def test_first_tick_matches_the_ticker() -> None:
    """See dkron#1031."""
    job = admit(request(schedule="H * * * *"), job_id=JOB_ID, now_ms=NOW_MS)
    assert job.first_due_ms == schedule_of(job).next(NOW_MS)


def test_schedule_list_is_stored_in_order() -> None:
    job = admit(request(schedule=["0 2 * * *", "@every 90s"]), job_id=JOB_ID, now_ms=NOW_MS)
    assert job.expressions == ("0 2 * * *", "@every 90s")


@pytest.mark.parametrize(
    "fields",
    [
        {"schedule": "0 2 * * *"},
        {"schedule": "@hourly"},
        {"schedule": ["@every 5s", "* * * * *"]},
        {"schedule": None, "run_at": "2026-12-24T18:00:00"},
        {"schedule": "@every 5s", "ends_at": "2026-12-24T18:00:00"},
    ],
)
def test_wall_clock_time_requires_a_time_zone(fields: dict[str, Any]) -> None:
    assert rejected(tz=None, **fields) == {"tz": 'a time zone is required; try "UTC"'}


@pytest.mark.parametrize(
    ("fields", "path"),
    [
        ({"schedule": "every morning"}, "schedule"),
        ({"schedule": "@every 5s", "starts_at": "soon"}, "starts_at"),
        ({"schedule": None, "run_at": "tomorrow"}, "run_at"),
        ({"schedule": None, "run_at": "2026-12-24T18:00:00+0530"}, "run_at"),
    ],
)
@pytest.mark.parametrize("tz", [None, "Mars/Olympus"])
def test_time_zone_error_does_not_hide_other_errors(fields: dict[str, Any], path: str, tz: str | None) -> None:
    assert path in rejected(tz=tz, **fields)


@pytest.mark.parametrize(
    "fields",
    [
        {"schedule": "@every 5s"},
        {"schedule": None, "run_at": "2026-12-24T18:00:00+01:00"},
        {"schedule": "@EVERY 5s", "ends_at": "2026-12-24T18:00:00Z"},
    ],
)
def test_absolute_times_need_no_time_zone(fields: dict[str, Any]) -> None:
    assert admit(request(tz=None, **fields), job_id=JOB_ID, now_ms=NOW_MS).tz == "UTC"


@pytest.mark.parametrize(("given", "number"), [("low", 2), ("normal", 5), ("high", 8), (0, 0), (9, 9)])
def test_priority_names_map_to_numbers(given: Any, number: int) -> None:
    assert admit(request(priority=given), job_id=JOB_ID, now_ms=NOW_MS).priority == number


def once(run_at: str, **fields: Any) -> dict[str, Any]:
    return {"schedule": None, "run_at": run_at} | fields


def test_one_off_job_defaults_to_run_once() -> None:
    job = admit(request(**once("2026-12-24T18:00:00")), job_id=JOB_ID, now_ms=NOW_MS)
    assert job.misfire_policy == "run_once"
    assert job.first_due_ms == job.run_at_ms == 1_798_131_600_000, "a naive run_at is read in the job's zone"
    skip = admit(request(**once("2026-12-24T18:00:00", misfire_policy="skip")), job_id=JOB_ID, now_ms=NOW_MS)
    assert skip.misfire_policy == "skip"


def test_past_run_at_is_accepted_only_within_the_misfire_grace() -> None:
    job = admit(request(**once("2026-11-30T01:59:01Z")), job_id=JOB_ID, now_ms=NOW_MS)
    assert job.first_due_ms == NOW_MS - 59_000
    message = rejected(**once("2026-11-30T01:58:59Z"))["run_at"]
    assert "61 s ago" in message and "misfire_grace_s (60)" in message
    admit(request(**once("2026-11-30T01:58:59Z", misfire_grace_s=120)), job_id=JOB_ID, now_ms=NOW_MS)


@pytest.mark.parametrize(
    ("fields", "path", "part"),
    [
        ({"name": ""}, "name", "empty"),
        ({"name": "a" * 201}, "name", "200"),
        ({"name": " a"}, "name", "whitespace"),
        ({"name": "a\nb"}, "name", "line break"),
        ({"team": ""}, "team", "empty"),
        ({"team": "a" * 65}, "team", "64"),
        ({"team": "a/b"}, "team", "letters"),
        ({"labels": {"a b": "c"}}, "labels.a b", "label name"),
        ({"labels": {"a": "c" * 257}}, "labels.a", "256"),
        ({"labels": {"a": "\x00"}}, "labels.a", "control"),
        ({"labels": {str(number): "" for number in range(33)}}, "labels", "32"),
        ({"args": "x" * ARGS_BYTES_MAX}, "args", "bytes"),
        ({"timeout_s": 0}, "timeout_s", "from"),
        ({"timeout_s": TIMEOUT_S_MAX + 1}, "timeout_s", "to 31622400"),
        ({"timeout_s": float("nan")}, "timeout_s", "from"),
        ({"max_retries": -1}, "max_retries", "from 0"),
        ({"max_retries": 10**400}, "max_retries", "to 100"),
        ({"backoff_base_s": -1.0}, "backoff_base_s", "from 0"),
        ({"backoff_multiplier": 0.5}, "backoff_multiplier", "from 1"),
        ({"backoff_max_s": float("inf")}, "backoff_max_s", "to"),
        ({"backoff_jitter": 1.5}, "backoff_jitter", "to 1"),
        ({"misfire_grace_s": -1.0}, "misfire_grace_s", "from 0"),
        ({"jitter_s": 1e9}, "jitter_s", "to"),
        ({"max_runs": 0}, "max_runs", "from 1"),
        ({"misfire_window_s": -1}, "misfire_window_s", "from 0"),
        ({"priority": 10}, "priority", "0 to 9"),
        ({"schedule": None}, "schedule", "either"),
        ({"run_at": "2027-01-01T00:00:00Z"}, "schedule", "either"),
        ({"schedule": "0 25 * * *"}, "schedule", "0-23"),
        ({"schedule": ["0 2 * * *", "61 * * * *"]}, "schedule[1]", "0-59"),
        ({"schedule": []}, "schedule", "run_at"),
        ({"tz": "Mars/Olympus"}, "tz", "such as Europe/Berlin"),
        ({"tz": ""}, "tz", 'try "'),
        (once("tomorrow"), "run_at", "RFC 3339"),
        (once("2027-01-01T00:00:00Z", starts_at="2026-12-01T00:00:00Z"), "starts_at", "recurring"),
        (once("9999-12-31T00:00:00Z"), "run_at", ""),
        ({"ends_at": "2026-11-01T00:00:00Z"}, "ends_at", "no tick"),
        ({"starts_at": "2026-12-02T00:00:00Z", "ends_at": "2026-12-01T00:00:00Z"}, "ends_at", "before starts_at"),
        ({"starts_at": "soon"}, "starts_at", "RFC 3339"),
        ({"starts_at": "7000-01-01T00:00:00Z"}, "starts_at", "too far"),
        ({"ends_at": "7000-01-01T00:00:00Z"}, "ends_at", "too far"),
        ({"exclude_calendars": ["days", "x" * 500]}, "exclude_calendars[1]", "64"),
        ({"exclude_calendars": ["a\0b"]}, "exclude_calendars[0]", "letters"),
        ({"target": HttpTarget(url="http://a/", headers={"X" * 5000: "a"})}, f"target.headers.{'X' * 5000}", "4096"),
        ({"target": HttpTarget(url="ftp://a/b")}, "target.url", "http"),
        ({"target": HttpTarget(url="https://")}, "target.url", "host"),
        ({"target": HttpTarget(url="http://a/", headers={"X": "a\r\nb"})}, "target.headers.X", ""),
        ({"target": HttpTarget(url="http://169.254.169.254/")}, "target.url", ""),
    ],
)
def test_invalid_field_is_named(fields: dict[str, Any], path: str, part: str) -> None:
    errors = rejected(**fields)
    assert list(errors) == [path]
    assert part in errors[path]


def test_limit_and_schedule_errors_are_reported_together() -> None:
    assert set(rejected(name="", timeout_s=0, schedule="nonsense")) == {"name", "timeout_s", "schedule"}


def test_link_local_targets_can_be_allowed() -> None:
    target = HttpTarget(url="http://169.254.169.254/")
    assert admit(request(target=target), job_id=JOB_ID, now_ms=NOW_MS, allow_link_local=True).target == target


def test_manual_run_args_have_the_same_size_limit() -> None:
    assert parse_args({"a": 1}) == b'{"a":1}'
    with pytest.raises(Invalid):
        parse_args("x" * ARGS_BYTES_MAX)


def test_stored_job_keeps_its_schedule_bounds() -> None:
    fields = {"starts_at": "2027-01-01T00:00:00Z", "ends_at": "2027-01-03T12:00:00Z", "dst_gap": "skip"}
    job = admit(request(**fields), job_id=JOB_ID, now_ms=NOW_MS)
    stored = msgspec.msgpack.decode(msgspec.msgpack.encode(job), type=type(job))
    schedule = schedule_of(stored)
    ticks = []
    at_ms: int | None = NOW_MS
    while (at_ms := schedule.next(at_ms)) is not None:
        ticks.append(at_ms)
    assert ticks[0] == job.first_due_ms
    assert len(ticks) == 3


@pytest.mark.parametrize(
    ("notify", "path", "message"),
    [
        ({"on": ("dead",)}, "notify.url", "is required"),
        ({"url": "alerts.example"}, "notify.url", "http"),
        ({"url": "http://169.254.169.254/x"}, "notify.url", "link-local"),
        ({"url": "http://a", "signing_secret": "short"}, "notify.signing_secret", "must have 16 to 256"),
        ({"url": "http://a", "signing_secret": "whsec_********"}, "notify.signing_secret", "placeholder"),
        ({"url": "http://a", "threshold": 0}, "notify.threshold", "must be from 1 to"),
        ({"url": "http://a", "silence_s": -1}, "notify.silence_s", "must be from 0 to"),
        ({"url": "http://a", "late_s": float("nan")}, "notify.late_s", "must be from 0 to"),
        ({"url": "http://a", "on": ("dead", "dead")}, "notify.on", "twice"),
    ],
)
def test_invalid_notification_settings_are_rejected(notify: dict[str, Any], path: str, message: str) -> None:
    assert message in rejected(notify=Notify(**notify))[path]


def test_job_can_disable_notifications() -> None:
    """An empty event list overrides the team's default."""
    job = admit(request(notify=Notify(on=())), job_id=JOB_ID, now_ms=NOW_MS)
    assert job.notify == Notify(on=()) and job_error(job) is None


def test_all_nodes_is_rejected_with_a_kubernetes_target() -> None:
    assert "all_nodes" in rejected(all_nodes=True, target=KubernetesTarget(namespace="a", job_template={}))


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("${run:-x} ${secret:a}", (False, False)),
        ("${run:id} $${run:previous_success_due_at}", (True, False)),
        ("${run:previous_success_due_at}", (True, True)),
    ],
)
def test_a_job_records_its_use_of_run_values(body: str, expected: tuple[bool, bool]) -> None:
    target = HttpTarget(url="http://a/", body=body)
    job = admit(request(target=target, args="${run:due}"), job_id=JOB_ID, now_ms=NOW_MS)
    assert (job.has_run_values, job.uses_previous_success) == expected


def test_run_values_are_checked() -> None:
    target, notify = HttpTarget(url="http://a/${run:due}"), Notify(url="http://a/${run:id}")
    assert list(rejected(target=target, notify=notify)) == ["target.url", "notify.url"]


@pytest.mark.parametrize("text", ["${run:id}", "${run:offset}", "$${run:id}"])
def test_text_from_before_run_values_stays_literal_until_it_is_edited(text: str) -> None:
    old = admit(request(), job_id=JOB_ID, now_ms=NOW_MS)
    before = msgspec.structs.replace(old, target=HttpTarget(url="http://a/", body=text))
    for body, expected in ((text, False), ("id=${run:id}", True)):
        update = request(target=HttpTarget(url="http://b/", body=body))
        assert admit(update, job_id=JOB_ID, now_ms=NOW_MS, before=before).has_run_values is expected
