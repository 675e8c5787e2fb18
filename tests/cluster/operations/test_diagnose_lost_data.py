"""The diagnosis of empty data directories, on nodes that `init` and `join` installed."""

import json
from typing import Any

import pytest

from tests.support.cluster.conditions import until
from tests.support.cluster.machines import FIRST, THREE, WAIT_S, Site, site

__all__ = ["site"]


async def only_cause(site: Site, **variables: str) -> list[Any]:
    """Wait until doctor's only root cause is `data_missing` and names all three nodes. Return the findings."""
    doctor = f"horae doctor --server {','.join(map(site.url, THREE))}"

    async def poll() -> list[Any] | None:
        findings: list[Any] = json.loads(await site.run(f"{doctor} || true", **variables))["findings"]
        roots = [one for one in findings if one["caused_by"] is None]
        is_complete = any("n3" in one["message"] or site.url(THREE[-1]) in one["message"] for one in roots)
        return findings if [one["code"] for one in roots] == ["data_missing"] and is_complete else None

    findings = await until("data_missing is the only root cause", poll, WAIT_S)
    await site.run(f"{doctor} || test $? = 3", **variables)
    return findings


@pytest.mark.long
async def test_empty_data_directories_are_one_root_cause(site: Site) -> None:
    await site.install()
    await site.run("horae job create --name nightly --schedule @daily --tz UTC --url http://127.0.0.1:1/")
    token = (await site.run(f"horae token bootstrap --cluster-secret-file {FIRST}/secret")).strip()

    await site.wipe(*THREE[1:])
    site.serve(*THREE[1:])
    cause, *consequences = await only_cause(site)
    assert "n2 and n3" in cause["message"] and "recover.md" in cause["remedy"]
    assert ("no_quorum", "n1") in {(one["code"], one["node"]) for one in consequences}
    nodes = json.loads(await site.refused("horae cluster status 2>/dev/null"))["nodes"]
    assert [one["applied_index"] for one in nodes[1:]] == [1, 1], "the index of a new store"
    assert [one["live"] for one in nodes] == [True, None, None]
    assert "healthy" not in await site.refused("horae status -o table")

    await site.wipe(*THREE)
    site.serve(*THREE)
    [cause] = await only_cause(site)
    assert "backup.md" in cause["remedy"]
    assert (await only_cause(site, HORAE_TOKEN=token))[0]["remedy"] == cause["remedy"]
    assert "restore a backup" in await site.refused("horae status -o table")
    text = await site.run("horae status -o table || test $? = 3", HORAE_TOKEN=token)
    assert "data_missing" in text and "job create" not in text
