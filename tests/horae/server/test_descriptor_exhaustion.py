"""A node that runs out of file descriptors neither spins nor exits, and later accepts connections again."""

import resource
import socket
import time
from contextlib import ExitStack
from datetime import UTC, datetime
from pathlib import Path

import pytest

from tests.support.horae.processes import POLL_S, WAIT_S, Node, child_of

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

SPARE = 6
"""Descriptors left to the process: enough to keep working, few enough for clients to exhaust."""
CLIENTS = 40
QUIET_S = 2
"""Well below the 4 s after which the Raft listener closes a connection without a handshake."""
CPU_SHARE_MAX = 0.5


def leave_few_descriptors(process_id: int) -> None:
    used = len([*Path(f"/proc/{process_id}/fd").iterdir()])
    _, most = resource.prlimit(process_id, resource.RLIMIT_NOFILE)
    resource.prlimit(process_id, resource.RLIMIT_NOFILE, (used + SPARE, most))


def cpu_s(process_id: int) -> float:
    fields = Path(f"/proc/{process_id}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / 100


@pytest.mark.parametrize("listener", ["api", "raft"])
def test_node_survives_descriptor_exhaustion_without_spinning(node: Node, listener: str) -> None:
    process = node.start_up()
    job = node.call("POST", "/v1/jobs", {"name": "a", "schedule": "@every 1s", "target": {"type": "noop"}})
    victim = process.pid if listener == "api" else child_of(process)
    leave_few_descriptors(victim)
    host, _, port = (node.http if listener == "api" else node.raft).rpartition(":")
    with ExitStack() as clients:
        first = clients.enter_context(socket.create_connection((host, int(port)), timeout=QUIET_S))
        for _ in range(CLIENTS):
            clients.enter_context(socket.create_connection((host, int(port)), timeout=QUIET_S))
        exhausted_at = datetime.now(UTC)
        before_s = cpu_s(victim)
        with pytest.raises(TimeoutError):  # an accepted connection that stays idle
            first.recv(1)
        assert cpu_s(victim) - before_s < QUIET_S * CPU_SHARE_MAX
        assert process.poll() is None
    assert node.get_with_retry("/readyz")["status"] == "ready"  # it may still be closing the connections
    deadline_s = time.monotonic() + WAIT_S
    while not any(
        run["state"] == "succeeded" and datetime.fromisoformat(run["due_at"]) >= exhausted_at
        for run in node.get_with_retry(f"/v1/jobs/{job['job_id']}/runs")["items"]
    ):
        assert time.monotonic() < deadline_s, "the job stopped running"
        time.sleep(POLL_S)
