"""The driver's order of operations, sleep times and error handling."""

import selectors
import socket
from collections.abc import Iterator
from typing import Any

import pytest

from raftlog.base.messages import ReadIndexRequest
from raftlog.consensus.outbox import Outgoing
from raftlog.driver import Driver
from raftlog.replica.ready import Ready
from tests.support.raftlog.sample_status import STATUS

ONE = Outgoing("n2", ReadIndexRequest(1))
TWO = Outgoing("n3", ReadIndexRequest(2))


class Selector(selectors.DefaultSelector):
    """A selector that records its timeouts instead of waiting."""

    waits: list[float | None]

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        self.waits.append(timeout)
        return super().select(0)


class Script:
    """A fake node and peers that record every call from the driver in one list."""

    def __init__(self) -> None:
        self.qualities: dict[str, object] = {}
        self.calls: list[Any] = []
        self.now_s = 100.0
        self.deadlines = {"node": 101.0, "peers": 102.0, "server": 103.0}
        self.finished: str | None = None
        self.failing = self.dns_error = ""
        self.out: dict[str, Any] = {"immediate": [ONE], "held": [TWO]}
        self.selector = Selector()
        self.selector.waits = []
        self.driver = Driver(
            node=self,
            peers=self,
            server=Server(self),
            disk_monitor=Monitor(self),
            selector=self.selector,
            clock=lambda: self.now_s,  # type: ignore[arg-type]
        )

    def call(self, name: str) -> None:
        self.calls.append(name)
        if name == self.failing:
            raise RuntimeError(name)

    def step(self, applying: object) -> Ready:
        self.call("step")
        return Ready(**self.out, results=[], read_states=[], events=[], status=STATUS, status_changed=False)

    def skip_step(self) -> None:
        return None

    def commit(self, waiting: object) -> None:
        self.call("commit")

    def refreshed(self, ready: Ready) -> Ready:
        return ready

    def next_deadline(self) -> float:
        return self.deadlines["node"]

    def turn(self) -> None:
        self.call("peers turn")

    def next_turn_s(self) -> float:
        return self.deadlines["peers"]

    def send(self, peer: str, message: ReadIndexRequest) -> None:
        self.call(f"send {message.round}")

    def flush(self) -> None:
        self.call("flush")

    def errors(self) -> dict[str, str | None]:
        return {"n2": None}

    def peers_to_connect(self) -> dict[str, str]:
        return {"n2": ""}

    def reach(self, members: dict[str, str]) -> None:
        self.call(f"reach {', '.join(members)}")

    def set_cluster_id(self, cluster_id: str) -> None:
        pass

    def reset(self, reason):
        self.call("reset")

    def set_isolated(self, isolated: bool) -> None:
        self.call(f"isolated: {isolated}")


class Server:
    def __init__(self, script: Script) -> None:
        self.script = script

    @property
    def finished(self) -> str | None:
        return self.script.finished

    def turn(self) -> None:
        self.script.call("server turn")

    def next_turn_s(self) -> float:
        return self.script.deadlines["server"]

    def deliver(self, ready: Ready) -> None:
        self.script.call("deliver")
        self.script.finished = "done"


class Monitor:
    """A fake DiskMonitor. The real one must run between transactions, right after the commit."""

    def __init__(self, script: Script) -> None:
        self.script = script

    def completed(self, ready: Ready) -> Ready:
        return ready

    def turn(self) -> list[Outgoing]:
        self.script.call("monitor turn")
        return []

    def should_isolate(self) -> bool:
        return False


@pytest.fixture
def script() -> Iterator[Script]:
    script = Script()
    yield script
    script.driver.close()
    script.selector.close()


def test_held_messages_follow_the_commit_and_results_come_last(script: Script) -> None:
    assert script.driver.run() == "done"
    assert script.calls == [
        "peers turn", "server turn", "step", "send 1", "flush", "commit", "send 2", "flush", "deliver",
        "monitor turn", "reach n2", "isolated: False",
    ]  # fmt: skip


def test_no_flush_without_messages(script: Script) -> None:
    script.out = {"immediate": [], "held": []}
    script.driver.turn()
    assert "flush" not in script.calls


def test_input_is_read_before_the_step(script: Script) -> None:
    one, other = socket.socketpair()
    with one, other:
        other.send(b"x")
        script.selector.register(one, selectors.EVENT_READ, lambda mask: script.call("input"))
        script.driver.turn()
    assert script.calls[:4] == ["input", "peers turn", "server turn", "step"]


@pytest.mark.parametrize("first", ["node", "peers", "server"])
def test_driver_sleeps_until_the_earliest_deadline(script: Script, first: str) -> None:
    script.deadlines[first] = 100.25
    script.driver.turn()
    assert script.selector.waits == [0.25]


def test_driver_does_not_sleep_while_work_remains(script: Script) -> None:
    script.deadlines["node"] = 99.0
    script.driver.turn()
    assert script.selector.waits == [0.0]


@pytest.mark.parametrize("failing", ["peers turn", "server turn", "step", "send 1", "flush"])
def test_error_before_the_commit_prevents_the_commit(script: Script, failing: str) -> None:
    script.failing = failing
    with pytest.raises(RuntimeError):
        script.driver.run()
    assert script.calls[-1] == failing
    assert "commit" not in script.calls
    assert "send 2" not in script.calls


def test_failed_commit_acknowledges_nothing(script: Script) -> None:
    script.failing = "commit"
    with pytest.raises(RuntimeError):
        script.driver.run()
    assert script.calls[-1] == "commit"


def test_connections_are_reset_when_the_node_asks_for_it(script):
    script.out["resets_connections"] = True
    script.driver.run()
    assert script.calls.count("reset") == 1
