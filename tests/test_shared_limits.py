"""Limits in different packages that must stay consistent, although the packages cannot share a constant."""

from horae_sdk._async.client import TIMEOUT_S
from node.service.core.proposer import WRITE_TIMEOUT_S
from node.service.core.reads import BARRIER_TIMEOUT_S
from node.service.jobs.effects import EFFECTIVE_TIMEOUT_S
from raftlog.storage import disk
from statemachine.store import tables


def test_client_timeout_exceeds_the_slowest_request() -> None:
    assert WRITE_TIMEOUT_S + BARRIER_TIMEOUT_S + EFFECTIVE_TIMEOUT_S < TIMEOUT_S


def test_raft_log_and_state_machine_open_lmdb_with_the_same_limits() -> None:
    assert disk.DATABASES_MAX == tables.DATABASES_MAX
    assert disk.READERS_MAX == tables.READERS_MAX
