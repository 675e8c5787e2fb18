"""The pool grows for blocked calls, and its threads end afterwards."""

import threading

import pytest

from executor.base.thread_pool import ThreadPool


@pytest.mark.parametrize("size", [1, 8])
def test_threads_end_after_each_outage(size: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("executor.base.thread_pool.IDLE_S", 0.01)
    pool, outage = ThreadPool(size, "tested"), threading.Barrier(size + 1, timeout=60)
    for _ in range(2):
        done: list[int] = []
        for _ in range(size):
            pool.submit(outage.wait)
        assert [pool.submit(done.append, number) for number in range(4)][1].cancel()
        failing = pool.submit(int, "x")
        threads = [thread for thread in threading.enumerate() if thread.name.startswith("tested")]
        outage.wait()
        for thread in threads:
            thread.join(60)
        assert [thread.is_alive() for thread in threads] == [False] * size
        assert (done if size == 1 else sorted(done)) == [0, 2, 3]
        assert isinstance(failing.exception(), ValueError)
