"""One sample of every command."""

from statemachine.dead.causes import dead_run_of
from statemachine.model.groups import GroupSpec
from statemachine.model.records import (
    AttemptOutcome,
    Calendar,
    DigestReport,
    SealingPass,
    Secret,
    Team,
    TickCheck,
    Token,
)
from statemachine.model.targets import HttpTarget
from statemachine.model.timekeeping import ClockJump
from statemachine.protocol import commands as c
from statemachine.protocol.codec import (
    encode,
    encode_command,
)
from tests.support.statemachine.driver import a_job, fire, open_session, put_job, skipped, tick
from tests.support.statemachine.history import DEAD_RUN, a_file

HTTP_JOB = a_job(
    target=HttpTarget(url="http://a/", headers={"X-Env": "prod", "A": "ä"}), labels={"z": "1", "a": "2"}, timeout_s=1.5
)
COMMANDS: list[c.Command] = [
    put_job(key="k"),
    c.PutJob(now_ms=1, job=HTTP_JOB),
    c.CreateJobs(now_ms=1, creates=(put_job(key="k:1"), put_job("B"))),
    c.DeleteJob(now_ms=1, job_id="A"),
    c.ChangeJobs(now_ms=1, changes=(c.PauseJob(now_ms=1, job_id="B"), c.DeleteJob(now_ms=1, job_id="B"))),
    c.ReleaseQuarantine(now_ms=1, job_id="A"),
    c.ReportStall(now_ms=1, run_id="A", reason="stalled"),
    c.PauseJob(now_ms=1, job_id="A", reason="why", expected_version=1, idempotency_key="k"),
    c.ResumeJob(now_ms=1, job_id="A", expected_version=2, first_due_ms=9, skip=skipped(5, 8, 3, "paused")),
    c.StartBackfill(now_ms=1, backfill_id="b", job_id="A", from_ms=1, to_ms=9, args=b"1", idempotency_key="k"),
    c.StepBackfill(
        now_ms=1, node="n1", epoch=1, backfill_id="b", job_version=1, expected_ms=1, due_ms=(1, 2), next_ms=None
    ),
    c.CancelBackfill(now_ms=1, backfill_id="b", reason="why"),
    c.PutCalendar(now_ms=1, calendar=Calendar(name="x", tz="UTC", spans=((1, 2),)), expected_version=0),
    c.PutGroup(now_ms=1, team="t", name="g", spec=GroupSpec(max_concurrent=1, max_per_s=0.5)),
    c.DeleteGroup(now_ms=1, team="t", name="g"),
    c.WakeGroups(now_ms=1),
    c.WalkRuns(now_ms=1, job_ids=("A",)),
    c.PollTasks(now_ms=1, team="t", application="shop", worker="w", tasks=("a",), sequence=1, capacity=1),
    c.RegisterRelease(now_ms=1, team="t", application="shop", release="1", tasks={"a": 2}),
    c.PauseTask(now_ms=1, team="t", application="shop", task="a", reason="why"),
    c.ResumeTask(now_ms=1, team="t", application="shop", task="a"),
    c.DeleteApplication(now_ms=1, team="t", application="shop"),
    c.DeleteCalendar(now_ms=1, name="x"),
    c.RunNow(now_ms=1, job_id="A", nonce="n", args=b"1"),
    fire(tick(5000, 6000, skips=(skipped(5001, 5999, 3),))),
    c.Release(now_ms=1, run_id="000000001388-A", token=0),
    c.Start(now_ms=1, run_id="000000001388-A", token=1, started_ms=2),
    c.Finish(
        now_ms=1,
        run_id="r",
        token=1,
        outcome=AttemptOutcome.FAILED,
        detail="no",
        started_ms=1,
        finished_ms=2,
        status=-9,
    ),
    c.Withdraw(now_ms=1, run_id="r", token=1),
    c.FinishUnsent(now_ms=1, run_id="r", token=1, outcome=AttemptOutcome.FAILED, started_ms=1, finished_ms=2),
    c.FinishFailed(
        now_ms=1, run_id="r", token=1, outcome=AttemptOutcome.FAILED, started_ms=1, finished_ms=2, answer="outage"
    ),
    c.Abandon(now_ms=1, run_id="r", token=1, cause="node_drained"),
    c.Detach(now_ms=1, run_id="r", token=1, started_ms=1, left_ms=9, heartbeat_ms=5, backoff_ms=3),
    c.Heartbeat(now_ms=1, run_id="r", token=1, progress="half"),
    c.Complete(now_ms=1, run_id="r", token=1, outcome=AttemptOutcome.FAILED, detail="no", retry_at_ms=2),
    c.Deadline(now_ms=1, run_id="r", at_ms=5),
    c.Redrive(now_ms=1, run_id="r"),
    c.DismissRun(now_ms=1, run=dead_run_of(DEAD_RUN), sequence=0),
    c.DismissRuns(now_ms=1, team="t", job_id="A", cause="timeout", as_of=1),
    c.CancelRun(now_ms=1, run_id="r", reason="typo"),
    open_session("n1", 1, slots=1, ahead=2),
    c.RenewSession(
        now_ms=1,
        node="n1",
        incarnation=1,
        renewal=2,
        draining=True,
        digest=DigestReport(index=0, digest=b""),
    ),
    c.SetClock(now_ms=1, jump=ClockJump(offset_ms=60_000, since_ms=1, accept_ms=2), synced=("n1",)),
    c.AcceptClock(now_ms=1),
    c.SuspectSession(now_ms=1, node="n1", incarnation=1, renewal=2),
    c.ExpireSession(now_ms=1, node="n1", incarnation=1, renewal=2),
    c.ExpireLeases(now_ms=1, node="n1", incarnation=1, renewal=2, run_ids=("r",)),
    c.WorkerRequest(
        now_ms=1,
        node="w1",
        token_id="T",
        http="n1:8101",
        command=encode_command(open_session("w1", 1, slots=1, ahead=2)),
    ),
    c.RenewWorkers(
        now_ms=1,
        http="n1:8101",
        renewals=(c.WorkerRenewal(node="w1", token_id="T", incarnation=1, renewal=1, wall_ms=1),),
    ),
    c.RetireMember(now_ms=1, node="n1", incarnation=1),
    c.ForgetWorkers(now_ms=1, sessions=(("w1", 1),)),
    c.PruneRuns(now_ms=1, items=(c.PruneItem(job_id="A", version=1, run_ids=("r",), job=True),)),
    c.Repair(now_ms=1, items=(c.RepairItem(table="timers", key=b"k"),)),
    c.Reschedule(
        now_ms=1,
        items=(c.RescheduleItem(job_id="A", version=1, action="move", stored_ms=2, next_ms=3, run_ids=("r",)),),
        checked=TickCheck(epoch=1, tzdata="2026a"),
    ),
    c.ReportNotification(now_ms=1, at_ms=2, number=3, error="no"),
    c.AssignBuckets(now_ms=1, moves=(c.BucketMove(bucket=1, expected_epoch=0, node=None),)),
    c.RaiseVersion(now_ms=1, version=1, members=("n1",)),
    c.PutTeam(now_ms=1, team=Team(team="t", max_concurrent=2, max_jobs=3), expected_version=0),
    c.DeleteTeam(now_ms=1, team="t"),
    c.CreateToken(now_ms=1, token=Token(token_id="T", name="ci", role="viewer", digest=b"d" * 32)),
    c.RevokeToken(now_ms=1, token_id="T", team="t"),
    c.UseJoinToken(now_ms=1, token_id="T", node="n2", raft="10.0.0.2:7101", machine="m"),
    c.AddDataKey(now_ms=1, secret=Secret(team="!", name="k", sealed=b"sealed")),
    c.SealRows(
        now_ms=1,
        rows=(c.SealedRow(table="teams", key=b"t", value=encode(Team(team="t")), expected_digest=b"d"),),
        place=SealingPass(after=b"t", has_found=True),
    ),
    c.ReencryptSecrets(
        now_ms=1,
        items=(c.ReencryptItem(secret=Secret(team="t", name="k", sealed=b"n", key="f"), expected_digest=b"d"),),
    ),
    c.PutSecret(now_ms=1, secret=Secret(team="t", name="k", sealed=b"s"), expected_version=0),
    c.DeleteSecret(now_ms=1, team="t", name="k", expected_version=1),
    c.Audited(
        now_ms=1, caller_id="T", caller="ci", address="::1", command=encode_command(c.Redrive(now_ms=1, run_id="r"))
    ),
    c.RaiseAlarm(now_ms=1, node="n1", raised_ms=1, reason="r", rebuilt=True),
    c.ClearAlarm(now_ms=1, node="n1"),
    c.PauseCluster(now_ms=1, reason="r"),
    c.ResumeCluster(now_ms=1, skip_missed=True),
    c.ChangeHistoryFiles(now_ms=1, sequence=0, added=a_file()),
    c.ArchiveRuns(now_ms=1, file=a_file(), runs=(("000000000001-j", 0),)),
    c.RestoreRun(now_ms=1, run=DEAD_RUN, sequence=1),
    c.ClaimBackup(now_ms=1, node="n1", due_ms=0),
    c.ReportBackup(now_ms=1, node="n1", due_ms=0, location="/backups/a", size_bytes=5),
    c.NoteAction(now_ms=1, verb="drain", about="n1"),
]
