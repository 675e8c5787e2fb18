"""Conditional writes to a name that was deleted and used again."""

import pytest

BODIES = {
    "teams": ({"weight": 2}, {"weight": 3}),
    "secrets": ({"value": "first"}, {"value": "stale"}),
    "calendars": ({"days": ["2030-01-01"]}, {"days": ["2030-01-02"]}),
    "groups": ({"max_concurrent": 1}, {"max_concurrent": 2}),
}


@pytest.mark.parametrize("kind", BODIES)
async def test_a_stale_edit_is_refused_and_a_repeated_create_is_not(api, kind):
    path, (first, stale) = f"/v1/{kind}/red", BODIES[kind]
    etag = (await api.put(path, json=first)).headers["ETag"]
    assert (await api.delete(path)).ok
    for _ in range(2):
        created = await api.put(path, json=first, headers={"If-Match": '"0"', "Idempotency-Key": "again"})
        assert (created.status, created.headers["ETag"]) == (200, '"2"')
    assert (await api.put(path, json=stale, headers={"If-Match": etag})).status == 412
    assert (await api.delete(path, headers={"If-Match": etag})).status == 412
