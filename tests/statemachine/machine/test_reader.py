"""Read views and snapshots through `StateReader`."""

import subprocess
import sys
from pathlib import Path

import pytest

from statemachine.machine import Machine
from statemachine.reader import StateMissing, StateReader
from statemachine.store.tables import READERS_MAX, open_environment
from tests.support.paths import ROOT
from tests.support.statemachine.driver import Driver

READ = """
import sys
from statemachine.reader import StateReader
reader = StateReader(sys.argv[1])
for line in sys.stdin:
    with reader.read_view() as snapshot:
        print(snapshot.applied_index(), snapshot.digest(), flush=True)
reader.close()
"""


@pytest.mark.slow
def test_another_process_reads_what_was_committed(driver: Driver, tmp_path: Path) -> None:
    command = [sys.executable, "-c", READ, str(tmp_path)]
    with subprocess.Popen(command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdin is not None and process.stdout is not None
        for index, job_id in enumerate("ABC", 1):
            driver.put(job_id)
            process.stdin.write("\n")
            process.stdin.flush()
            assert process.stdout.readline().split() == [str(index), driver.digest()]
        process.stdin.close()
        assert process.wait(10) == 0


def test_a_read_view_does_not_see_later_commits(driver: Driver) -> None:
    driver.put("A")
    with driver.read_view() as view:
        driver.put("B")
        assert view.applied_index() == 1
        assert [job.job_id for job in view.jobs()] == ["A"]
    with driver.read_view() as view:
        assert view.applied_index() == 2


def test_a_read_view_does_not_see_uncommitted_writes(driver: Driver) -> None:
    with driver.environment.begin(write=True) as transaction:
        driver.machine.apply(transaction, index=1, proposal=None)
        with driver.read_view() as view:
            assert view.applied_index() == 0


def test_closed_views_that_are_still_referenced_use_no_reader_slot(tmp_path: Path) -> None:
    with open_environment(str(tmp_path)) as environment:
        Machine(environment)
        reader, views = StateReader(environment), []
        for _ in range(2 * READERS_MAX):
            with reader.read_view() as view:
                views.append(view)


def test_a_reader_opens_a_path_itself_and_closes_it(tmp_path: Path) -> None:
    environment = open_environment(str(tmp_path))
    Machine(environment)
    environment.close()
    reader = StateReader(str(tmp_path))
    with reader.read_view() as view:
        assert view.applied_index() == 0
    reader.close()
    open_environment(str(tmp_path)).close()


def test_a_borrowed_environment_stays_open(driver: Driver) -> None:
    StateReader(driver.environment).close()
    assert driver.put().code == "ok"


def test_a_directory_without_state_raises_state_missing(tmp_path: Path) -> None:
    with pytest.raises(StateMissing):
        StateReader(str(tmp_path / "missing"))
    environment = open_environment(str(tmp_path))
    with pytest.raises(StateMissing):
        StateReader(environment)
    environment.close()
    with pytest.raises(StateMissing):
        StateReader(str(tmp_path))


def test_a_read_view_opened_before_a_snapshot_install_sees_the_old_state(driver: Driver) -> None:
    driver.put("A")
    with driver.read_view() as before:
        driver.install_empty_snapshot()
        assert before.applied_index() == 1
        assert [job.job_id for job in before.jobs()] == ["A"]
    with driver.read_view() as view:
        assert view.applied_index() == 0
        assert view.jobs() == []


def test_disk_usage_grows_within_the_map_size(driver: Driver) -> None:
    before = driver.reader.space()
    for number in range(50):
        driver.put(f"J{number}", args=b"x" * 4000)
    after = driver.reader.space()
    assert before.live_bytes + 50 * 4000 < after.live_bytes <= after.file_bytes < after.max_bytes == before.max_bytes
    assert before.state_bytes + 50 * 4000 < after.state_bytes <= after.live_bytes


def test_a_reader_opens_a_snapshot_of_the_whole_state(driver: Driver, tmp_path: Path) -> None:
    driver.put("A")
    reader = StateReader(driver.environment)
    copy = reader.open_snapshot()
    driver.put("B")
    environment = open_environment(str(tmp_path / "copy"))
    machine = Machine(environment)
    with environment.begin(write=True) as transaction:
        assert machine.newest_incarnation(transaction) == 0
        assert machine.receive(transaction, copy.read(b"", 1 << 20).data)
        assert machine.install(transaction, index=copy.index)
        assert machine.newest_incarnation(transaction) == 1
    copy.close()
    with StateReader(environment).read_view() as view:
        assert [job.job_id for job in view.jobs()] == ["A"]
    environment.close()


def test_state_size_excludes_the_raft_log(tmp_path: Path) -> None:
    with open_environment(str(tmp_path / "state")) as environment:
        Machine(environment)
        log, reader = environment.open_db(b"raft/log"), StateReader(environment)
        before = reader.space()
        with environment.begin(write=True) as transaction:
            transaction.put(b"entry", bytes(100_000), db=log)
        after = reader.space()
    assert 0 < before.state_bytes == after.state_bytes < after.live_bytes - 100_000


def test_the_commit_id_changes_only_with_a_commit(driver: Driver) -> None:
    reader = StateReader(driver.environment)
    before = reader.commit_id()
    assert reader.commit_id() == before
    driver.put("A")
    assert reader.commit_id() != before
