"""Jobs by name, Python values in requests, and the types that an application's type checker sees."""

import asyncio
import copy
import json
import os
import re
import subprocess
import sys
from datetime import UTC, datetime, timedelta
from enum import IntEnum, StrEnum
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import pytest

from horae_sdk import AsyncClient, BadArgument, Client, Invalid, NotFound, Number
from horae_sdk._async.client import PAGE_ITEMS_MAX
from horae_sdk._json import encode_json
from horae_sdk._requests import BATCH_NAMES_MAX
from httpapi.routes.jobs import NAMES_MAX
from node.interface.paging import LIST_LIMIT_MAX
from tests.support.httpapi.backend import JOB, NOW_MS
from tests.support.paths import ROOT

ONCE: Any = {"name": "once", "target": {"type": "noop"}}


@pytest.mark.slow
@pytest.mark.parametrize("name", ["a/b:run?c#d %2F", "..", ".", "größe", "01M8MZEGM0AQBDSTNPC43S7ZXA"])
async def test_job_is_addressed_by_any_name(client: AsyncClient, name: str) -> None:
    created = await client.put_job(JOB | {"name": name})
    fetched = await client.get_job(name)
    assert (fetched["name"], fetched["job_id"]) == (name, created["job_id"])
    assert (await client.put_job(fetched))["version"] == 1
    await client.delete_job(name)
    with pytest.raises(NotFound):
        await client.delete_job(name)


@pytest.mark.slow
async def test_name_is_never_taken_for_an_id(client: AsyncClient) -> None:
    job = await client.put_job(JOB | {"team": "billing", "idempotency_key": "own"})
    for name, team in ((job["job_id"], None), (job["job_id"], "billing"), (job["name"], None)):
        with pytest.raises(NotFound):
            await client.delete_job(name, team)
    await client.delete_job(job["name"], "billing")


async def test_batches_are_split(client: AsyncClient) -> None:
    assert (BATCH_NAMES_MAX, PAGE_ITEMS_MAX) == (NAMES_MAX, LIST_LIMIT_MAX)
    names = [f"j{number}" for number in range(NAMES_MAX + 1)]
    results = await client.put_jobs([JOB | {"name": name} for name in (names[0], names[-1])])
    assert [result["status"] for result in results] == [201, 201]
    assert [job["name"] for job in await client.get_jobs(names)] == [names[0], names[-1]]
    assert [result["status"] for result in await client.delete_jobs(names)] == [200, *[404] * (NAMES_MAX - 1), 200]
    with pytest.raises(BadArgument, match="names"):
        await client.delete_jobs("j0")


async def test_blocking_client_pages(client: AsyncClient, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("horae_sdk._sync.client.PAGE_ITEMS_MAX", 2)

    def work() -> list[str]:
        with Client(client.address) as blocking:
            blocking.put_jobs([JOB | {"name": name} for name in "abcde"])
            return sorted(job["name"] for job in blocking.all_jobs())

    assert await asyncio.to_thread(work) == list("abcde")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"run_at": datetime(2030, 1, 1, 9, tzinfo=ZoneInfo("Asia/Tokyo"))}, "2030-01-01T00:00:00Z"),
        ({"run_at": datetime(2030, 1, 1, 9, 0, 0, 250_400, UTC)}, "2030-01-01T09:00:00.250Z"),
        ({"run_at": datetime.fromisoformat("2030-01-01T09:00"), "tz": "Europe/Berlin"}, "2030-01-01T08:00:00Z"),
        ({"run_in": timedelta(days=3)}, datetime.fromtimestamp(NOW_MS / 1000 + 3 * 86400, UTC).isoformat()),
    ],
)
async def test_datetime_and_timedelta_are_accepted(client: AsyncClient, fields: Any, expected: str) -> None:
    job = await client.put_job(ONCE | fields | {"timeout_s": timedelta(milliseconds=1500)})
    assert (datetime.fromisoformat(job["run_at"]), job["timeout_s"]) == (datetime.fromisoformat(expected), 1.5)
    assert (await client.runs(job["job_id"], from_=datetime.fromisoformat(expected)))["items"] == []


async def test_naive_datetime_without_a_time_zone_names_the_field(client: AsyncClient) -> None:
    with pytest.raises(Invalid, match=r"\n  tz: .*UTC"):
        await client.put_job(ONCE | {"run_at": datetime.fromisoformat("2030-01-01T09:00")})


