import selectors
import threading
from collections.abc import Iterator
from contextlib import closing

import pytest

from raftlog.standby import Standby

WAIT_S = 30.0


@pytest.fixture
def selector() -> Iterator[selectors.BaseSelector]:
    with selectors.DefaultSelector() as opened:
        yield opened


def test_thread_runs_the_loop_only_until_the_commit_ends(selector: selectors.BaseSelector) -> None:
    is_turning = threading.Event()

    def turn() -> bool:
        is_turning.set()
        for key, mask in selector.select():
            key.data(mask)
        is_turning.clear()
        return True

    with closing(Standby(turn, selector)) as standby:
        for _ in range(2):
            with standby:
                assert is_turning.wait(WAIT_S)
            assert not is_turning.is_set()


def test_error_in_the_thread_is_raised_after_the_commit(selector: selectors.BaseSelector) -> None:
    has_failed = threading.Event()

    def turn() -> bool:
        has_failed.set()
        raise ZeroDivisionError

    with closing(Standby(turn, selector)) as standby, pytest.raises(ZeroDivisionError), standby:
        assert has_failed.wait(WAIT_S)
