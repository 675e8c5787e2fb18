"""The job service. Each module adds one group of its methods."""

from typing import Any

from node.interface.errors import (
    Overloaded,
)
from node.policy.validation import (
    parse_args,
)
from node.service.core.base import Dependencies
from node.service.core.idempotency import request_digest
from node.service.core.proposer import read_after_commit
from node.service.jobs.changes import JobChanges
from node.service.jobs.puts import JobPuts
from node.service.jobs.reads import JobReads
from node.service.jobs.writes import check_reply
from node.service.search.history import RunHistory
from statemachine.model.job_spec import OverlapPolicy
from statemachine.model.records import (
    Run,
)
from statemachine.protocol.commands import (
    RunNow,
    RunReply,
)


class Jobs(JobReads, JobPuts, JobChanges):
    """Job definitions and their schedules."""

    def __init__(self, deps: Dependencies, *, history: RunHistory) -> None:
        super().__init__(deps)
        self._history = history

    async def run_now(
        self,
        job_id: str,
        *,
        args: Any = None,
        overlap_policy: OverlapPolicy | None = None,
        idempotency_key: str | None = None,
    ) -> Run:
        """Create a manual run that is due now. `args` and `overlap_policy` override the job's."""
        own_args = None if args is None else parse_args(args)
        command = RunNow(
            now_ms=self._clock.wall_ms(),
            job_id=job_id,
            nonce=self._deps.new_id(),
            args=own_args,
            overlap_policy=overlap_policy,
            idempotency_key=idempotency_key,
            body_digest=request_digest("run", job_id=job_id, args=own_args, overlap_policy=overlap_policy),
        )
        reply = await self._proposer.propose(command)
        if reply.code == "backlog":
            raise Overloaded("Too many runs of this team are being replaced at once. Retry shortly.")
        check_reply(job_id, reply)
        assert isinstance(reply, RunReply) and reply.run_id is not None
        return (await read_after_commit("The run was created", self._history.get(reply.run_id), may_expire=True))[0]
