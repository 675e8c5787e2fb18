"""The timeline of a test: its faults, and the settings that its clients requested."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from math import inf

from chaos.history.allowances import Allowance
from chaos.history.events import Fault, History, JobAutoChanged, Operation, SessionOpened
from chaos.history.periods import ALWAYS, NEVER, Periods, at_least, during, union
from chaos.history.queries import latest_state
from statemachine.model.job_spec import JobRequest
from statemachine.model.records import Job

RECOVERED_S = Allowance(10.0)
"""Time after a fault until runs start on time again."""
EGRESS_FAULTS = ("destination-down", "no-egress")
TARGET_FAULTS = (*EGRESS_FAULTS, "slow-targets")
"""The faults that leave the cluster itself healthy."""
LINGERING_FAULTS = ("slow-disk", "slow-disks", "narrow", "transfer")
"""The faults whose writes, messages or steps outlast their stated duration. They count until healing."""

Definition = JobRequest | Job


class Conditions:
    """The faults and requests of a history, as periods. A setting's period is when it may have applied."""

    def __init__(self, history: History) -> None:
        self._history = history
        self._jobs = latest_state(history).jobs
        self._versions: dict[str, list[tuple[Definition, Periods]]] = {}
        self._requests: defaultdict[str | None, list[Operation]] = defaultdict(list)
        for op in history.operations:
            if op.result != "fail":
                self._requests[op.subject].append(op)
        self.first_sessions: dict[str, SessionOpened] = {}
        self.automatic_pauses: set[tuple[str, int]] = set()
        """The job ID and the version of each pause that no client requested."""
        for entry in history.truth:
            if isinstance(entry, SessionOpened):
                self.first_sessions.setdefault(entry.node, entry)
            elif isinstance(entry, JobAutoChanged) and entry.version is not None:  # See `failing_jobs_auto_pause`.
                pause = Operation(kind="pause", node="", invoked_s=entry.at_s, ended_s=entry.at_s, result="ok")
                self._requests[entry.job_id].append(pause)
                self.automatic_pauses.add((entry.job_id, entry.version))
        self.faults_s = [self._span_s(fault) for fault in history.faults if fault.kind not in TARGET_FAULTS]
        """The start and end of each fault of the cluster."""
        self.faults_s += [
            (one.from_s, max(one.from_s, history.healed_s) if one.until_s == inf else one.until_s)
            for one in history.outages
        ]
        self.disturbed = union(during(from_s, until_s + RECOVERED_S) for from_s, until_s in self.faults_s)

    def _span_s(self, fault: Fault) -> tuple[float, float]:
        until_s = None if fault.kind in LINGERING_FAULTS else fault.until_s
        return fault.at_s, min(until_s or inf, self._history.healed_s)

    def without_egress(self, node: str, longer_s: float = 0.0) -> Periods:
        """Return when the node could not connect to its targets, with `longer_s` added to each period."""
        faults = (fault for fault in self._history.faults if fault.kind in EGRESS_FAULTS and _hits(fault, node))
        return union(during(from_s, until_s + longer_s) for from_s, until_s in map(self._span_s, faults))

    def cut_off_s(self, node: str, kind: str) -> list[tuple[float, float]]:
        """Return the start and end of each fault of one of the EGRESS_FAULTS in which the node could not connect."""
        return [self._span_s(one) for one in self._history.faults if one.kind == kind and _hits(one, node)]

    def present(self, node: str) -> Periods:
        """Return when the node had joined the cluster and was running."""
        outages = (during(one.from_s, one.until_s) for one in self._history.outages if one.node == node)
        return during(self.first_sessions[node].at_s) - union(outages)

    def cluster_outages(self) -> Periods:
        """Return when all the nodes with a replica were down."""
        members = self.first_sessions.keys() - set(self._history.workers)
        downs = [one for one in self._history.outages if one.kind == "down"]
        periods = (union(during(one.from_s, one.until_s) for one in downs if one.node == node) for node in members)
        return at_least(len(members), periods) if members else NEVER

    def nodes_for(self, job: Definition) -> list[str]:
        """Return the nodes that match the job's `run_on`."""
        return [node for node in self.first_sessions if job.run_on.items() <= self._history.tags.get(node, {}).items()]

    def requests(self, subject: str | None, *kinds: str) -> list[Operation]:
        """Return the requests of these kinds that took effect or may have."""
        return [op for op in self._requests[subject] if op.kind in kinds]

    def in_force(self, requests: Sequence[Operation]) -> Iterator[tuple[Operation, Periods]]:
        """Yield each write to one setting with its period, which ends when a later write is acknowledged."""
        for op in requests:
            done_s = self.done_s(op)
            later = (one for one in requests if one.invoked_s >= done_s or (one.version or 0) > (op.version or inf))
            ends_s = (one.ended_s for one in later if one.result == "ok" and one is not op)
            is_repeatable = op.tries > 1 and op.kind == "update"  # It has neither a key nor an expected version.
            yield op, during(op.invoked_s, inf if is_repeatable else min(ends_s, default=inf))

    def done_s(self, op: Operation) -> float:
        """Return the latest time at which a request took effect. An unanswered try can commit until the fault ends."""
        return op.ended_s if op.result == "ok" and op.tries == 1 else (during(op.ended_s) - self.disturbed).first_s

    def definitions(self, job_id: str, period: Periods) -> list[Definition]:
        """Return the definitions that the job may have had in the period."""
        return [job for job, when in self.versions(job_id) if when & period] or [self._jobs[job_id]]

    def versions(self, job_id: str) -> list[tuple[Definition, Periods]]:
        """Return each definition of the job with its period. If no response named the job, use the stored one."""
        if job_id not in self._versions:
            requests = self.in_force(self.requests(job_id, "create", "update"))
            self._versions[job_id] = [(op.definition, when) for op, when in requests if op.definition]
        return self._versions[job_id] or [(self._jobs[job_id], ALWAYS)]

    def paused(self, job_id: str) -> Periods:
        """Return when the job may have been paused. The final state tells the outcome of unanswered requests."""
        requests = self.requests(job_id, "pause", "resume")
        until_s = inf if self._jobs[job_id].paused_ms else max(map(self.done_s, requests), default=0.0)
        return union(when for op, when in self.in_force(requests) if op.kind == "pause") & during(0.0, until_s)


def _hits(fault: Fault, node: str) -> bool:
    """A proxy that answers for a destination accepts every connection."""
    words = fault.description.split()
    return "proxy" not in words if fault.kind == "destination-down" else node in words
