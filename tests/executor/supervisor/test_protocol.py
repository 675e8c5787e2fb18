"""The wire format of protocol version 1, which the supervisors of earlier builds keep using after an upgrade."""

import msgspec
import pytest

from executor.base.interface import Outcome, OutcomeKind, SurvivingAttempt
from executor.supervisor import protocol
from executor.supervisor.protocol import Forget, Hello, Output, Read, Renew, Stop

KEY = ("r", 7)
ATTEMPT = {"run_id": "r", "fence_token": 7, "attempt": 1, "started_ms": 5, "is_running": True}
OUTCOME = {"kind": "lost", "status": 3, "detail": "x", "finished_ms": 9}


@pytest.mark.parametrize(
    ("request_", "fields"),
    [
        (Read(KEY, 3), {"type": "Read", "key": ["r", 7], "offset": 3}),
        (Renew(1.5), {"type": "Renew", "boot_s": 1.5}),
        (Stop(KEY, True), {"type": "Stop", "key": ["r", 7], "immediately": True}),
        (Forget(KEY), {"type": "Forget", "key": ["r", 7]}),
    ],
)
def test_earlier_supervisor_understands_the_requests(request_: protocol.Message, fields: dict[str, object]) -> None:
    encoded = protocol.encode(request_)
    assert int.from_bytes(encoded[:4]) == len(encoded) - 4
    assert msgspec.msgpack.decode(encoded[4:]).items() >= fields.items()


def test_node_understands_an_earlier_supervisor() -> None:
    hello = msgspec.msgpack.encode({"type": "Hello", "version": 1, "pid": 2, "attempts": [ATTEMPT], "later": 1})
    assert protocol.HELLO.decode(hello) == Hello(protocol.VERSION, 2, [SurvivingAttempt(**ATTEMPT)])
    output = msgspec.msgpack.encode({"type": "Output", "key": KEY, "offset": 3, "data": b"a", "outcome": OUTCOME})
    decoded = protocol.OUTPUT.decode(output)
    assert decoded == Output(KEY, 3, b"a", Outcome(kind=OutcomeKind.LOST, status=3, detail="x"))
    assert decoded.outcome.finished_ms == 9
