"""The executor for noop targets, which are useful for benchmarks and for trying out a schedule."""

from executor.base.interface import Assignment, Outcome, OutcomeKind, OutputSink

SUCCEEDED = Outcome(kind=OutcomeKind.SUCCEEDED)


class NoopExecutor:
    """Succeeds immediately."""

    async def run(self, assignment: Assignment, output: OutputSink) -> Outcome:
        return SUCCEEDED

    async def close(self) -> None:
        """There is nothing to release."""
