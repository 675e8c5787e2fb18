"""What the model owes to the receivers of notifications."""

from __future__ import annotations

from typing import Any

from statemachine.model.records import Job, Run, RunState
from statemachine.protocol import commands as c
from tests.support.statemachine.reference.history import Change
from tests.support.statemachine.reference.state import ModelState


class OutboxModel(ModelState):
    paused: Any
    maybe_remove: Any

    def settle(self) -> None:
        told, settled = len(self.history.told), self.history.settled
        self.history.settle(self.deleted | self.jobs, self.now_ms)
        self.outbox |= dict.fromkeys(range(told, len(self.history.told)), (self.now_ms, 0))
        fresh = {self.history.changes[place].run.job_id for place in range(settled, self.history.settled)}
        fresh |= self.history.spent_noted
        self.history.spent_noted.clear()
        for job_id in sorted(fresh & {*self.jobs}):
            job = self.jobs[job_id]
            if not self.maybe_remove(job) and job.pause_on_failure is not None:
                self.answer_failures(job, job.pause_on_failure)

    def note_late(self) -> None:
        """With each renewal: what waits and is later than its job can bear, once a run. In order of lanes."""
        waiting = [run for run in self.runs.values() if run.state is RunState.QUEUED and not run.parked]

        def place(run: Run) -> tuple[bool, int, str]:
            return (self.needs[run.run_id].slow, run.release_ms, run.run_id)

        for run in sorted(waiting, key=place):
            job = self.jobs.get(run.job_id)
            late_ms = self.now_ms - run.release_ms
            if late_ms >= 1000 and self.must_supersede(run):
                self.supersede(run)
                continue
            tags = self.definition_of(run).run_on
            has_node = any(one.live and tags.items() <= one.tags.items() for one in self.sessions.values())
            if late_ms >= 1000 and tags != job.run_on and not has_node:
                self.needs[run.run_id] = self.need_now(self.set(run, job_version=job.version))
                continue
            if job is None or job.notify is None or "late" not in job.notify.on or run.late_noted or run.has_started:
                continue
            if late_ms >= max(1000, job.notify.late_s * 1000) and (job.version == run.job_version or run.retries):
                self.history.waiting[len(self.history.changes)] = late_ms
                self.history.changes.append(Change(run, self.set(run, late_noted=True)))

    def answer_failures(self, job: Job, failures_max: int) -> None:
        stats = self.history.stats_of(job.job_id)
        failures = stats.consecutive_failures
        too_many = failures - stats.failures_answered >= failures_max
        if job.paused_ms is None and too_many:
            reason = f"pause_on_failure: {failures} dead runs in a row"
            self.paused(job, c.PauseJob(now_ms=0, job_id=job.job_id, reason=reason))
        if job.paused_ms is not None or too_many:
            self.history.answered[job.job_id] = (stats.last_success_run_id, failures)

    def report_notification(self, command: c.ReportNotification) -> c.Reply:
        next_ms, tries = self.outbox.get(command.number, (-1, 0))
        if next_ms != command.at_ms:
            return c.PlainReply(code="unknown_notification")
        if command.error is None:
            del self.outbox[command.number]
            self.counts["notifications_sent"] += 1
        elif tries == 14:
            del self.outbox[command.number]
            self.counts["notifications_failed"] += 1
        else:
            self.outbox[command.number] = (self.now_ms + min(5000 * 2**tries, 3_600_000), tries + 1)
        return c.PlainReply()
