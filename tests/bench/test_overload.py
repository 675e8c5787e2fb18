"""The figures of the overload benchmarks."""

from unittest.mock import AsyncMock, Mock

from bench.overload import EXPIRED, KEPT, Overload, throughput_figures
from tests.support.httpapi.backend import Backend
from tests.support.httpapi.fixtures import backend  # noqa: F401


async def test_replaced_and_expired_sessions_count_once_each(backend: Backend) -> None:  # noqa: F811
    async def expired() -> object:
        api = Mock(text=AsyncMock(return_value=(200, backend.service.cluster.metrics_text()[0].decode())))
        return (await Overload()._watch(Mock(clock=backend.clock), Mock(), api, range(1)))[EXPIRED]

    assert await expired() == 0
    backend.open_session("127.0.0.1:8101")
    assert await expired() == 1
    backend.expire_session()
    assert await expired() == 2
    backend.open_session("127.0.0.1:8101")
    assert await expired() == 2


def test_the_last_minute_is_compared_with_the_best_one_wherever_that_starts() -> None:
    arrivals_s = [*range(300), *range(30, 90), *[300.5] * 999]
    assert throughput_figures(arrivals_s, range(300), 8) == {KEPT: 0.5, "offered / best minute": 4}
