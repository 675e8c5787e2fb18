"""Commands that need a newer cluster version."""

import asyncio
from typing import Annotated

import pytest

from node.interface.errors import Conflict, Unavailable
from scripts.next_build import NEXT_VERSION
from statemachine.model.cluster_version import VERSION_MAX, since
from statemachine.protocol.codec import encode_command
from statemachine.protocol.commands import Redrive
from statemachine.store.tables import VERSIONS_KEY
from tests.support.next_version import NEWER_NOTIFY
from tests.support.node.fixtures import LiveNode
from tests.support.node.jobs import job_request
from tests.support.node.leader import open_session
from tests.support.statemachine.driver import set_version
from tests.support.statemachine.workers import open_worker, worker_token

pytestmark = pytest.mark.usefixtures("next_version")


class NewerRedrive(Redrive, frozen=True, kw_only=True, tag="redrive"):
    until_ms: Annotated[int, since(NEXT_VERSION)] = 0


async def propose_newer(idle: LiveNode) -> str:
    return (await idle.service.jobs._proposer.propose(NewerRedrive(now_ms=1000, run_id="r", until_ms=1))).code


async def test_new_field_waits_for_the_version_to_rise(idle: LiveNode) -> None:
    proposing = asyncio.create_task(propose_newer(idle))
    while not idle.log.commands:  # noqa: ASYNC110
        await asyncio.sleep(0.01)
    set_version(idle.log.machine, NEXT_VERSION)
    assert await proposing == "unknown_run"


async def test_new_cluster_asks_for_a_retry_instead_of_an_upgrade(
    idle: LiveNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.service.core.proposer.STARTUP_WAIT_S", 0)
    with idle.log.machine.begin(write=True) as state:
        state.delete(VERSIONS_KEY, db=state.tables.meta)
    with pytest.raises(Unavailable, match="still starting"):
        await idle.service.jobs.create(job_request("a", group="db"))


async def test_new_field_is_rejected_while_a_worker_is_outdated(
    idle: LiveNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.service.core.proposer.STARTUP_WAIT_S", 0)
    old_worker = worker_token(), open_worker("w1", version_max=VERSION_MAX)
    idle.log.apply([open_session("n1", version_max=NEXT_VERSION), *map(encode_command, old_worker)])
    with pytest.raises(Conflict, match="Upgrade or stop the workers"):
        await propose_newer(idle)


async def test_new_field_is_rejected_while_a_member_is_outdated(idle: LiveNode) -> None:
    idle.log.apply([open_session("n1", version_max=VERSION_MAX)])
    with pytest.raises(Conflict, match="Upgrade these nodes first: n1") as caught:
        await propose_newer(idle)
    assert [error.path for error in caught.value.errors] == ["until"]


async def test_a_dry_run_uses_the_cluster_version(idle: LiveNode) -> None:
    idle.log.apply([open_session("n1", version_max=VERSION_MAX)])
    async with idle.service.dry_runs.open() as dry_run:
        await dry_run.validate_job(job_request("a"))
        with pytest.raises(Conflict) as caught:
            await dry_run.validate_job(job_request("a", notify=NEWER_NOTIFY))
    assert [error.path for error in caught.value.errors] == ["notify"]
