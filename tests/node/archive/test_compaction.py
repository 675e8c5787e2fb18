"""The choice of files to merge."""

from node.archive.compaction import FILE_RUNS_MAX, merges
from statemachine.model.history_files import DAY_MS, HistoryFile
from tests.support.statemachine.history import a_file


def test_a_busy_day_ends_as_few_files_after_few_rewrites() -> None:
    files: list[HistoryFile] = []
    written = most = 0
    for sequence, now_ms in enumerate(range(0, 2 * DAY_MS, 60_000)):
        files += [a_file(sequence, now_ms, runs=70_000)] if now_ms < DAY_MS else []
        while sources := next(merges(files, now_ms, 8), None):
            merged = a_file(sequence, sources[0].from_ms, runs=sum(file.runs for file in sources))
            files = [file for file in files if file not in sources] + [merged]
            written += merged.runs
        most = max(most, len(files))
    runs = sum(file.runs for file in files)
    assert runs == 1440 * 70_000 and max(file.runs for file in files) <= FILE_RUNS_MAX
    assert most < 80 and written <= 2 * runs


def test_days_retention_classes_and_backfills_are_not_mixed() -> None:
    files = [a_file(0, 0), a_file(1, DAY_MS), a_file(2, 0, keep_hours=24), a_file(3, 0, ended_ms=5 * DAY_MS)]
    assert list(merges(files, 9 * DAY_MS, 2)) == []
