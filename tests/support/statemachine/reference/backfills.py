"""The model's backfills."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from statemachine.model.records import Backfill, Job, Run, RunKind
from statemachine.protocol import commands as c
from tests.support.statemachine.reference.history import FINAL
from tests.support.statemachine.reference.state import ModelState


class ModelBackfills(ModelState):
    """Handlers named after the tags of their commands. What a model stops and judges is elsewhere."""

    def __init__(self) -> None:
        super().__init__()
        self.backfills: dict[str, Backfill] = {}

    judge: Any
    stop: Any

    def outstanding(self, backfill_id: str) -> list[Run]:
        runs = [run for run in self.runs.values() if run.run_id.endswith(f"-b{backfill_id}")]
        return sorted((run for run in runs if run.state not in FINAL), key=lambda run: run.run_id)

    def start_backfill(self, command: c.StartBackfill) -> c.Reply:
        job = self.jobs.get(command.job_id)
        if job is None:
            return c.BackfillReply(code="unknown_job")
        if command.to_ms > self.now_ms:
            return c.BackfillReply(code="clock_off", detail="a backfill range must be in the past")
        if command.backfill_id not in self.backfills:
            fields: dict[str, Any] = {"job_id": job.job_id, "team": job.team, "args": command.args}
            self.backfills[command.backfill_id] = Backfill(
                backfill_id=command.backfill_id,
                from_ms=command.from_ms,
                to_ms=command.to_ms,
                overlap_policy=command.overlap_policy,
                next_ms=command.from_ms,
                created_ms=self.now_ms,
                **fields,
            )
        return c.BackfillReply(backfill_id=command.backfill_id)

    def step_backfill(self, command: c.StepBackfill) -> c.Reply:
        backfill = self.backfills.get(command.backfill_id)
        if backfill is None or backfill.state != "running" or backfill.next_ms != command.expected_ms:
            return c.BackfillReply(code="not_due")
        if self.owner_of(backfill.job_id) != (command.node, command.epoch):
            return c.BackfillReply(code="stale_epoch")
        job = self.jobs.get(backfill.job_id)
        if job is None:
            self.over(backfill, "cancelled", "the job was deleted")
            return c.BackfillReply()
        if job.version != command.job_version:
            return c.BackfillReply(code="stale_version")
        if command.expected_ms is None and (command.due_ms or command.next_ms is not None):
            return c.BackfillReply(code="malformed")
        if len(command.due_ms) + len(self.outstanding(backfill.backfill_id)) > 64:
            return c.BackfillReply(code="backlog")
        for due_ms in command.due_ms:
            run_id = f"{due_ms:012x}-{job.job_id}-b{backfill.backfill_id}"
            run = self.new_run(job, run_id, RunKind.BACKFILL, due_ms)
            policy = backfill.overlap_policy or (None if job.overlap_policy == "allow" else "queue_all")
            run = replace(run, release_ms=self.now_ms, overlap_policy=policy)
            self.runs[run_id] = run
            self.judge(self.runs[run_id])
        made = backfill.made + len(command.due_ms)
        self.backfills[backfill.backfill_id] = backfill = replace(backfill, next_ms=command.next_ms, made=made)
        if backfill.next_ms is None and not self.outstanding(backfill.backfill_id):
            self.over(backfill, "completed", None)
        return c.BackfillReply(backfill_id=backfill.backfill_id)

    def cancel_backfill(self, command: c.CancelBackfill) -> c.Reply:
        backfill = self.backfills.get(command.backfill_id)
        if backfill is None:
            return c.BackfillReply(code="unknown_backfill")
        if backfill.state == "completed":
            return c.BackfillReply(code="illegal_state", detail="completed")
        if backfill.state == "running":
            self.over(backfill, "cancelled", command.reason)
            for run in self.outstanding(backfill.backfill_id):
                self.stop(run, "cancelled: its backfill was cancelled")
        return c.BackfillReply(backfill_id=backfill.backfill_id)

    def over(self, backfill: Backfill, state: Any, reason: str | None) -> None:
        fields = {"state": state, "reason": reason, "finished_ms": self.now_ms}
        self.backfills[backfill.backfill_id] = replace(backfill, **fields)
        if backfill.job_id in self.jobs:
            self.maybe_remove(self.jobs[backfill.job_id])

    def maybe_remove(self, job: Job) -> bool:
        """Delete a job that is over, if it wants that: no tick to come, no backfill, no run that is not over."""
        has_ticks = job.job_id in self.due or job.paused_ms is not None
        fills = any(one.job_id == job.job_id and one.state == "running" for one in self.backfills.values())
        is_over = not has_ticks and not fills and all(run.state in FINAL for run in self.runs_of(job.job_id))
        if job.after_completion != "delete" or not is_over:
            return False
        self.remove(job)
        return True
