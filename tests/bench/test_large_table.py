"""The generated cluster of the large-table benchmark."""

from contextlib import closing
from pathlib import Path

import msgspec
import pytest

from bench.large_table.generate import MEMBERS, TARGET, generate_cluster, job_name, team_of
from node.base.clock import SystemClock
from node.policy.validation import admit
from raftlog.process import database_path
from statemachine.model.job_spec import JobRequest
from statemachine.reader import StateReader


@pytest.mark.slow
def test_members_have_the_jobs_that_the_api_would_create(tmp_path: Path) -> None:
    generate_cluster(tmp_path / "large", 300, SystemClock(), print)
    for member in MEMBERS:
        with closing(StateReader(str(database_path(tmp_path / "large" / member)))) as reader:
            reader.verify()
            with reader.read_view() as view:
                assert view.counters().jobs == len(list(view.job_index().by_name(None))) == 300
                (job,) = view.jobs(team_of(299), job_name(299))
    body = {"name": job.name, "team": job.team, "schedule": job.expressions[0], "tz": "UTC", "target": TARGET}
    assert job == admit(msgspec.convert(body, JobRequest), job_id=job.job_id, now_ms=job.created_ms)
