"""The audit log."""

from typing import Any

from msgspec.structs import replace

from statemachine.access.audit_actions import action_in, verb_in
from statemachine.model import limits
from statemachine.model.groups import GroupSpec
from statemachine.model.records import AuditEntry, Calendar, Secret, Team, Token
from statemachine.protocol import commands as c
from statemachine.protocol.codec import encode_command
from tests.support.statemachine.driver import NOW_MS, VERSION, Driver, a_job, fire, put_job, tick


def audited(driver: Driver, command: c.Command, *, now_ms: int = NOW_MS) -> Any:
    outer = c.Audited(now_ms=now_ms, caller_id="T1", caller="ci", address="10.0.0.9", command=encode_command(command))
    return driver.apply(outer).reply


def entries(driver: Driver) -> list[AuditEntry]:
    with driver.read_view() as view:
        return list(view.audit_entries())


def last(driver: Driver) -> AuditEntry:
    return entries(driver)[0]


def summary(entry: AuditEntry) -> tuple[Any, ...]:
    return entry.verb, entry.about, entry.name, entry.team, entry.version_before, entry.version_after, entry.code


def test_a_change_is_applied_and_recorded_together(driver: Driver) -> None:
    assert audited(driver, put_job("A", name="report", team="red")).code == "ok"
    entry = last(driver)
    assert summary(entry) == ("create_job", "A", "report", "red", None, 1, "ok")
    assert (entry.caller_id, entry.caller, entry.address, entry.at_ms) == ("T1", "ci", "10.0.0.9", NOW_MS)
    with driver.read_view() as view:
        assert view.job("A") is not None


def test_unwrapped_commands_are_not_recorded(driver: Driver) -> None:
    driver.put("A")
    assert entries(driver) == []


def test_a_rejected_command_is_recorded(driver: Driver) -> None:
    driver.put("A")
    assert audited(driver, put_job("B", name="job A")).code == "name_taken"
    assert summary(last(driver)) == ("create_job", "B", "job A", "t", None, None, "name_taken")


def test_a_rejection_after_which_the_node_reads_again_is_not_recorded(driver: Driver) -> None:
    driver.put("A")
    now, put = {"now_ms": NOW_MS}, replace(put_job("B", name="job A"), is_put=True)
    for command in (
        c.DeleteJob(**now, job_id="A", expected_version=7),
        c.DeleteJob(**now, job_id="B", expected_version=1),
        put_job("B", version=2),
        put,
        c.CancelRun(**now, run_id="x"),
    ):
        assert audited(driver, command).code != "ok"
    audited(driver, c.CreateJobs(**now, creates=(put,)))
    assert entries(driver) == []


def test_a_repeated_create_of_a_deleted_job_is_recorded_as_refused(driver: Driver) -> None:
    driver.put("A", key="k")
    driver.apply(c.DeleteJob(now_ms=NOW_MS, job_id="A"))
    audited(driver, put_job("B", key="k", name="job A"))
    assert last(driver).code == "already_deleted"


def test_a_pause_of_a_group_and_its_new_limit_have_an_entry_each(driver: Driver) -> None:
    for spec in (GroupSpec(), GroupSpec(paused=True), GroupSpec(max_concurrent=1)):
        audited(driver, c.PutGroup(now_ms=NOW_MS, team="t", name="g", spec=spec))
    assert [entry.verb for entry in entries(driver)] == ["resume_group", "put_group", "pause_group", "put_group"]


def test_a_session_is_recorded_as_a_sign_in_and_out(driver: Driver) -> None:
    token = Token(token_id="sso-1", name="sso:a", role="viewer", person="T1", roles={"t": "viewer"}, digest=b"d" * 32)
    audited(driver, c.CreateToken(now_ms=NOW_MS, token=token))
    audited(driver, c.RevokeToken(now_ms=NOW_MS, token_id="sso-1"))
    assert [(entry.verb, entry.code) for entry in entries(driver)] == [("sign_out", "ok"), ("sign_in", "ok")]


def test_entries_of_earlier_releases_have_an_action_and_keep_their_verb() -> None:
    for verb, version, action in (
        ("put_job", None, "create_job"),
        ("put_job", 1, "update_job"),
        ("delete_team", 1, "reset_team"),
        ("put_group", 1, "put_group"),
    ):
        entry = AuditEntry(number=1, at_ms=1, caller_id="T", caller="ci", address="", verb=verb, version_before=version)
        assert (action_in(entry), verb_in(entry)) == (action, verb)


def test_a_delete_records_the_previous_job(driver: Driver) -> None:
    driver.put("A")
    audited(driver, c.DeleteJob(now_ms=NOW_MS, job_id="A"))
    assert summary(last(driver)) == ("delete_job", "A", "job A", "t", 1, None, "ok")


def test_an_idempotent_repeat_records_the_original_job(driver: Driver) -> None:
    driver.put("A", key="k")
    assert audited(driver, put_job("B", key="k", name="job A")).code == "existing"
    assert last(driver).about == "A"


