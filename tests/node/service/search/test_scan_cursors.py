"""The cursor of a scan that stops at another team's row does not reveal that row."""

from base64 import urlsafe_b64decode

import pytest

from node.interface.errors import Malformed
from node.interface.jobs import JobFilter
from node.service.core.paging import decode_cursor, encode_cursor
from node.service.search import job_listing
from tests.support.httpapi.backend import open_backend


async def test_a_job_list_hides_where_it_stopped_and_continues_on_another_node(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(job_listing, "JOBS_SCAN_MAX", 1)
    monkeypatch.setattr(job_listing, "JOBS_SORTED_MAX", 0)
    with open_backend() as backend:
        other, where = await backend.create_job(team="red"), JobFilter(team="blue")
        own = await backend.create_job(team="blue", schedule=None, run_in=500)
        first = await backend.service.jobs.list(where=where, sort="next_run_at")
        assert not first.items and other.encode() not in urlsafe_b64decode(f"{first.next_cursor}==")
        second = await backend.add_peer().service.jobs.list(where=where, sort="next_run_at", cursor=first.next_cursor)
        assert [item.job.job_id for item in second.items] == [own]


@pytest.mark.parametrize("secret", [None, b"old", b"new"])
def test_cursors_stay_valid_during_an_upgrade_or_a_key_rotation(secret: bytes | None) -> None:
    assert decode_cursor("jobs", encode_cursor("jobs", "A", secret), [b"new", b"old"]) == "A"


@pytest.mark.parametrize("cursor", [encode_cursor("runs", "A", b"new"), encode_cursor("jobs", "A", b"old"), "", "AA"])
def test_a_cursor_of_another_list_or_secret_is_rejected(cursor: str) -> None:
    with pytest.raises(Malformed):
        decode_cursor("jobs", cursor, [b"new"])
