"""Interrupt a step that stalls the event loop while it handles a tenant's input, and pause that tenant.

Code that handles such input runs under `call` or `run`. A CPU timer samples the stack, so these cost almost nothing, an
idle process is never woken, and a suspended process does not look stalled. A call into a C library cannot be
interrupted before it returns. Without `watching`, as in the simulator, nothing is interrupted.
"""

import asyncio
import gc
import logging
import signal
import sys
import time
import traceback
import types
from collections import defaultdict
from collections.abc import Awaitable, Callable, Generator, Iterator
from contextlib import contextmanager
from contextvars import Context
from typing import Any, NamedTuple

STEP_MAX_S = 0.5
"""CPU time after which a step is interrupted. A lease allows a stall of about four times as much."""
STALL_PAUSE_S = 2.5
"""Time for which the tenant's further steps wait after that. No other pause is longer."""
ITERATION_MAX_S = 0.25
"""CPU time of one tenant's steps in one iteration of the event loop, after which it is paused for the same time."""
SAMPLE_S = 0.025
SAMPLE_CHARGE_MAX_S = 0.125
"""The most that one sample counts towards STEP_MAX_S. A stopped virtual machine can look like a single long sample."""
UNATTRIBUTED_S = 1.5
"""CPU time of one iteration after which the stack is logged, although no tenant's step is running."""
STACK_FRAMES_MAX = 20
STALLED_DETAIL = "interrupted, because processing this job's data stalled the node"
_IMPORTER = "<frozen importlib._bootstrap>"

logger = logging.getLogger(__name__)


class Stall(NamedTuple):
    """An interrupted step. `subject` is the id of its job or run, or None if it was not stored work."""

    tenant: str
    subject: str | None
    function: str


class Stalled(Exception):
    """Raised by `call` and `run` for a step that was interrupted. The message is for the job's owner."""


class _Interrupt(BaseException):
    """Not an Exception, so that the stalled code cannot handle it and continue. Its argument is the step's caller."""

    def for_caller(self) -> BaseException:
        """Return the exception that the calling `call` or `run` must raise. A nested one passes the interrupt on."""
        return Stalled(STALLED_DETAIL) if self.args[0] is sys._getframe(1) else self


class _State:
    """The state of this process. It is global, because signal handlers are."""

    def __init__(self) -> None:
        self.paused_until_s: dict[str, float] = {}
        self.stalls = 0
        self.on_stall: Callable[[Stall], None] = lambda stall: None


_state = _State()


def stall_count() -> int:
    """Return the number of stalls in this process."""
    return _state.stalls


def pause_s(tenant: str) -> float:
    """Return the seconds for which the tenant's steps must still wait, or 0."""
    if tenant not in _state.paused_until_s:
        return 0.0
    if (left_s := _state.paused_until_s[tenant] - time.monotonic()) > 0:
        return left_s
    del _state.paused_until_s[tenant]
    return 0.0


async def wait(tenant: str) -> None:
    """Wait until the tenant is not paused."""
    while left_s := pause_s(tenant):  # noqa: ASYNC110
        await asyncio.sleep(left_s)


def call[T](tenant: str, subject: str | None, function: Callable[..., T], *arguments: Any) -> T:
    """Call a function as one step of a tenant. Raises Stalled. A caller with many such steps checks `pause_s` first.

    The function can be stopped anywhere, so it must release shared resources in `finally` or `with`. If calls are
    nested, the outermost one is charged and interrupted.
    """
    try:
        return _step(tenant, subject, function, arguments)
    except _Interrupt as interrupt:
        raise interrupt.for_caller() from None


def _step[T](tenant: str, subject: str | None, function: Callable[..., T], arguments: tuple[Any, ...]) -> T:
    """The sampler finds this frame and reads its arguments. It exists only while `call` can catch the interrupt."""
    return function(*arguments)


@types.coroutine
def run[T](tenant: str, subject: str | None, work: Awaitable[T]) -> Generator[Any, None, T]:
    """Await `work`, with the code between two suspensions as a step. Raises Stalled. Its own tasks are not covered."""
    steps = work.__await__()
    error: BaseException | None = None
    while True:
        while tenant in _state.paused_until_s:
            try:
                yield from wait(tenant).__await__()
            except asyncio.CancelledError as cancelled:  # It waits too, because the cleanup may stall.
                error = cancelled
        try:
            awaited = _step(tenant, subject, steps.send if error is None else steps.throw, (error,))
        except StopIteration as stop:
            result: T = stop.value
            return result
        except _Interrupt as interrupt:
            raise interrupt.for_caller() from None
        finally:
            error = None
        try:
            yield awaited
        except GeneratorExit:
            steps.close()
            raise
        except BaseException as thrown:
            error = thrown


