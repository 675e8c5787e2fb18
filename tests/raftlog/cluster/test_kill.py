"""SIGKILL of a node with real fsyncs: acknowledged writes survive and no tick is partly applied."""

import random
import subprocess
import sys
from hashlib import blake2b
from pathlib import Path

import pytest

from raftlog.storage.entry_codec import NO_OP
from raftlog.storage.envelope import decode
from tests.support.raftlog.bench import entries_of
from tests.support.raftlog.killable import opened

ROUNDS = 4


def killed_after(path: Path, lines: int) -> tuple[int, int, int]:
    """Run a node until it has printed `lines` acknowledgements, then kill it.

    Returns the last (term, applied index, commands applied) that it printed.
    """
    child = subprocess.Popen(
        [sys.executable, "-m", "tests.support.raftlog.killable", str(path)],
        stdout=subprocess.PIPE,
        text=True,
    )
    assert child.stdout is not None
    printed: list[str] = []
    try:
        while len(printed) < lines:
            printed.append(child.stdout.readline())
            assert printed[-1], "the node exited early"
    finally:
        child.kill()
        printed += child.stdout.readlines()
        child.wait()
        child.stdout.close()
    if not printed[-1].endswith("\n"):
        printed.pop()  # incomplete last line
    term, applied_index, commands = printed[-1].split()
    return int(term), int(applied_index), int(commands)


@pytest.mark.cluster
@pytest.mark.slow
def test_acknowledged_writes_survive_sigkill(tmp_path: Path) -> None:
    previous_commands = 0
    for number in range(1, ROUNDS + 1):
        term, applied_index, commands = killed_after(tmp_path, random.randint(20, 120))
        assert commands > previous_commands, "the state must resume after a restart"
        node, disk, applier = opened(tmp_path)
        assert node.incarnation == 2 * number
        status = node.status
        assert status.term >= term
        assert status.applied_index >= applied_index
        assert status.applied_index <= status.commit_index <= status.last_index
        transaction = disk.transaction
        previous_commands = applier.count(transaction)
        assert previous_commands >= commands
        assert applier.digest(transaction) == digest_of_log(node._journal, status.applied_index)
        node.close()
        disk.close()


def digest_of_log(journal: object, applied_index: int) -> bytes:
    """Compute the expected state digest from the log up to `applied_index`."""
    digest = b""
    for payload, index, _ in entries_of(journal):
        if index <= applied_index and payload != NO_OP:
            for command in decode(payload[1:]).commands:
                digest = blake2b(digest + command, digest_size=16).digest()
    return digest
