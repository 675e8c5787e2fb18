"""A client of the worker protocol that sends whatever a test asks for, over any channel."""

from itertools import count
from typing import Any

from node.base import worker_protocol as wire
from statemachine.model.cluster_version import VERSION_MAX
from statemachine.model.records import AttemptLease, AttemptOutcome
from statemachine.protocol import commands as c
from statemachine.protocol.codec import decode_reply, encode_command


class RogueWorker:
    """One connection. `updates` keeps everything that the member has said about sessions and claims."""

    def __init__(self, channel: wire.Channel, name: str) -> None:
        self.channel = channel
        self.name = name
        self.updates: list[wire.Update | wire.TakeBack] = []
        self._now_ms = 0
        self._request_ids = count(1)

    async def greet(self) -> RogueWorker:
        await self.channel.send(wire.encode_frame(wire.Hello(protocol=wire.PROTOCOL_VERSION, node=self.name)))
        greeting = wire.decode_greeting(await self.channel.receive())
        assert isinstance(greeting, wire.Welcome), greeting
        self._now_ms = greeting.wall_ms
        return self

    async def open(self, incarnation: int = 1, **fields: Any) -> str | None:
        """Open a session, by default without slots."""
        usual = {"http": "", "raft": "", "version": "0", "tzdata": "", "slots": 0, "ahead": 0} | fields
        return await self.propose(
            c.OpenSession(
                now_ms=self._now_ms, node=self.name, incarnation=incarnation, version_max=VERSION_MAX, **usual
            )
        )

    async def renew(self, incarnation: int = 1, *, draining: bool = False) -> str | None:
        number = next(self._request_ids)
        fields: dict[str, Any] = {"renewal": number, "wall_ms": self._now_ms, "running": 0, "down": ()}
        return await self.ask(wire.Renew(request_id=number, incarnation=incarnation, draining=draining, **fields))

    async def expire(self, incarnation: int = 1) -> str | None:
        return await self.propose(
            c.ExpireSession(now_ms=self._now_ms, node=self.name, incarnation=incarnation, renewal=10**6)
        )

    async def forge(self, run_id: str, token: int = 1) -> list[str | None]:
        """Send output and every kind of report for a run, and return the codes of the replies."""
        output = wire.Output(run_id=run_id, attempt=1, offset=0, data=b"forged", is_last=True, is_repeat=True)
        await self.channel.send(wire.encode_frame([output]))
        return [await self.propose(report) for report in every_report(run_id, token, self._now_ms)]

    async def propose(self, command: c.Command) -> str | None:
        """Return the code of the reply, or None if the outcome is unknown."""
        return await self.ask(wire.Propose(request_id=next(self._request_ids), command=encode_command(command)))

    async def ask(self, request: wire.Propose | wire.Renew) -> str | None:
        await self.channel.send(wire.encode_frame([request]))
        while True:
            frame = wire.decode_gateway_frame(await self.channel.receive())
            self.updates += [one for one in frame if isinstance(one, wire.Update | wire.TakeBack)]
            for one in frame:
                if isinstance(one, wire.Response):
                    return None if one.reply is None else decode_reply(one.reply).code


def every_report(run_id: str, token: int, now_ms: int) -> list[c.Command]:
    """Return one report of each kind that a worker can send, and invalid ones that get errors of their own."""
    about: dict[str, Any] = {"now_ms": now_ms, "run_id": run_id, "token": token}
    times: dict[str, Any] = {"started_ms": now_ms, "finished_ms": now_ms}
    return [
        c.Finish(**about, **times, outcome=AttemptOutcome.LOST),
        c.Start(**about, started_ms=now_ms, lease=AttemptLease(length_ms=10**9)),
        c.Start(**about, started_ms=now_ms),
        c.Detach(**about, started_ms=now_ms, left_ms=0, heartbeat_ms=0, backoff_ms=0),
        c.Finish(**about, **times, outcome=AttemptOutcome.SUCCEEDED),
        c.FinishUnsent(**about, **times, outcome=AttemptOutcome.FAILED),
        c.FinishFailed(**about, **times, outcome=AttemptOutcome.FAILED, answer="rate_limit"),
        c.FinishFailed(**about, **times, outcome=AttemptOutcome.TIMED_OUT, is_unconfirmed=True),
        c.FinishFailed(**about, **times, outcome=AttemptOutcome.FAILED, answer="no_retry_header"),
        c.Withdraw(**about),
        c.Abandon(**about, cause="job_missing"),
    ]