def report(stall: Stall, stack: str = "") -> None:
    """Log and count a stall, and pass it to the listener of `watching`. Call this for a helper process's stall."""
    _state.stalls += 1
    message = "interrupted a stall of the event loop in %s (tenant: %s; job or run: %s)\n%s"
    logger.error(message, stall.function, stall.tenant, stall.subject or "none", stack, extra=stall._asdict())
    _state.on_stall(stall)


@contextmanager
def watching(on_stall: Callable[[Stall], None], step_max_s: float = STEP_MAX_S) -> Iterator[None]:
    """Watch the running event loop, which must be that of the main thread. `on_stall` is called in the loop."""
    sampler = _Sampler(asyncio.get_running_loop(), step_max_s)
    previous, _state.on_stall = _state.on_stall, on_stall
    gc.callbacks.append(sampler.on_collection)
    signal.signal(signal.SIGVTALRM, sampler.on_timer)
    signal.siginterrupt(signal.SIGVTALRM, False)
    signal.setitimer(signal.ITIMER_VIRTUAL, SAMPLE_S, SAMPLE_S)
    try:
        yield
    finally:
        stop_timer()
        gc.callbacks.remove(sampler.on_collection)
        _state.on_stall = previous
        _state.paused_until_s.clear()


def stop_timer() -> None:
    """Stop sampling. Call this before an exec: the timer survives it, and its signal would kill the new program."""
    signal.setitimer(signal.ITIMER_VIRTUAL, 0)


class _Sampler:
    """The timer's signal handler. It charges the CPU time since the previous sample to the step that is running."""

    def __init__(self, loop: asyncio.AbstractEventLoop, step_max_s: float) -> None:
        self._loop = loop
        self._step_max_s = step_max_s
        self._sampled_s = time.thread_time()
        self._is_collecting = False
        self._step: types.FrameType | None = None
        self._step_s = 0.0
        self._iteration_s: defaultdict[str | None, float] = defaultdict(float)
        """The time of each tenant since the event loop last had a turn. None stands for all other code."""

    def on_collection(self, phase: str, _: object) -> None:
        """Note a garbage collection. The sample after a long one is taken on entry to this method, and so dropped."""
        self._is_collecting = phase == "start"

    def on_timer(self, _: int, frame: types.FrameType | None) -> None:
        now_s = time.thread_time()
        used_s, self._sampled_s = now_s - self._sampled_s, now_s
        if self._is_collecting or frame is None:
            return
        step = None
        for outer, _line in traceback.walk_stack(frame):
            if outer.f_code.co_filename == _IMPORTER or outer.f_code is _Sampler.on_timer.__code__:
                return  # A first use imports large libraries, and an interrupted import can break them for good.
            if outer.f_code is _step.__code__:
                step = outer
        if not self._iteration_s:
            self._soon(self._end_iteration)
        if step is None:
            self._charge_node(used_s, frame)
        else:
            self._charge_tenant(used_s, frame, step)

    def _charge_node(self, used_s: float, frame: types.FrameType) -> None:
        before_s = self._iteration_s[None]
        self._iteration_s[None] += min(used_s, SAMPLE_CHARGE_MAX_S)
        if before_s < UNATTRIBUTED_S <= self._iteration_s[None]:
            self._soon(_report_unattributed, _stack(frame))

    def _charge_tenant(self, used_s: float, frame: types.FrameType, step: types.FrameType) -> None:
        tenant: str = step.f_locals["tenant"]
        self._iteration_s[tenant] += used_s
        if self._iteration_s[tenant] > ITERATION_MAX_S:
            _pause(tenant, self._iteration_s[tenant])
        before_s = self._step_s if step is self._step else 0.0
        self._step, self._step_s = step, before_s + min(used_s, SAMPLE_CHARGE_MAX_S)
        if self._step_s > self._step_max_s:
            _pause(tenant, STALL_PAUSE_S)
            if before_s <= self._step_max_s:
                self._soon(report, Stall(tenant, step.f_locals["subject"], frame.f_code.co_qualname), _stack(frame))
            raise _Interrupt(step.f_back)

    def _end_iteration(self) -> None:
        self._iteration_s.clear()
        self._step = None

    def _soon(self, callback: Callable[..., None], *arguments: object) -> None:
        self._loop.call_soon_threadsafe(callback, *arguments, context=Context())


def _pause(tenant: str, seconds: float) -> None:
    until_s = time.monotonic() + min(seconds, STALL_PAUSE_S)
    _state.paused_until_s[tenant] = max(_state.paused_until_s.get(tenant, 0.0), until_s)


def _stack(frame: types.FrameType) -> str:
    """Return the innermost frames as text, without values, which may be secrets."""
    frames = list(traceback.walk_stack(frame))[:STACK_FRAMES_MAX]
    return "\n".join(f"  {one.f_code.co_filename}:{line} in {one.f_code.co_qualname}" for one, line in reversed(frames))


def _report_unattributed(stack: str) -> None:
    _state.stalls += 1
    logger.error("a stall of the event loop belongs to no tenant, and could not be interrupted\n%s", stack)
