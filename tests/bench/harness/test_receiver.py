"""Tests for the nginx receiver and the figures that are computed from its log."""

import ssl
import sys
import time
from pathlib import Path

import aiohttp
import pytest

from bench.burst import burst_figures
from bench.harness.errors import BenchFailed
from bench.harness.nginx import HOSTS, find_nginx
from bench.harness.receiver import DUPLICATED, MISSING, REPEATED, match_deliveries, run_receiver
from bench.harness.stats import DELAY_MAX
from bench.sustained import RATE, sustained_figures
from node.base.clock import rfc3339
from tests.support.programs import program

DUE_S = 1_800_000_000


def line(job: str, *, tick: int = 0, arrived: float = 0.1, run: str = "r") -> str:
    return f"{DUE_S + arrived + 0.25:.3f} 0.250 {rfc3339((DUE_S + tick) * 1000)} {job} {run}"


def test_missing_duplicated_and_repeated_ticks_are_counted_separately() -> None:
    lines = [
        *(line("a"), line("a", arrived=9), line("a", arrived=9), line("a", tick=1, arrived=1.5)),
        *(line("b"), line("b", run="other"), line("b", tick=2, arrived=2)),
        *(line("unknown"), "1.000 0.000 - - -"),
    ]
    figures = match_deliveries(lines, ["a", "b"], [DUE_S, DUE_S + 1]).figures()
    assert (figures[MISSING], figures[DUPLICATED], figures[REPEATED], figures[DELAY_MAX]) == (1, 1, 2, 0.5)


def test_one_off_jobs_each_have_their_own_tick() -> None:
    figures = match_deliveries([line("a"), line("b", tick=7, arrived=7.5)], ["a", "b", "c"], None).figures()
    assert (figures[MISSING], figures[DELAY_MAX]) == (1, 0.5)


def test_no_deliveries_is_a_failure() -> None:
    with pytest.raises(BenchFailed):
        match_deliveries([line("unknown")], ["a"], [DUE_S])


def test_burst_rate_counts_from_the_due_instant() -> None:
    deliveries = match_deliveries([line("a", arrived=3.75), line("b", arrived=4)], ["a", "b"], [DUE_S])
    assert burst_figures(deliveries, DUE_S)[RATE] == 0.5


def test_sustained_rate_excludes_a_backlog() -> None:
    ticks_s = range(DUE_S, DUE_S + 2)
    deliveries = match_deliveries([line("a"), line("a", tick=1, arrived=5)], ["a"], ticks_s)
    assert sustained_figures(deliveries, ticks_s)[RATE] == 0.5


@pytest.mark.slow
@pytest.mark.parametrize(("host", "delay_s"), [(None, 0), ("localhost", 0.2), (HOSTS[-1], 0.01)])
async def test_nginx_delays_callbacks_and_logs_their_arrival(tmp_path: Path, host: str | None, delay_s: float) -> None:
    program("nginx")
    headers = {"Horae-Job-Id": "a", "Horae-Run-Id": "r", "Horae-Due-At": rfc3339(DUE_S * 1000)}
    async with run_receiver(tmp_path / "nginx") as receiver, aiohttp.ClientSession() as session:
        url, tls = receiver.url(delay_s=delay_s, https_host=host), ssl.create_default_context(cafile=receiver.trusted)
        async with session.post(url, headers={**headers, "Authorization": "Bearer t"}, data=b"1", ssl=tls) as response:
            assert (response.status, response.headers["Connection"], await response.text()) == (200, "keep-alive", "ok")
        responded_s = time.time()
        await receiver.wait_for(["a"], [DUE_S])
        await receiver.wait_for(["a", "b"], [DUE_S], idle_timeout_s=0)
        deliveries = await receiver.deliveries(["a", "b"], [DUE_S])
    assert (deliveries.expected, len(deliveries.times_s)) == (2, 1)
    assert deliveries.last_s <= responded_s - delay_s + 0.01  # nginx's clock is coarse.


def test_nginx_is_found_outside_the_path_or_its_absence_is_explained(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(sys, "executable", str(tmp_path / "python"))
    monkeypatch.setattr("bench.harness.nginx.SYSTEM_DIRECTORY", str(tmp_path / "sbin"))
    with pytest.raises(BenchFailed, match="nginx"):
        find_nginx()
    (tmp_path / "sbin").mkdir()
    (tmp_path / "sbin/nginx").touch(0o755)
    assert find_nginx() == str(tmp_path / "sbin/nginx")
