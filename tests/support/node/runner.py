"""Claims, attempts and fakes for testing the runner."""

import asyncio
from dataclasses import dataclass, field
from pathlib import Path

from executor.base.interface import Assignment, Outcome, OutcomeKind, OutputSink
from executor.base.output_limits import OutputLimits
from node.base.encryption import SecretCipher
from node.base.keyring import KeyStore
from node.runlogs.live_log import LiveFiles, LiveLog
from node.runner.assignment import ClaimedAttempt, Definition
from node.runner.buffered_log import BufferedLog
from node.runner.target_secrets import TargetSecrets
from statemachine.model.records import Job
from statemachine.model.targets import HttpTarget, Target
from statemachine.protocol.commands import AbandonCause
from statemachine.protocol.events import RunClaimed
from tests.support.node.fake_secrets import FakeSecrets

NO_SECRETS = TargetSecrets(FakeSecrets(), SecretCipher(KeyStore()))
DONE = Outcome(kind=OutcomeKind.SUCCEEDED)


def claim(
    run_id: str = "r1",
    *,
    token: int = 1,
    release_ms: int = 1000,
    job_id: str = "j",
    version: int = 1,
    session: int = 1,
    priority: int = 5,
    team: str = "t",
) -> RunClaimed:
    return RunClaimed(
        run_id=run_id,
        job_id=job_id,
        job_version=version,
        session=session,
        token=token,
        attempt=1,
        attempts_max=4,
        priority=priority,
        team=team,
        due_ms=release_ms,
        release_ms=release_ms,
    )


@dataclass
class RecordingSink:
    """An AttemptSink and AttemptLogs that records its calls."""

    intents: list[str] = field(default_factory=list)
    began: list[str] = field(default_factory=list)
    start_times: list[tuple[str, int]] = field(default_factory=list)
    lasted: list[tuple[str, int]] = field(default_factory=list)
    losses: list[tuple[str, AbandonCause]] = field(default_factory=list)
    misses: list[str] = field(default_factory=list)
    finished: list[tuple[str, OutcomeKind]] = field(default_factory=list)
    outputs: list[tuple[str, bytes]] = field(default_factory=list)
    log_bytes: list[int | None] = field(default_factory=list)
    has_ended: asyncio.Event = field(default_factory=asyncio.Event)

    def commit_start(self, attempt: ClaimedAttempt) -> None:
        self.intents.append(attempt.claim.run_id)

    def started(self, attempt: ClaimedAttempt, started_ms: int) -> None:
        self.began.append(attempt.claim.run_id)

    def observe_start(self, attempt: ClaimedAttempt, started_ms: int) -> None:
        self.start_times.append((attempt.claim.run_id, started_ms))

    def missed(self, claim: RunClaimed) -> None:
        self.misses.append(claim.run_id)

    def crashed(self, claim: RunClaimed, error: Exception) -> None:
        self.finished.append((claim.run_id, OutcomeKind.FAILED))

    def still_running(self, attempt: ClaimedAttempt, started_ms: int) -> None:
        self.lasted.append((attempt.claim.run_id, started_ms))

    def lost(self, claim: RunClaimed, cause: AbandonCause) -> None:
        self.losses.append((claim.run_id, cause))

    def open(self, run_id: str, attempt: int, team: str) -> LiveLog:
        return LiveLog(run_id, attempt, LiveFiles(Path("/nowhere"), "x"), OutputLimits(1))

    def close(self, log: LiveLog) -> int | None:
        log.end()
        self.outputs.append((log.run_id, log.contents_in_memory().text()))
        return log.total_bytes or None

    def ended(
        self, attempt: ClaimedAttempt, outcome: Outcome, started_ms: int, finished_ms: int, log: BufferedLog
    ) -> None:
        self.finished.append((attempt.claim.run_id, outcome.kind))
        self.log_bytes.append(log.close())
        self.has_ended.set()


@dataclass
class GatedExecutor:
    """An executor whose attempts finish when the test calls `let`."""

    open: dict[str, asyncio.Event] = field(default_factory=dict)
    killed: list[str] = field(default_factory=list)

    async def run(self, assignment: Assignment, output: OutputSink) -> Outcome:
        output.write(b"began\n")
        gate = self.open.setdefault(assignment.run_id, asyncio.Event())
        try:
            await gate.wait()
        except asyncio.CancelledError:
            self.killed.append(assignment.run_id)
            raise
        if assignment.run_id == "broken":
            raise RuntimeError("an executor that raises")
        return DONE

    async def close(self) -> None:
        return None

    async def let(self, run_id: str) -> None:
        self.open[run_id].set()
        await settle()


@dataclass
class Clock:
    now_s: float = 100.0

    def wall_ms(self) -> int:
        return round(self.now_s * 1000)

    def monotonic(self) -> float:
        return self.now_s

    def boottime(self) -> float:
        return self.now_s


async def settle() -> None:
    for _ in range(5):
        await asyncio.sleep(0)


def claimed(run_id: str, target: Target | None = None, *, priority: int = 5, session: int = 1) -> ClaimedAttempt:
    job = Job(job_id="j", name="a", team="t", target=target or HttpTarget(url="http://a/"), created_ms=0, updated_ms=0)
    kind = str((target or HttpTarget(url="http://a/")).__struct_config__.tag)
    one = claim(run_id, priority=priority, session=session)
    return ClaimedAttempt(
        claim=one, definition=Definition(job=job, target={"type": kind}), args=b"null", api_urls=("http://n1",)
    )