@pytest.mark.parametrize(
    ("fields", "named"),
    [
        ({"args": {"order": {"ids": [1, {2}]}}}, r"args\.order\.ids\[1\]: .*set"),
        ({"timeout_s": float("nan")}, "timeout_s: "),
        ({"args": ["\ud800"]}, r"args\[0\]: .*Unicode"),
        ({"args": {(1, 2): 3}}, "args: keys"),
    ],
)
async def test_value_that_is_not_json_names_the_field(client: AsyncClient, fields: Any, named: str) -> None:
    with pytest.raises(BadArgument, match=named):
        await client.put_job(JOB | fields)


async def test_saving_a_job_that_was_read_keeps_its_numbers(client: AsyncClient) -> None:
    spellings = ["1.10", "0.1234567890123456789012", "1E3"]
    await client.put_job(JOB | {"args": list(map(Number, spellings)), "timeout_s": 1.5})
    job = copy.deepcopy(await client.get_job(JOB["name"]))
    saved = await client.put_job(job | {"description": "x"})
    assert [number.text for number in saved["args"]] == spellings
    assert json.loads(json.dumps(saved))["args"] == saved["args"] == [1.1, 0.12345678901234568, 1000]
    assert type(saved["timeout_s"]) is float


@pytest.mark.parametrize("text", ["nan", "1_0", " 1", "+1", '1,"a":2'])
def test_number_must_be_json(text: str) -> None:
    with pytest.raises(ValueError, match="JSON number"):
        Number(text)


def test_subclasses_and_keys_are_encoded_as_by_the_json_module() -> None:
    color, size = StrEnum("Color", "RED").RED, IntEnum("Size", "S").S
    value = {color: (color, size), size: type("Safe", (str,), {})("é"), None: True, False: 1.5}
    assert encode_json(value).decode() == json.dumps(value, ensure_ascii=False, separators=(",", ":"))


APPLICATION = """
from datetime import timedelta
from horae_sdk import AsyncClient, Client
from horae_sdk.models import JobRequest

client = Client()
job = client.put_job({"name": "a", "run_in": timedelta(days=3), "target": {"type": "http", "url": "https://a/"}})
client.put_job({"name": "a", "run_in": "3d", "timeout_s": "1h", "keep_days": timedelta(1), "target": {"type": "noop"}})
client.put_job(client.get_job("a"))
client.put_job({"name": "a", "shedule": "@daily", "target": {"type": "noop"}})  # wrong
client.create_job({"name": "a", "target": {"type": "http", "ulr": "https://a/"}})  # wrong
client.patch_job("a", {"overlap_policy": "skipp"})  # wrong
spec: JobRequest = {"name": "a", "shedule": "@daily", "target": {"type": "noop"}}  # wrong
job["next_run"]  # wrong

async def main() -> None:
    async for job in AsyncClient().all_jobs():
        job["nmae"]  # wrong

from horae_sdk.tasks import Tasks

def declare(tasks: Tasks) -> None:
    tasks.task(max_retries=5, timeout_s="10m", priority="high")
    tasks.task(retries=5)  # wrong
    tasks.task(max_retries="5")  # wrong
    tasks.cron("@daily", tz="UTC", overlap_policy="skip")
    tasks.cron("@daily", overlap_policy="never")  # wrong
"""


@pytest.mark.slow
def test_type_checker_finds_misspelled_fields(tmp_path: Path) -> None:
    (tmp_path / "app.py").write_text(APPLICATION)
    command = [sys.executable, "-m", "mypy", "--strict", "--no-site-packages", "--follow-imports=silent", "app.py"]
    environment = os.environ | {"MYPYPATH": str(ROOT / "sdk")}
    report = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True).stdout
    wrong = {str(number) for number, line in enumerate(APPLICATION.splitlines(), 1) if line.endswith("# wrong")}
    assert set(re.findall(r"app\.py:(\d+): error", report)) == wrong, report
    assert '"shedule"' in report


@pytest.mark.slow
@pytest.mark.parametrize("name", [{}, {"name": None}, {"name": ""}, {"name": 42}])
async def test_put_needs_a_name(client: AsyncClient, name: Any) -> None:
    with pytest.raises(BadArgument, match="name: "):
        await client.put_job({"run_in": 60, "target": {"type": "noop"}} | name)
