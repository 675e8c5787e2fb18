"""The scheduling and outcomes of nemeses, tested with a fake cluster."""

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from chaos.live.nemeses.injector import NEMESES, Nemeses
from chaos.live.plan import FaultFailed, PlannedFault


def planned(kind: str, **fields: Any) -> PlannedFault:
    usual = {"number": 1, "at_s": 0.0, "lasts_s": 0.0, "role": "any", "part": "both", "amount": 0.0, "variant": False}
    return PlannedFault(kind=kind, **(usual | fields))


def fake_cluster(**members: Any) -> Any:
    """Return a cluster whose clock advances by a millisecond each time that it is read."""
    ticks = count()
    usual = {"nodes": {}, "workers": {}, "errors": [], "now": lambda: next(ticks) / 1000, "progress": lambda line: None}
    found = usual | members
    return SimpleNamespace(processes=found["nodes"], **found)


async def inject(cluster: Any, *kinds: str) -> Nemeses:
    nemeses = Nemeses(cluster, (), seed=1)
    for kind in kinds:
        await nemeses._start_fault(planned(kind))
    await asyncio.gather(*nemeses._active)
    return nemeses


async def test_rotations_do_not_overlap(monkeypatch: pytest.MonkeyPatch) -> None:
    lock = asyncio.Lock()

    @asynccontextmanager
    async def rotate(*_: object) -> AsyncIterator[str]:
        if lock.locked():
            raise FaultFailed("Another rotation is running")
        async with lock:
            yield "finished"

    monkeypatch.setitem(NEMESES, "rotate-secret", rotate)
    assert (await inject(fake_cluster(), *["rotate-secret"] * 3)).outcomes == {"rotate-secret": 3}


@pytest.mark.parametrize(("before", "errors"), [((), 1), (("rotate-secret",), 2), (("kill",), 0), (("wipe",), 0)])
async def test_failed_nemesis_fails_the_run_unless_another_fault_explains_it(
    monkeypatch: pytest.MonkeyPatch, before: tuple[str, ...], errors: int
) -> None:
    @asynccontextmanager
    async def nemesis(cluster: object, fault: PlannedFault, rng: object) -> AsyncIterator[str]:
        if fault.kind == "rotate-secret":
            raise FaultFailed("Timed out")
        yield "n1"

    for kind in (*before, "rotate-secret"):
        monkeypatch.setitem(NEMESES, kind, nemesis)
    cluster = fake_cluster()
    nemeses = await inject(cluster, *before, "rotate-secret")
    assert len(cluster.errors) == errors
    assert nemeses.outcomes["rotate-secret failed"] and not nemeses.outcomes["rotate-secret"]


async def test_cluster_is_resumed_when_the_run_ends_during_the_pause_request() -> None:
    paths, sent, respond = list[str](), asyncio.Event(), asyncio.Event()

    async def request(method: str, path: str, body: object) -> tuple[object, object]:
        sent.set()
        await respond.wait()
        paths.append(path)
        return {"effective": True}, {}

    http = SimpleNamespace(request=request)
    cluster = fake_cluster(nodes={"n1": None}, operations=[], wait_ready=AsyncMock(), http=lambda node: http)
    task = asyncio.create_task(inject(cluster, "pause-cluster"))
    await sent.wait()
    task.cancel()
    respond.set()
    await asyncio.wait([task])
    assert paths == ["/v1/cluster:pause", "/v1/cluster:resume"]
    assert [(op.kind, op.result) for op in cluster.operations] == [("pause_cluster", "ok"), ("resume_cluster", "ok")]


@pytest.mark.parametrize("kind", ["wipe", "corrupt", "stale-disk"])
async def test_run_that_ends_during_a_rebuild_still_requires_it(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, kind: str
) -> None:
    monkeypatch.setattr(random.Random, "uniform", lambda *_: 0.0)
    (tmp_path / "db").mkdir()
    (tmp_path / "db" / "data.mdb").touch()
    (tmp_path / "damaged").touch()
    waiting, timed_out = asyncio.Event(), asyncio.Event()

    async def wait_applied(name: str, index: int, timeout_s: float) -> bool:
        if index == 7:
            waiting.set()
            await timed_out.wait()
        return False

    node = Mock(place=Mock(data_dir=tmp_path), wait_down=AsyncMock())
    node.name = "n1"
    members = {"root": tmp_path, "leader": None, "replicas": {"n1": Mock()}, "wipe": Mock(), "applied_max": lambda: 7}
    cluster = fake_cluster(nodes={"n1": node}, wait_ready=AsyncMock(), wait_applied=wait_applied, **members)
    task = asyncio.create_task(inject(cluster, kind))
    await waiting.wait()
    task.cancel()
    timed_out.set()
    await asyncio.wait([task])
    assert len(cluster.errors) == 1


async def test_upgrade_of_all_nodes_must_raise_the_version_and_is_never_rolled_back() -> None:
    build, wait_version = {"PYTHONPATH": "next"}, AsyncMock(return_value=False)
    nodes = {name: Mock(build={}, wait_down=AsyncMock()) for name in ("n1", "n2", "n3")}
    for name, node in nodes.items():
        node.name = name
    cluster = fake_cluster(nodes=nodes, next_build=build, wait_ready=AsyncMock(), wait_newest_version=wait_version)
    for role, n1_build, errors in (("any", {}, 0), ("all", build, 1), ("any", build, 2)):
        async with NEMESES["upgrade"](cluster, planned("upgrade", role=role), random.Random(1)):
            assert (nodes["n1"].build, len(cluster.errors)) == (n1_build, errors)
