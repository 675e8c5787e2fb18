"""A deterministic asyncio event loop on virtual time, without threads or sockets.

Time jumps to the next timer when nothing is ready. Each callback also takes a microsecond, so code that polls the clock
without sleeping still terminates.

Callbacks and tasks belong to a `Process` through their context. A killed process runs no more code, not even `finally`
or `except` blocks. A paused process runs its pending callbacks in order when it resumes. Networks and disks belong to
no process.
"""

import asyncio
import contextlib
import heapq
import warnings
from asyncio import events
from collections import deque
from collections.abc import Callable, Coroutine, Iterator
from contextvars import Context, ContextVar, copy_context
from typing import Any

CALLBACK_S = 1e-6
"""Virtual seconds that a callback takes."""
CPU_WAIT_S_MAX = 1.5
"""Longest time for which a starved process does not run."""

_process: ContextVar[Process | None] = ContextVar("process", default=None)


class _ClosedLoop:
    """The loop that a killed process's `finally` blocks see. It closes a coroutine instead of starting it."""

    def create_task(self, coro: Coroutine[Any, Any, Any], **_: Any) -> None:
        coro.close()
        raise GeneratorExit  # not an Exception, which the dead process's code would report as a bug

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        outer = events._get_running_loop()
        events._set_running_loop(self)  # type: ignore[arg-type]
        try:
            yield
        finally:
            events._set_running_loop(outer)


class _Killed(BaseException):
    """Unwinds a task of a killed process. Unlike GeneratorExit, it also reaches the async generators that it awaits."""


class Process:
    """A group of tasks and callbacks that are killed and paused together."""

    def __init__(self, name: str, *, rate: float = 1.0) -> None:
        self.name = name
        self.rate = rate
        """Speed of its clock relative to true time. Above 1, its timers fire early."""
        self.alive = True
        self.paused = False
        self.pauses = 0
        """Number of active pauses; they may overlap."""
        self.callback_wait_s = 0.0
        """Time for which the process waits for a CPU for each callback. Above 0, it is starved."""
        self.cpu_wait_s = 0.0
        """Total of those waits so far."""
        self.cpu_debt_s = 0.0
        """The part of them that is still to come."""
        self.held: deque[VirtualHandle] = deque()
        """Callbacks that became due during a pause."""
        self.tasks: dict[asyncio.Task[Any], None] = {}
        """Unfinished tasks. They are kept after a kill, because garbage collection would run their `finally` blocks."""
        self.on_exit: list[Callable[[], None]] = []
        """Callbacks that run when the process is killed, for example to close its sockets."""
        self._context = Context()
        self._context.run(_process.set, self)

    @property
    def context(self) -> Context:
        """A new context whose callbacks and tasks belong to this process."""
        return self._context.copy()

    def kill(self) -> None:
        self.alive = False
        for clean_up in self.on_exit:
            clean_up()

    def close_tasks(self) -> None:
        """Close the tasks of a killed process. Call it only when their `finally` blocks can no longer affect the
        result.

        Coroutines that never started are expected here, so their warnings are suppressed.
        """
        with warnings.catch_warnings(), _ClosedLoop().running():
            warnings.filterwarnings("ignore", message="coroutine .* was never awaited", category=RuntimeWarning)
            for task in self.tasks:
                task._log_destroy_pending = False  # type: ignore[attr-defined]
                # Not close(): it can keep an unstarted coroutine's arguments, which then warn later.
                for error in (_Killed, GeneratorExit):
                    with contextlib.suppress(Exception, _Killed, GeneratorExit):
                        task.get_coro().throw(error())  # type: ignore[union-attr]
            self.tasks.clear()
        self.held.clear()


class VirtualHandle:
    """A minimal asyncio.Handle. It is kept small because a simulation creates about 100,000."""

    __slots__ = ("args", "callback", "context", "dropped", "process")

    def __init__(self, callback: Callable[..., object], args: tuple[Any, ...], context: Context) -> None:
        self.callback = callback
        self.args = args
        self.context = context
        self.process = context.get(_process)
        self.dropped = False

    def cancel(self) -> None:
        self.dropped = True

    def cancelled(self) -> bool:
        return self.dropped


class VirtualTask(asyncio.Task[Any]):
    """A task that hashes to its sequence number, so sets of tasks iterate in a deterministic order."""

    def __init__(self, coro: Coroutine[Any, Any, Any], *, number: int, process: Process | None, **rest: Any) -> None:
        self.number = number
        self.process = process
        super().__init__(coro, **rest)

    def __hash__(self) -> int:
        return self.number