def test_each_command_records_its_subject(driver: Driver) -> None:
    driver.put("A", max_retries=0)
    driver.put("B")
    run = c.RunNow(now_ms=NOW_MS, job_id="A", nonce="n")
    run_id = str(audited(driver, run).run_id)
    assert summary(last(driver)) == ("run_now", run_id, "job A", "t", 1, 1, "ok")
    now = {"now_ms": NOW_MS}
    token = Token(token_id="T", name="ci", role="viewer", team="t", digest=b"d" * 32)
    begin = c.StartBackfill(**now, backfill_id="b", job_id="B", from_ms=1, to_ms=9)
    cases: list[tuple[c.Command, tuple[Any, ...]]] = [
        (c.CancelRun(**now, run_id=run_id), ("cancel_run", run_id, "job A", "t", None, None, "ok")),
        (c.Redrive(**now, run_id=run_id), ("redrive", run_id, "job A", "t", None, None, "illegal_state")),
        (c.PauseJob(**now, job_id="A", expected_version=1), ("pause_job", "A", "job A", "t", 1, 2, "ok")),
        (begin, ("start_backfill", "b", "job B", "t", 1, 1, "ok")),
        (c.CancelBackfill(**now, backfill_id="b"), ("cancel_backfill", "b", None, "t", None, None, "ok")),
        (
            c.CancelBackfill(**now, backfill_id="c"),
            ("cancel_backfill", "c", None, None, None, None, "unknown_backfill"),
        ),
        (c.PutTeam(**now, team=Team(team="t")), ("put_team", "t", None, "t", None, 1, "ok")),
        (c.DeleteTeam(**now, team="t"), ("reset_team", "t", None, "t", 1, None, "ok")),
        (c.PutGroup(**now, team="t", name="g", spec=GroupSpec()), ("put_group", "g", None, "t", None, 1, "ok")),
        (c.DeleteGroup(**now, team="t", name="g"), ("delete_group", "g", None, "t", 1, None, "ok")),
        (c.PutCalendar(**now, calendar=Calendar(name="x")), ("put_calendar", "x", None, None, None, 1, "ok")),
        (c.DeleteCalendar(**now, name="x"), ("delete_calendar", "x", None, None, 1, None, "ok")),
        (c.CreateToken(**now, token=token), ("create_token", "T", "ci", "t", None, None, "ok")),
        (c.RevokeToken(**now, token_id="T"), ("revoke_token", "T", "ci", "t", None, None, "ok")),
        (
            c.UseJoinToken(**now, token_id="T", node="n2", raft="b:1", machine="m"),
            ("use_join_token", "n2", None, None, None, None, "unknown_token"),
        ),
        (c.RevokeToken(**now, token_id="T"), ("revoke_token", "T", None, None, None, None, "unknown_token")),
        (
            c.PutSecret(**now, secret=Secret(team="t", name="k", sealed=b"s"), expected_version=0),
            ("put_secret", "k", None, "t", None, 1, "ok"),
        ),
        (c.DeleteSecret(**now, team="t", name="k"), ("delete_secret", "k", None, "t", 1, None, "ok")),
        (c.DeleteSecret(**now, team="t", name="k"), ("delete_secret", "k", None, "t", None, None, "unknown_secret")),
        (c.NoteAction(**now, verb="drain", about="n1"), ("drain", "n1", None, None, None, None, "ok")),
        (fire(tick(5000)), ("fire", "", None, None, None, None, "ok")),
    ]
    for command, expected in cases:
        audited(driver, command)
        assert summary(last(driver)) == expected


def test_oversized_names_are_truncated(driver: Driver) -> None:
    for command in (
        c.PutJob(now_ms=NOW_MS, job=a_job("A" * 600, name="n" * 600, team="t" * 600)),
        c.PutTeam(now_ms=NOW_MS, team=Team(team="t" * 600)),
        c.PutCalendar(now_ms=NOW_MS, calendar=Calendar(name="c" * 600)),
        c.PutCalendar(now_ms=NOW_MS, calendar=Calendar(name="")),
        c.PutSecret(now_ms=NOW_MS, secret=Secret(team="t", name="s" * 600, sealed=b"s"), expected_version=0),
    ):
        assert audited(driver, command).code == "malformed"
        entry = last(driver)
        assert len(entry.about) <= limits.NAME_LENGTH_MAX
        assert len(entry.name or "") <= limits.NAME_LENGTH_MAX
    assert len(entries(driver)) == 5


def test_a_nested_or_undecodable_command_is_rejected_and_not_recorded(driver: Driver) -> None:
    inner = c.Audited(now_ms=1, caller_id="T1", caller="ci", address="", command=encode_command(put_job()))
    assert audited(driver, inner).code == "malformed"
    outer = c.Audited(now_ms=1, caller_id="T1", caller="ci", address="", command=VERSION + b"nonsense")
    assert driver.apply(outer).reply.code == "malformed"
    assert entries(driver) == []


def test_expired_entries_are_pruned_two_at_a_time(driver: Driver) -> None:
    for _ in range(3):
        audited(driver, c.NoteAction(now_ms=NOW_MS, verb="old"))
    later_ms = NOW_MS + limits.AUDIT_KEPT_MS
    audited(driver, c.NoteAction(now_ms=later_ms, verb="new"), now_ms=later_ms)
    assert [entry.verb for entry in entries(driver)] == ["new", "old"]


def test_entries_are_listed_newest_first(driver: Driver) -> None:
    for number in range(4):
        audited(driver, c.NoteAction(now_ms=NOW_MS, verb=f"v{number}"))
    with driver.read_view() as view:
        assert [entry.number for entry in view.audit_entries(before=3)] == [2, 1]
        assert list(view.audit_entries(before=1)) == []


def test_entries_do_not_contain_job_args(driver: Driver) -> None:
    audited(driver, put_job("A", args=b'"hunter2"'))
    assert b"hunter2" not in b"".join(driver.table("audit").values())
