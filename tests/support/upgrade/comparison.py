"""Compare the answers of an old API with today's. Today's may have more fields, but every old field keeps its value."""

import re
from collections.abc import Collection, Iterator
from typing import Any

from bench.harness.api import Json
from bench.harness.jobs import FINAL
from node.base.clock import unix_ms
from node.interface.placeholders import masked_webhook
from tests.support.upgrade.reopening import Reopened

RUN_IDENTITY = ("run_id", "job_id", "team", "kind", "due_at")
"""The fields that an unfinished run keeps."""
PROGRESS = frozenset(
    {"stats", "health", "last_error", "next_run_at", "next_tick_at", "finished"}  # of a job
    | {"state", "outstanding", "finished_at"}  # of a backfill
)
"""The fields of a `live-*` job and its backfills that follow its runs."""
TRANSIENT = frozenset({"notification_failures", "oldest_waiting_s"})
"""Fields that change as soon as a cluster runs on the data."""
BAD_REQUEST = 400


def changes(
    reopened: Reopened, pattern: str, *, ignored_jobs: Collection[str] = (), ignored_fields: Collection[str] = ()
) -> list[str]:
    """Return the differences in the answers to the recorded paths that match `pattern`, if the old API had them.

    Lists are compared without the items of the jobs with the IDs `ignored_jobs`, and objects without `ignored_fields`.
    """
    settled = _Settled(reopened, ignored_jobs, ignored_fields)
    recorded = reopened.data.answers
    paths = [path for path in recorded if re.fullmatch(pattern, path) and recorded[path] != BAD_REQUEST]
    assert paths, f"no recorded path matches {pattern}"
    return [
        line
        for path in paths
        for line in differences(settled.part(recorded[path]), settled.part(reopened.answers[path]), path)
    ]


def differences(old: Any, new: Any, place: str) -> Iterator[str]:
    """Yield a line for each value in `old` that `new` lacks or has changed."""
    if isinstance(old, dict) and isinstance(new, dict):
        for field in old.keys() - TRANSIENT:
            if field == "next_run_at" and _differs_by_jitter(old, new):
                continue
            yield from differences(old[field], new.get(field, "(missing)"), f"{place}.{field}")
    elif isinstance(old, list) and isinstance(new, list):
        old, new = ([item for item in items if not _is_unset_field(item)] for items in (old, new))
        if len(old) != len(new):
            yield f"{place}: had {len(old)} items, has {len(new)}"
            return
        for index, (old_item, new_item) in enumerate(zip(old, new, strict=True)):
            yield from differences(old_item, new_item, f"{place}[{index}]")
    elif isinstance(old, str) and place.endswith(".notify.url") and new == masked_webhook(old):
        pass  # The placeholder has a fingerprint of the whole URL.
    elif place.endswith(".misfire_grace_s") and (old, new) == (60, None):
        pass  # Releases before 0.8.0 showed the default.
    elif old != new:
        yield f"{place}: was {old!r:.200}, is {new!r:.200}"


def _differs_by_jitter(old: Json, new: Json) -> bool:
    """Return whether a job's next run is the old tick plus its jitter, which releases before 0.7.0 left out."""
    if not (old["next_run_at"] and new["next_run_at"]):
        return False
    return 0 <= unix_ms(new["next_run_at"]) - unix_ms(old["next_run_at"]) <= 1000 * new["jitter_s"]


def _is_unset_field(item: Any) -> bool:
    """Return whether an item of a version's `changes` only names a field of a new target. Targets gain fields."""
    return isinstance(item, dict) and item.keys() == {"path", "new"} and item["new"] is None


class _Settled:
    """Leaves out of an answer what was in progress, or did not exist, when the old answers were recorded."""

    def __init__(self, reopened: Reopened, ignored_jobs: Collection[str], ignored_fields: Collection[str]) -> None:
        data = reopened.data
        self._live_job_ids = data.live_job_ids
        self._ignored_jobs = {*data.facts["late_job_ids"].values(), *ignored_jobs}
        self._ignored_fields = set(ignored_fields)
        self._finished_run_ids = {run["run_id"] for run in data.runs() if run["state"] in FINAL}

    def part(self, answer: Any) -> Any:
        if isinstance(answer, list):
            return [self.part(item) for item in answer if not self._is_in_progress(item)]
        if not isinstance(answer, dict):
            return answer
        if self._is_in_progress(answer):
            return {field: answer[field] for field in RUN_IDENTITY}
        is_live = answer.get("job_id") in self._live_job_ids and "run_id" not in answer
        ignored = self._ignored_fields | PROGRESS if is_live else self._ignored_fields
        return {field: value for field, value in answer.items() if field not in ignored}

    def _is_in_progress(self, item: Json) -> bool:
        if item.get("job_id") in self._ignored_jobs:
            return True
        is_live_run = item.get("job_id") in self._live_job_ids and "run_id" in item
        return is_live_run and item["run_id"] not in self._finished_run_ids
