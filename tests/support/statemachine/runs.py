"""Shorthand for tests that create, dispatch and finish runs."""

from typing import Any

from msgspec.structs import replace

from statemachine.model.job_spec import Notify
from statemachine.model.records import AttemptOutcome, RunKind, Team
from statemachine.protocol.commands import Finish, PutTeam, RunNow
from statemachine.protocol.events import RunClaimed
from statemachine.store.keys import run_id_of
from tests.support.statemachine.driver import NOW_MS, Driver, Outcome, fire, open_session, tick

SECOND = 1000
NOTIFY = Notify(url="http://a")


def run_now(job_id: str, nonce: str, now_ms: int = NOW_MS) -> RunNow:
    return RunNow(now_ms=now_ms, job_id=job_id, nonce=nonce)


def manual(job_id: str, nonce: str, due_ms: int = NOW_MS) -> str:
    """Return the id of a manual run."""
    return run_id_of(job_id, due_ms, RunKind.MANUAL, nonce)


def claims(outcome: Outcome) -> list[tuple[str, str]]:
    """Return (node, run id) for each new claim."""
    return [(node, event.run_id) for node, event in outcome.sent(RunClaimed)]


def teams_of(driver: Driver, outcome: Outcome) -> list[str]:
    """Return the team of each new claim."""
    return [driver.run(run_id).team for _, run_id in claims(outcome)]


def finish(run_id: str, outcome: AttemptOutcome = AttemptOutcome.SUCCEEDED, token: int = 1) -> Finish:
    times = {"now_ms": NOW_MS, "started_ms": NOW_MS, "finished_ms": NOW_MS, "retry_at_ms": NOW_MS}
    return Finish(run_id=run_id, token=token, outcome=outcome, **times)


def open_node(driver: Driver, node: str = "n1", *, incarnation: int = 1, slots: int = 10, **fields: Any) -> Outcome:
    return driver.apply(replace(open_session(node, incarnation, slots=slots, ahead=slots), **fields))


def set_team(driver: Driver, name: str = "t", **fields: Any) -> Outcome:
    return driver.apply(PutTeam(now_ms=NOW_MS, team=Team(team=name, **fields)))


def die(
    driver: Driver, job_id: str, *, due_ms: int = NOW_MS + SECOND, team: str = "t", notify: Notify | None = NOTIFY
) -> None:
    """Create a job with one dead run."""
    driver.put(job_id, team=team, max_retries=0, notify=notify, first_due_ms=due_ms)
    driver.apply(fire(tick(due_ms, None, job_id=job_id)))
    driver.apply(finish(run_id_of(job_id, due_ms), AttemptOutcome.FAILED))
