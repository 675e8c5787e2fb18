"""The reaper: one small process per command, which is the ancestor of everything that the command starts.

    supervisor ── fork server ── reaper ── command ── …

The reaper is a child subreaper (PR_SET_CHILD_SUBREAPER), so a process whose parent exits becomes its child, whatever
its session, user or environment. It exits when it has no children left. The supervisor sends it TERMINATE to have all
of them receive SIGTERM. If the supervisor closes its socket or dies, they receive SIGKILL.

Reapers are forks, because a new interpreter would need files that an upgrade replaces. Each costs 1.5 MB and 6 ms. One
subreaper for all commands could not tell whose orphan it has adopted.
"""

import contextlib
import errno
import fcntl
import gc
import os
import select
import signal
import socket
import threading
import traceback
from collections.abc import Callable, Iterator
from functools import partial

import msgspec

from executor.base.interface import Assignment
from executor.base.text import one_line
from executor.process import linux
from executor.process.command_plan import execute
from executor.process.driver import CannotRun
from executor.process.process_marks import KILL_SIGNAL, mark_reaper

TERMINATE = b"T"
RELEASE = b"R"
"""Makes the reaper exit, and leave the remaining processes running."""
REPORT_BYTES_MAX = 8192
SEND_TIMEOUT_S = 10.0
KILL_AGAIN_S = (0.02, 5.0)
"""The first and the longest interval between rounds of SIGKILL. A process may fork during a round."""
_TRANSIENT = (errno.EAGAIN, errno.ENOMEM, errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOSPC, errno.ETXTBSY)
"""Reasons not to start that lie with the node: it lacks a resource, or the program's file is being written."""
_HANDLED = (signal.SIGCHLD, KILL_SIGNAL, signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
"""The reaper ignores the last three, because `pkill horae` is meant for the node."""


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """A reaper's message to the supervisor."""

    error: str | None = None
    """The start-up error, if the command could not be started."""
    is_transient: bool = False
    """True if waiting or another node may cure `error`."""
    code: int | None = None
    """The command's exit code, or the negated signal number."""
    is_last: bool = False
    """True if no process is left."""


class Launch(msgspec.Struct, frozen=True):
    assignment: Assignment
    mark: str


_LAUNCH = msgspec.msgpack.Decoder(Launch)
REPORT = msgspec.msgpack.Decoder(Report)


class ForkServer:
    """A process that forks reapers. It starts on first use, and again if it has died.

    A reaper that was forked from the supervisor itself would keep a copy of all attempts' output and secrets.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._process: tuple[int, socket.socket] | None = None

    def launch(self, launch: Launch, control: int, output: int) -> None:
        """Have a reaper start a command, given its ends of the control socket and output pipe. Raises OSError."""
        with os.fdopen(linux.memory_file("launch", msgspec.msgpack.encode(launch)), "rb") as file, self._lock:
            try:
                socket.send_fds(self._connect(), [b"L"], [file.fileno(), control, output])
            except ConnectionError, TimeoutError:
                self.close()
                socket.send_fds(self._connect(), [b"L"], [file.fileno(), control, output])

    def close(self) -> None:
        """Stop the server. Its reapers keep running."""
        if self._process is not None:
            (pid, requests), self._process = self._process, None
            requests.close()
            os.kill(pid, signal.SIGKILL)
            os.waitpid(pid, 0)

    def _connect(self) -> socket.socket:
        if self._process is None:
            ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
            with theirs, contextlib.ExitStack() as undo:
                undo.enter_context(ours)
                self._process = _fork(partial(_serve, theirs)), ours
                undo.pop_all()
            ours.settimeout(SEND_TIMEOUT_S)
        return self._process[1]


def _fork(main: Callable[[], object]) -> int:
    """Run `main` in a child process, and return its pid."""
    if pid := os.fork():
        return pid
    try:
        main()
    except BaseException:
        os.write(2, traceback.format_exc().encode())
    finally:
        os._exit(1)  # noqa: TID251  (a fork must not return into its parent's code)


def _serve(requests: socket.socket) -> None:
    gc.freeze()  # a collection would copy the supervisor's memory, and close descriptors that are reused by then
    signal.set_wakeup_fd(-1)
    for number in _HANDLED:
        signal.signal(number, signal.SIG_IGN)  # for SIGCHLD, this also prevents zombies
    os.closerange(3, requests.fileno())
    os.closerange(requests.fileno() + 1, os.sysconf("SC_OPEN_MAX"))
    linux.set_name("horae-fork")
    while descriptors := socket.recv_fds(requests, 1, 3)[1]:
        try:
            _fork(partial(_reap, requests, *descriptors))
        except OSError as error:
            _report(descriptors[1], _not_started(error, is_last=True))
        for descriptor in descriptors:
            os.close(descriptor)


def _reap(requests: socket.socket, file: int, control: int, output: int) -> None:
    requests.close()
    try:
        with os.fdopen(file, "rb") as opened:
            launch = _LAUNCH.decode(opened.read())
        os.setsid()
        linux.set_name("horae-reaper")
        linux.become_subreaper()
        signals = _signal_pipe()
        mark_reaper(launch.mark, launch.assignment)
        signal.pthread_sigmask(signal.SIG_BLOCK, _HANDLED)  # until the command has reset its handlers
        command = _fork(partial(_start, launch, control, output))
    except OSError as error:
        _report(control, _not_started(error, is_last=True))
        return
    with _killing_on_exit(command):
        signal.pthread_sigmask(signal.SIG_SETMASK, ())
        os.close(output)
        code = _wait_for_all(command, control, signals)
    _report(control, Report(code=code, is_last=True))


def _start(launch: Launch, control: int, output: int) -> None:
    """Replace this process with the command, or report why that failed."""
    try:
        os.setsid()
        for number in signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP}:
            signal.signal(number, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_SETMASK, ())
        os.set_inheritable(control, False)
        os.dup2(output, 1)
        os.dup2(output, 2)
        os.close(output)
        execute(launch.assignment, launch.mark)
    except (CannotRun, LookupError) as error:
        _report(control, Report(error=one_line(str(error))))
    except OSError as error:
        _report(control, _not_started(error))


def _wait_for_all(command: int, control: int, signals: int) -> int:
    """Reap children and obey the supervisor until no child is left. Return the command's code."""
    code, kill_again_s = None, None
    while True:
        ready = select.select([signals, control] if kill_again_s is None else [signals], (), (), kill_again_s)[0]
        received = os.read(signals, 4096) if signals in ready else b""
        had_code = code is not None
        try:
            while (exited := os.waitpid(-1, os.WNOHANG))[0]:
                if exited[0] == command and code is None:
                    code = os.waitstatus_to_exitcode(exited[1])
        except ChildProcessError:
            was_killed = kill_again_s is not None or KILL_SIGNAL in received
            return -signal.SIGKILL if was_killed or code is None else code
        if code is not None and not had_code:
            _report(control, Report(code=code))
        request = _read_request(control) if control in ready else None
        if request == RELEASE and code is not None and kill_again_s is None:
            return code
        if request == TERMINATE:
            _signal_descendants(signal.SIGTERM)
        if request == b"" or KILL_SIGNAL in received or kill_again_s is not None:
            if kill_again_s is None and code is None:  # usually enough, and faster when hundreds are killed together
                _send_signal(-command, signal.SIGKILL)
            else:
                _signal_descendants(signal.SIGKILL)
            first_s, longest_s = KILL_AGAIN_S
            kill_again_s = min(2 * kill_again_s, longest_s) if kill_again_s else first_s


def _read_request(control: int) -> bytes:
    """Return the supervisor's request, which is empty if it has closed the socket."""
    with contextlib.suppress(OSError):
        return os.read(control, 1)
    return b""


def _signal_descendants(number: signal.Signals) -> None:
    """Signal the process group of every descendant. Unlike a list of pids, a group includes concurrent forks."""
    targets = set()
    for pid in linux.descendants():
        with contextlib.suppress(ProcessLookupError):
            group = os.getpgid(pid)
            targets.add(pid if group == os.getpid() else -group)  # a command that is starting has no group yet
    for target in targets:
        _send_signal(target, number)


def _send_signal(target: int, number: signal.Signals) -> None:
    with contextlib.suppress(ProcessLookupError, PermissionError):
        os.kill(target, number)


def _signal_pipe() -> int:
    """Return a descriptor from which the numbers of the received signals can be read."""
    read_end, write_end = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK)
    signal.set_wakeup_fd(write_end, warn_on_full_buffer=False)
    for number in (signal.SIGCHLD, KILL_SIGNAL):
        signal.signal(number, lambda *_: None)
    return read_end


@contextlib.contextmanager
def _killing_on_exit(group: int) -> Iterator[None]:
    """Make the kernel kill a process group if this process exits inside the block, however it does.

    Closing either end of a pipe raises an I/O event on the other, and the signal for those events is set to SIGKILL.
    """
    ends = os.pipe()
    for end in ends:
        fcntl.fcntl(end, fcntl.F_SETOWN, -group)
        fcntl.fcntl(end, fcntl.F_SETSIG, signal.SIGKILL)
        fcntl.fcntl(end, fcntl.F_SETFL, os.O_ASYNC)
    yield
    for end in ends:
        fcntl.fcntl(end, fcntl.F_SETFL, 0)


def _report(control: int, report: Report) -> None:
    with contextlib.suppress(OSError):  # the supervisor is gone
        os.write(control, msgspec.msgpack.encode(report))


def _not_started(error: OSError, *, is_last: bool = False) -> Report:
    return Report(error=cannot_start(error), is_transient=error.errno in _TRANSIENT, is_last=is_last)


def cannot_start(error: OSError) -> str:
    return f"the program cannot be started: {error.strerror or 'unknown system error'}"
