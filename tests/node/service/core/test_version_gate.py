"""Commands that need a newer cluster version."""

from __future__ import annotations

import asyncio
from typing import Annotated

import pytest

from node.interface.errors import Conflict, Unavailable
from node.interface.jobs import JobName, JobPut
from statemachine.model.cluster_version import VERSION_MAX, VERSION_MIN, since
from statemachine.model.targets import HttpTarget
from statemachine.protocol.codec import encode_command
from statemachine.protocol.commands import Redrive
from statemachine.store.tables import VERSIONS_KEY
from tests.support.node.fixtures import LiveNode
from tests.support.node.jobs import job_request
from tests.support.node.leader import open_session
from tests.support.statemachine.driver import set_version
from tests.support.statemachine.workers import open_worker, worker_token


class NewerRedrive(Redrive, frozen=True, kw_only=True, tag="redrive"):
    force: Annotated[bool, since(VERSION_MAX)] = False


async def propose_newer(idle: LiveNode) -> str:
    return (await idle.service.jobs._proposer.propose(NewerRedrive(now_ms=1000, run_id="r", force=True))).code


async def test_new_field_waits_for_the_version_to_rise(idle: LiveNode) -> None:
    set_version(idle.log.machine, VERSION_MIN)
    proposing = asyncio.create_task(propose_newer(idle))
    while not idle.log.commands:  # noqa: ASYNC110
        await asyncio.sleep(0.01)
    set_version(idle.log.machine)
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
    set_version(idle.log.machine, VERSION_MIN)
    old_worker = worker_token(), open_worker("w1", version_max=VERSION_MIN)
    idle.log.apply([open_session("n1", version_max=VERSION_MAX), *map(encode_command, old_worker)])
    with pytest.raises(Conflict, match="Upgrade or stop the workers"):
        await propose_newer(idle)


async def test_new_field_is_rejected_while_a_member_is_outdated(idle: LiveNode) -> None:
    set_version(idle.log.machine, VERSION_MIN)
    idle.log.apply([open_session("n1", version_max=VERSION_MIN)])
    with pytest.raises(Conflict, match="Upgrade these nodes first: n1"):
        await propose_newer(idle)


async def test_run_values_are_rejected_while_a_member_is_outdated(idle: LiveNode) -> None:
    set_version(idle.log.machine, 4)
    idle.log.apply([open_session("n1", version_max=4)])
    with pytest.raises(Conflict) as caught:
        await idle.service.jobs.create(job_request("a", target=HttpTarget(url="http://a/${run:id}")))
    assert [error.path for error in caught.value.errors] == ["target"]
    await idle.service.jobs.create(job_request("a", target=HttpTarget(url="http://a/", body="${run:-x}")))


async def test_a_dry_run_uses_the_cluster_version(idle: LiveNode) -> None:
    set_version(idle.log.machine, 4)
    idle.log.apply([open_session("n1", version_max=4)])
    async with idle.service.dry_runs.open() as dry_run:
        await dry_run.validate_job(job_request("a"))
        with pytest.raises(Conflict) as caught:
            await dry_run.validate_job(job_request("a", group="db"))
    assert [error.path for error in caught.value.errors] == ["group"]


async def test_put_by_name_works_while_a_member_is_outdated(idle: LiveNode) -> None:
    set_version(idle.log.machine, 4)
    idle.log.apply([open_session("n1", version_max=4)])
    for version, year in enumerate((2100, 2101), start=1):
        job = job_request("a", schedule=None, run_at=f"{year}-01-01T00:00:00Z", after_completion="delete")
        put = JobPut(job=JobName(job.team, "a"), request=job, idempotency_key=str(year))
        assert (await idle.service.jobs.put(put)).view.job.version == version


async def test_rejected_pause_names_the_field_of_the_request(idle: LiveNode) -> None:
    set_version(idle.log.machine, 4)
    idle.log.apply([open_session("n1", version_max=4)])
    job = await idle.service.jobs.create(job_request("a"))
    with pytest.raises(Conflict) as caught:
        await idle.service.jobs.pause(job.job_id, until="1h")
    assert [error.path for error in caught.value.errors] == ["until"]
