"""The numbers in `args` are stored and shown as they were sent."""

import pytest
from aiohttp.test_utils import TestClient

from tests.support.httpapi.backend import Backend
from tests.support.httpapi.fixtures import send

JSON = {"Content-Type": "application/json"}
ARGS = '{"id":123456789012345678901234567890,"ten":10.0,"v":1.10,"pi":3.14159265358979323846,"k":[1E3,{"a":2.50}]}'
JOB = '{"name":"a","schedule":"@every 1h","tz":"UTC","target":{"type":"noop"},"timeout_s":1.50,"args":%s}'


@pytest.mark.slow
@pytest.mark.parametrize(
    ("verb", "path", "body"),
    [
        ("POST", "/v1/jobs", JOB),
        ("PUT", "/v1/jobs/a", JOB),
        ("POST", "/v1/changes", f'{{"changes":[{{"operation":"create_job","body":{JOB}}}]}}'),
    ],
)
async def test_a_new_job_keeps_its_numbers(api: TestClient, backend: Backend, verb: str, path: str, body: str) -> None:
    assert (await api.request(verb, path, data=body % ARGS, headers=JSON | {"Idempotency-Key": "k"})).ok
    [job] = backend.jobs()
    assert (job.args.decode(), job.timeout_s) == (ARGS, 1.5)
    assert f'"args":{ARGS}' in await (await api.get("/v1/jobs/a")).text()


async def test_a_patch_and_a_rollback_keep_the_other_numbers(api: TestClient, backend: Backend) -> None:
    await api.post("/v1/jobs", data=JOB % ARGS, headers=JSON)
    await api.patch("/v1/jobs/a", data='{"args":{"v":1.100}}', headers=JSON)
    [job] = backend.jobs()
    assert job.args.decode() == ARGS.replace("1.10", "1.100")
    versions = await (await api.get(f"/v1/jobs/{job.job_id}/versions")).text()
    assert '[{"path":"args.v","old":1.10,"new":1.100}]' in versions
    await send(api, "POST", "/v1/jobs/a:rollback", {"to_version": 1})
    assert backend.jobs()[0].args.decode() == ARGS


async def test_a_manual_run_keeps_its_numbers(api: TestClient, backend: Backend) -> None:
    job_id = await backend.create_job()
    response = await api.post(f"/v1/jobs/{job_id}:run", data=f'{{"args":{ARGS}}}', headers=JSON)
    assert backend.run((await response.json())["run_id"]).args == ARGS.encode()


@pytest.mark.slow
async def test_the_exponent_that_python_writes_is_no_change(api: TestClient) -> None:
    await api.put("/v1/jobs/a", data=JOB % "[0.00001,1e16]", headers=JSON)
    again = await api.put("/v1/jobs/a", data=JOB % "[1e-05,1e+16]", headers=JSON)
    assert (await again.json())["version"] == 1


async def test_a_number_beyond_any_float_is_refused(api: TestClient) -> None:
    assert (await api.post("/v1/jobs", data=JOB % "[1.10,1e999]", headers=JSON)).status == 400
