"""Asynchronous targets, which respond with 202 and complete the attempt later through a node that the request named.

Each attempt is a separate client. Most report success once. Others report failure, with or without a retry,
stay silent, report after the timeout, report twice, or report before the 202 is sent.
"""

import asyncio

from chaos.workload.requests import Requests
from node.interface.runs import Completion, CompletionOutcome

DONE, FAILED, SILENT, LATE, DOUBLED, EARLY = "done", "failed", "silent", "late", "doubled", "early"
BEHAVIOURS = (DONE, DONE, DONE, FAILED, SILENT, LATE, DOUBLED, EARLY)
WORK_S = (0.05, 2.5)
REFUSES_AFTER_S = 1.5
"""A target that fails after this much work refuses a retry."""
LATE_S = (0.5, 6.0)
"""Bounds on the time by which a late completion misses the timeout."""
HEARTBEAT_EVERY_S = 1.5
HOLDERS = ("first", "first", "second")
"""The holder that each heartbeat names. The second stands for a process that got a copy of the request."""
OTHER: dict[CompletionOutcome, CompletionOutcome] = {"succeeded": "failed", "failed": "succeeded"}


async def finish_attempt(requests: Requests, run_id: str, token: int, timeout_s: float, *, beats: bool) -> None:
    """Work on the attempt and complete it, with a randomly chosen behaviour."""
    rng = requests.rng
    behaviour = rng.choice(BEHAVIOURS)
    work_s = 0.0 if behaviour == EARLY else rng.uniform(*WORK_S)
    if behaviour == SILENT:
        return
    if behaviour == LATE:
        work_s = timeout_s + rng.uniform(*LATE_S)
    if beats and behaviour != LATE:
        for holder in HOLDERS[: rng.randint(1, 3)]:
            await asyncio.sleep(min(work_s, HEARTBEAT_EVERY_S))
            await _heartbeat(requests, run_id, token, holder)
    else:
        await asyncio.sleep(work_s)
    outcome: CompletionOutcome = "failed" if behaviour == FAILED else "succeeded"
    await _complete(requests, run_id, token, outcome, retry=behaviour != FAILED or work_s < REFUSES_AFTER_S)
    if behaviour == DOUBLED:
        await _complete(requests, run_id, token, rng.choice([outcome, OTHER[outcome]]))


async def _heartbeat(requests: Requests, run_id: str, token: int, holder: str) -> None:
    call = lambda scheduler: scheduler.runs.heartbeat(run_id, token=token, progress="working", holder=holder)  # noqa: E731
    await requests.repeat("heartbeat", call, subject=run_id, token=token, name=holder)


async def _complete(
    requests: Requests, run_id: str, token: int, outcome: CompletionOutcome, *, retry: bool = True
) -> None:
    completion = Completion(outcome=outcome, detail="chaos", retry=retry)
    call = lambda scheduler: scheduler.runs.complete(run_id, token=token, completion=completion)  # noqa: E731
    await requests.repeat("complete", call, subject=run_id, token=token, outcome=outcome, refuses_retry=not retry)
