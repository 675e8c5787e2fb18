"""The recording target of a live run: an HTTP server in its own process.

It writes each call to disk before it responds. The URL path selects the behaviour, as in the simulator. Run it as
`python -m chaos.live.sink HOST PORT FILE SEED`.
"""

import asyncio
import os
import random
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Literal

import msgspec
from aiohttp import web

from chaos.history.events import TargetCall, TargetCallEnd
from chaos.history.notifications import LOST, MESSAGE_ID, REFUSED, may_fail
from chaos.workload.hostile import INTERIM
from chaos.workload.jobs import REFUSAL_SHARES, REFUSING, call_duration_s
from node.base.clock import SystemClock

HANG_S = 60.0
"""Duration of a call that hangs. It is longer than any attempt timeout in the workload."""
SUCCEEDED, FAILED = 200, 500
BACKLOG = 1024
RECEIVERS = ("/bell", "/flaky")


class Notified(msgspec.Struct, frozen=True, kw_only=True):
    """A notification as it was received. It is parsed after the run, so that a malformed one fails the run."""

    at: float
    peer: str
    path: str
    message_id: str
    body: str
    accepted: bool


class Line(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One event. Its time is on the machine's monotonic clock, and the caller's address stands for its node."""

    call: TargetCall | None = None
    end: TargetCallEnd | None = None
    notified: Notified | None = None


class Record:
    """An append-only file with one JSON line per event."""

    def __init__(self, path: Path) -> None:
        self._descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
        self._written = self._synced = 0
        self._syncing = asyncio.Lock()

    def write(self, line: Line) -> None:
        os.write(self._descriptor, msgspec.json.encode(line) + b"\n")
        self._written += 1

    async def wait_on_disk(self) -> None:
        """Wait until all written lines are on disk.

        One sync in a thread serves all waiters. Blocking the loop would delay the timestamps of a burst by up to a
        second.
        """
        wanted = self._written
        async with self._syncing:
            if self._synced < wanted:
                written = self._written
                await asyncio.to_thread(os.fdatasync, self._descriptor)
                self._synced = written


def read_record(path: Path) -> Iterator[Line]:
    """Yield the complete lines of a record file; the last line may be truncated."""
    if not path.exists():
        return
    for line in path.read_bytes().split(b"\n")[:-1]:
        yield msgspec.json.decode(line, type=Line)


class Sink:
    """The request handlers. Random behaviour is seeded per call, so it does not depend on arrival order."""

    def __init__(self, record: Record, seed: str) -> None:
        self._record = record
        self._seed = seed
        self._clock = SystemClock()
        self._tries: Counter[str] = Counter()

    async def handle_notification(self, request: web.Request) -> web.Response:
        """Record a notification, then accept it, reject it, or accept it but respond with an error."""
        message_id, body = request.headers[MESSAGE_ID], await request.text()
        self._tries[message_id] += 1
        can_fail = may_fail(request.path, self._tries[message_id])
        which = random.Random(f"{self._seed} {message_id}").random() if can_fail else 1.0
        notified = Notified(
            at=self._clock.monotonic(),
            peer=request.remote or "",
            path=request.path,
            message_id=message_id,
            body=body,
            accepted=which >= REFUSED,
        )
        self._record.write(Line(notified=notified))
        await self._record.wait_on_disk()
        return web.Response(status=FAILED if which < REFUSED + LOST else SUCCEEDED)

    async def handle(self, request: web.Request) -> web.Response:
        headers = request.headers
        run, token = headers["Horae-Run-Id"], int(headers["Horae-Fence-Token"])
        peer = request.remote or ""
        call = TargetCall(
            at_s=self._clock.monotonic(),
            node=peer,
            run_id=run,
            job_id=headers["Horae-Job-Id"],
            attempt=int(headers["Horae-Attempt"]),
            token=token,
            args=await request.text(),
            due_at=headers.get("Horae-Due-At"),
        )
        self._record.write(Line(call=call))
        how: Literal["succeeded", "failed", "lost", "killed"] = "killed"
        rng, response = random.Random(f"{self._seed} {run} {token}"), None
        try:
            how = await self._act(request, rng)
            if how == "failed" and rng.random() < 2 * REFUSAL_SHARES.get(request.match_info["script"], 0):
                never = web.Response(status=FAILED, headers={"Horae-Retry": "never"})
                response = rng.choice([web.Response(status=410), never])
        finally:
            end = TargetCallEnd(
                at_s=self._clock.monotonic(),
                node=peer,
                run_id=run,
                token=token,
                outcome=how,
                refuses_retry=response is not None,
            )
            self._record.write(Line(end=end))
        await self._record.wait_on_disk()
        if response is None:
            response = web.Response(status=SUCCEEDED if how == "succeeded" else FAILED)
        if "close" in request.query:
            response.force_close()
        return response

    async def _act(self, request: web.Request, rng: random.Random) -> Literal["succeeded", "failed", "lost"]:
        script = request.match_info["script"]
        while script == INTERIM:  # Until the caller disconnects.
            await request.writer.write(b"HTTP/1.1 102 Processing\r\n\r\n" * 2000)
            await asyncio.sleep(0.01)
        await asyncio.sleep(min(call_duration_s(script, rng), HANG_S))
        if script == "deadly" and rng.random() < 0.1 and request.transport is not None:
            request.transport.abort()  # The call took effect, but its response is lost.
            return "lost"
        fails = script in ("broken", REFUSING) or (script == "failing" and rng.random() < 0.7)
        return "failed" if fails else "succeeded"


async def serve(host: str, port: int, record: Record, seed: str) -> None:
    """Serve until the process is killed."""
    app = web.Application()
    sink = Sink(record, seed)
    for path in RECEIVERS:
        app.router.add_post(path, sink.handle_notification)
    app.router.add_post("/{script}", sink.handle)
    # Cancel a handler when its caller disconnects; that is how a killed attempt is detected.
    runner = web.AppRunner(app, access_log=None, handler_cancellation=True)
    await runner.setup()
    await web.TCPSite(runner, host, port, backlog=BACKLOG).start()
    await asyncio.Event().wait()


def main() -> None:
    host, port, path, seed = sys.argv[1:]
    asyncio.run(serve(host, int(port), Record(Path(path)), seed))


if __name__ == "__main__":
    main()