class VirtualLoop(asyncio.AbstractEventLoop):
    """The event loop. `run_until` advances time and raises any unhandled exception."""

    def __init__(self) -> None:
        self.now_s = 0.0
        self._ready: deque[VirtualHandle] = deque()
        self._timers: list[tuple[float, int, VirtualHandle]] = []
        self._numbers = 0
        self._error: BaseException | None = None
        self._pausing: list[Process] = []
        self._running: Process | None = None
        self.on_unhandled: Callable[[Process, BaseException], None] | None = None
        """Called for an unhandled exception inside a process. If None, `run_until` raises the exception."""
        self.unix_listeners: dict[str, Callable[[asyncio.BaseProtocol], asyncio.BaseTransport]] = {}
        """Accept callbacks by Unix socket path."""
        self.callbacks = 0

    # Advancing time

    def run_until(self, end_s: float) -> None:
        """Run all callbacks due by `end_s` and advance the clock to it."""
        events._set_running_loop(self)
        try:
            while self._error is None:
                handle = self._ready.popleft() if self._ready else self._next_timer(end_s)
                if handle is None:
                    break
                if not handle.dropped:
                    self._run(handle)
        finally:
            events._set_running_loop(None)
        if self._error is not None:
            error, self._error = self._error, None
            raise error
        self.now_s = max(self.now_s, end_s)

    def _next_timer(self, end_s: float) -> VirtualHandle | None:
        if self._pausing:
            self._apply_pauses()
        if not self._timers or self._timers[0][0] > end_s:
            return None
        when_s, _, handle = heapq.heappop(self._timers)
        if when_s > self.now_s:
            self.now_s = when_s
        return handle

    def _run(self, handle: VirtualHandle) -> None:
        process = handle.process
        if process is not None:
            if not process.alive:
                return
            if process.paused:
                process.held.append(handle)
                return
        self.callbacks += 1
        self._running = process
        try:
            handle.context.run(handle.callback, *handle.args)
        except SystemExit, KeyboardInterrupt:
            raise
        except BaseException as error:
            self.call_exception_handler({"exception": error})
        self._running = None
        self.now_s += CALLBACK_S
        if process is not None and process.callback_wait_s:
            if not process.cpu_debt_s:
                self.pause(process)
                self.call_later(0.0, self._wait_for_cpu, process, context=Context())
            process.cpu_debt_s += process.callback_wait_s

    def _wait_for_cpu(self, process: Process) -> None:
        """Keep a starved process paused for as long as its last callbacks would have taken."""
        wait_s, process.cpu_debt_s = min(process.cpu_debt_s, CPU_WAIT_S_MAX), 0.0
        process.cpu_wait_s += wait_s
        self.call_later(wait_s, self.resume, process)

    def busiest(self) -> str:
        """Return the name of the process that runs next."""
        process = self._ready[0].process if self._ready else None
        return "the harness" if process is None else process.name

    # Processes

    def pause(self, process: Process) -> None:
        """Pause a process after the callbacks that are ready now, so a pause never splits a check from its action."""
        process.pauses += 1
        self._pausing.append(process)

    def _apply_pauses(self) -> None:
        for process in self._pausing:
            process.paused = process.pauses > 0
        self._pausing.clear()

    def resume(self, process: Process) -> None:
        """End one pause. The process continues when no pause is left."""
        process.pauses = max(process.pauses - 1, 0)
        if process.pauses:
            return
        process.paused = False
        self._ready.extend(process.held)
        process.held.clear()

    def process_context(self) -> Context:
        """Return a context of the running process."""
        assert self._running is not None
        return self._running.context

    # The asyncio interface

    def time(self) -> float:
        return self.now_s

    def call_soon(self, callback: Callable[..., object], *args: Any, context: Context | None = None) -> VirtualHandle:  # type: ignore[override]
        handle = VirtualHandle(callback, args, copy_context() if context is None else context)
        self._ready.append(handle)
        return handle

    def call_later(  # type: ignore[override]
        self, delay: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> VirtualHandle:
        return self._set_timer(self.now_s + delay, callback, args, context)

    def call_at(  # type: ignore[override]
        self, when: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> VirtualHandle:
        return self._set_timer(when, callback, args, context)

    def _set_timer(
        self, when: float, callback: Callable[..., object], args: tuple[Any, ...], context: Context | None
    ) -> VirtualHandle:
        handle = VirtualHandle(callback, args, copy_context() if context is None else context)
        if handle.process is not None:
            when = self.now_s + (when - self.now_s) / handle.process.rate
        self._numbers += 1
        heapq.heappush(self._timers, (when, self._numbers, handle))
        return handle

    call_soon_threadsafe = call_soon  # type: ignore[assignment]

    def create_future(self) -> asyncio.Future[Any]:
        return asyncio.Future(loop=self)

    def create_task(self, coro: Coroutine[Any, Any, Any], *, name: Any = None, context: Any = None) -> Any:  # type: ignore[override]
        process = _process.get() if context is None else context.get(_process)
        self._numbers += 1
        task = VirtualTask(coro, number=self._numbers, process=process, loop=self, name=name, context=context)
        if process is not None:
            process.tasks[task] = None
            task.add_done_callback(process.tasks.pop)
        return task

    def set_task_factory(self, factory: Any) -> None:
        """Do nothing. Only the time slices set one, and no step takes virtual time."""

    def run_in_executor(  # type: ignore[override]
        self, executor: Any, func: Callable[..., Any], *args: Any
    ) -> asyncio.Future[Any]:
        """Call `func` immediately; the simulation has no threads."""
        future = self.create_future()
        try:
            future.set_result(func(*args))
        except Exception as error:
            future.set_exception(error)
        return future

    async def create_unix_connection(self, protocol_factory: Any, path: Any = None, **_: Any) -> Any:
        accept = self.unix_listeners.get(str(path))
        if accept is None:
            raise ConnectionRefusedError(f"no listener on {path}")
        protocol = protocol_factory()
        transport = accept(protocol)
        protocol.connection_made(transport)
        return transport, protocol

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        error = context.get("exception") or RuntimeError(context.get("message"))
        task = context.get("task") or context.get("future")
        process = task.process if isinstance(task, VirtualTask) else self._running
        if process is not None and self.on_unhandled is not None:
            self.on_unhandled(process, error)
        else:
            self._error = self._error or error

    def get_debug(self) -> bool:
        return False

    def is_running(self) -> bool:
        return True

    def is_closed(self) -> bool:
        return False
