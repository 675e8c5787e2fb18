"""Wait for a run and stream its log, for `horae job run --wait`."""

import asyncio

from horae.cli.run.logs import LogPrinter
from horae.cli.support.api import CommandFailed
from horae.cli.support.output import Json, cell, sanitize
from horae_sdk import RESUME_AFTER_S, AsyncClient, ClientError, NoQuorum, Unreachable
from statemachine.model.records import FINAL_STATES

POLL_S = 1.0
OUTAGE_S_MAX = 120.0
"""Time for which the cluster may be unavailable before the wait ends with an error."""
LOG_DRAIN_S = 30.0
"""Time for which the log of a finished run may deliver nothing before the wait ends without the rest of it."""


async def wait_for_run(client: AsyncClient, run: Json, *, all_nodes: bool, log_to_stderr: bool) -> Json:
    """Print the run's log from its first attempt, and return the finished run.

    The result comes from the run, never from the log, which a node failure can make unavailable.
    """
    printer = LogPrinter(
        client,
        follow=True,
        from_attempt=1,
        resumes_max=round(OUTAGE_S_MAX / RESUME_AFTER_S),
        to_stderr=log_to_stderr,
        shows_end=all_nodes,
    )
    while all_nodes and not run.get("nodes", {}).get("total") and run["state"] not in FINAL_STATES:
        run = await _next_state(printer, run)
    if run["state"] != "skipped":
        run = await _follow(printer, run)
    printer.note(f"--- {_result(run)}")
    return run


async def _follow(printer: LogPrinter, run: Json) -> Json:
    log = asyncio.create_task(_print_log(printer, run["run_id"]))
    try:
        while run["state"] not in FINAL_STATES:
            run = await _next_state(printer, run, log)
        seen = None
        while not log.done() and seen != printer.events:
            seen = printer.events
            await asyncio.wait([log], timeout=LOG_DRAIN_S)
        if log.done():
            log.result()
        else:
            printer.note("--- The rest of the log is not available.")
    finally:
        log.cancel()
    return run


async def _print_log(printer: LogPrinter, run_id: str) -> None:
    try:
        await printer.print_run(run_id)
    except (ClientError, CommandFailed) as error:
        printer.note(f"--- {sanitize(error.detail if isinstance(error, ClientError) else error.message)}")


async def _next_state(printer: LogPrinter, run: Json, log: asyncio.Task[None] | None = None) -> Json:
    """Return the run after POLL_S, or as soon as its log ends. Report why it waits. Outlast a short outage."""
    if log is None or log.done():
        await asyncio.sleep(POLL_S)
    else:
        await asyncio.wait([log], timeout=POLL_S)
    loop = asyncio.get_running_loop()
    deadline = loop.time() + OUTAGE_S_MAX
    while True:
        try:
            latest = await printer.client.run(run["run_id"])
            break
        except NoQuorum, Unreachable:
            if loop.time() > deadline:
                raise
            await asyncio.sleep(POLL_S)
    if (reason := _waiting_reason(latest)) not in (None, _waiting_reason(run)):
        printer.note(f"--- {reason}")
    return latest


def _waiting_reason(run: Json) -> str | None:
    if run["state"] == "retrying":
        return f"{_last_attempt(run)}; next attempt at {cell(run.get('retry_at'))}"
    if run["state"] == "queued" and run["reason"]:
        return sanitize(run["reason"])
    return None


def _result(run: Json) -> str:
    """Describe a finished run. The reason is omitted if it only repeats the outcome of the last attempt."""
    is_repeated = any(run["reason"] == attempt["outcome"] for attempt in run["attempts"][-1:])
    causes = "; ".join(filter(None, (None if is_repeated else run["reason"], _last_attempt(run))))
    return sanitize(f"{run['state']}: {causes}" if causes and run["state"] != "succeeded" else run["state"])


def _last_attempt(run: Json) -> str:
    """Describe the run's last finished attempt, or return an empty string."""
    if not run["attempts"]:
        return ""
    last = run["attempts"][-1]
    detail = last.get("detail") or (None if last["status"] is None else f"status {last['status']}")
    return sanitize(
        f"attempt {last['attempt']} {last['outcome'].replace('_', ' ')}" + (f": {detail}" if detail else "")
    )
