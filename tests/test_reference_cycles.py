"""Large objects are freed without the garbage collector, which GC_THRESHOLDS lets run only rarely."""

import asyncio
import gc
import weakref
from collections.abc import Iterator

import pytest

from executor.http.connection import Connection
from executor.http.executor import HttpExecutor
from node.worker.output import OutputQueue
from raftlog.base.config import RaftConfig
from raftlog.ipc.batcher import Batcher
from tests.support.executor.servers import Recorder, assignment, run, self_signed, serving


@pytest.fixture(autouse=True)
def without_collector() -> Iterator[None]:
    gc.disable()
    yield
    gc.enable()


@pytest.mark.parametrize("is_discarded", [False, True])
async def test_worker_frees_the_output_of_an_attempt(is_discarded: bool) -> None:
    queue = OutputQueue(lambda output: None)
    output = weakref.ref(queue.open("run", 1))
    output().write(b"text")
    if is_discarded:
        queue.discard("run", 1)
    else:
        queue.close(output())
        queue.on_reported("run")
    assert output() is None


async def test_resolved_commands_are_freed() -> None:
    batcher = Batcher(RaftConfig(client_linger_s=0, client_gather_s=0))
    result = weakref.ref(batcher.add(b"command", asyncio.Future()).slot)
    batcher.resolve(batcher.next_batch(0.0).seq, 0.0)
    assert result() is None


@pytest.mark.slow
@pytest.mark.parametrize("has_tls", [False, True])
async def test_closed_connection_is_freed(has_tls: bool) -> None:
    http = HttpExecutor()
    before = weakref.WeakSet(one for one in gc.get_objects() if issubclass(type(one), Connection))
    async with serving(Recorder().record, self_signed() if has_tls else None) as url:
        assert (await run(http, assignment(url, verify_tls=False))).status == 200
        opened = weakref.WeakSet(one for one in gc.get_objects() if issubclass(type(one), Connection)) - before
        assert len(opened) == 1
        await http.close()
    assert not opened
