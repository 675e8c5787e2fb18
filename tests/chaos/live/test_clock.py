"""Cleanup of libfaketime's shared memory."""

from pathlib import Path

from chaos.live.clock import delete_stale_faketime_files


def test_only_faketime_files_of_dead_processes_are_deleted(tmp_path: Path) -> None:
    shared, processes = tmp_path / "shm", tmp_path / "proc"
    (processes / "77").mkdir(parents=True)
    shared.mkdir()
    left = {"faketime_shm_78", "sem.faketime_sem_78"}
    names = left | {"faketime_shm_77", "sem.faketime_sem_77", "faketime_shm_x", "other_78"}
    for name in names:
        (shared / name).touch()
    delete_stale_faketime_files(shared, processes)
    assert {path.name for path in shared.iterdir()} == names - left
