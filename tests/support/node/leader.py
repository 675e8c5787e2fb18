"""Helpers for testing the loops that run on the leader."""

from node.base.context import NodeContext
from node.base.right_of_way import RightOfWay
from node.leader.loop import LeaderLoop
from statemachine.model.job_spec import Notify
from statemachine.model.records import AttemptOutcome, Job
from statemachine.model.targets import NoopTarget
from statemachine.protocol import commands as c
from statemachine.protocol.codec import encode_command
from statemachine.protocol.commands import OpenSession
from statemachine.store.keys import bucket_of, run_id_of
from tests.support.node.fixtures import CONFIG, LiveNode

URL = "http://alerts.example/hook"


def open_session(
    node: str, incarnation: int = 1, slots: int = 10_000, now_ms: int = 1000, version_max: int = 1
) -> bytes:
    return encode_command(
        OpenSession(
            now_ms=now_ms,
            node=node,
            incarnation=incarnation,
            http="",
            raft="",
            slots=slots,
            ahead=0,
            version="0",
            version_max=version_max,
            tzdata="t",
        )
    )


def loop_of(idle: LiveNode) -> LeaderLoop:
    return LeaderLoop(NodeContext(CONFIG, idle.log, idle.reader, idle.clock, RightOfWay(idle.clock.monotonic)))


async def run_step(loop: LeaderLoop) -> None:
    loop.step()
    await loop._tasks.wait_idle()


def create_dead_runs(
    idle: LiveNode,
    *job_ids: str,
    url: str = URL,
    secret: str | None = None,
    team: str = "t",
    to: tuple[str, ...] = (),
    follows_health: bool = False,
) -> None:
    """Create jobs whose only run fails permanently, then renew the session so that the runs are rolled up."""
    with idle.read_view() as view:
        session = view.session("n1")
    now_ms, renewal = idle.clock.wall_ms(), 0 if session is None else session.renewal
    session_fields = {"http": "", "raft": "", "slots": 1000, "ahead": 0, "version": "0", "tzdata": "t"}
    moves = tuple(c.BucketMove(bucket=bucket_of(job_id), expected_epoch=0, node="n1") for job_id in job_ids)
    notify = Notify(on=("dead", "recovered") if follows_health else ("dead",), url=url, to=to, signing_secret=secret)
    commands: list[c.Command] = [c.AssignBuckets(now_ms=now_ms, moves=moves)]
    if session is None:
        commands.insert(0, c.OpenSession(now_ms=now_ms, node="n1", incarnation=1, **session_fields))  # type: ignore[arg-type]
    for job_id in job_ids:
        job = Job(
            job_id=job_id,
            name=f"job {job_id}",
            team=team,
            target=NoopTarget(),
            max_retries=0,
            notify=notify,
            created_ms=now_ms,
            updated_ms=now_ms,
            first_due_ms=now_ms,
        )
        run = c.FireRun(due_ms=now_ms, release_ms=now_ms)
        item = c.FireItem(job_id=job_id, expected_ms=now_ms, version=1, epoch=1, runs=(run,), next_ms=None)
        commands += [c.PutJob(now_ms=now_ms, job=job), c.Fire(now_ms=now_ms, node="n1", items=(item,))]
    idle.log.apply([encode_command(command) for command in commands])
    fields = {"token": 1, "outcome": AttemptOutcome.FAILED, "started_ms": now_ms, "finished_ms": now_ms}
    ends = [c.Finish(now_ms=now_ms, run_id=run_id_of(job_id, now_ms), **fields) for job_id in job_ids]  # type: ignore[arg-type]
    idle.log.apply([encode_command(end) for end in ends])
    idle.log.apply([encode_command(c.RenewSession(now_ms=now_ms, node="n1", incarnation=1, renewal=renewal + 1))])
