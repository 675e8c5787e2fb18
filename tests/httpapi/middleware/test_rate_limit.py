"""The per-client token bucket that limits the request rate."""

import pytest

from httpapi.middleware import rate_limit
from httpapi.middleware.rate_limit import RateLimit, client_of
from tests.support.httpapi.backend import Backend
from tests.support.httpapi.fixtures import serve


class Clock:
    now_s = 100.0

    def __call__(self) -> float:
        return self.now_s


def test_burst_is_allowed_and_then_the_rate_applies() -> None:
    clock = Clock()
    limit = RateLimit(8, clock)
    assert [limit.wait_s("a") for _ in range(16)] == [0.0] * 16
    assert limit.wait_s("a") == pytest.approx(0.125)
    assert limit.wait_s("b") == 0.0, "each client has its own bucket"
    clock.now_s += 0.125
    assert limit.wait_s("a") == 0.0
    assert limit.wait_s("a") > 0
    clock.now_s += 1000
    assert [limit.wait_s("a") for _ in range(16)] == [0.0] * 16
    assert limit.wait_s("a") > 0, "a bucket holds no more than a burst"


def test_rate_below_one_per_second() -> None:
    clock = Clock()
    limit = RateLimit(0.1, clock)
    assert limit.wait_s("a") == 0.0
    assert limit.wait_s("a") == pytest.approx(10)


def test_least_recently_seen_client_is_evicted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rate_limit, "CLIENTS_MAX", 2)
    limit = RateLimit(0.5, Clock())
    assert [limit.wait_s(name) for name in "abc"] == [0.0] * 3
    assert limit.wait_s("c") > 0
    assert limit.wait_s("a") == 0.0


@pytest.mark.parametrize(
    ("address", "client"),
    [
        ("10.0.0.7", "10.0.0.7"),
        ("::ffff:10.0.0.7", "10.0.0.7"),
        ("2001:db8:1:2:3:4:5:6", "2001:db8:1:2::"),
        ("fe80::1%eth0", "fe80::"),
        ("127.0.0.1", None),
        ("::1", None),
        ("::ffff:127.0.0.1", None),
        (None, "unknown"),
    ],
)
def test_clients_are_identified_by_address_or_ipv6_prefix(address: str | None, client: str | None) -> None:
    assert client_of(address) == client


async def test_exceeding_the_rate_returns_429_with_retry_after(
    backend: Backend, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rate_limit, "client_of", lambda address: "10.0.0.7")
    monkeypatch.setattr(rate_limit, "loop_time_s", Clock())
    async with serve(backend, requests_per_s=0.25) as api:
        assert (await api.get("/v1/jobs")).status == 200
        rejected = await api.post("/v1/jobs", json={})
        assert (rejected.status, rejected.headers["Retry-After"]) == (429, "4")
        problem = await rejected.json()
        assert problem["type"] == "urn:horae:error:too-many"
        assert problem["outcome"] == "definite"
        assert "requests_per_s" in problem["detail"] and "10.0.0.7" in problem["detail"]
        assert (await api.get("/healthz")).status == 200, "probes are not counted"


@pytest.mark.parametrize("per_s", [0.0, 0.25])
async def test_loopback_clients_are_not_rate_limited(backend: Backend, per_s: float) -> None:
    async with serve(backend, requests_per_s=per_s) as api:
        assert [(await api.get("/v1/jobs")).status for _ in range(5)] == [200] * 5
