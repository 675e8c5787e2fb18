"""The duties of process 1 in a container: reaping orphans and passing signals on."""

import os
import signal


def fork_if_init() -> None:
    """If this is process 1, return in a child, and stay behind as its init. Call it before any thread starts.

    The init exits with the child's code, or with 128 + N after signal N. It is a separate process because a wait for
    any child inside the node would take the exit status of its helpers.
    """
    if os.getpid() != 1:
        return
    signals = signal.valid_signals()
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # If it is ignored, the kernel discards exit statuses.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, signals)
    if (child := os.fork()) == 0:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        if os.environ.get("WATCHDOG_PID") == "1":
            os.environ["WATCHDOG_PID"] = str(os.getpid())
        return
    while True:
        received = signal.sigwaitinfo(signals)
        is_ctrl_c = received.si_signo == signal.SIGINT and received.si_code > 0  # The terminal signals both processes.
        if received.si_signo != signal.SIGCHLD and not is_ctrl_c:
            os.kill(child, received.si_signo)
        while exited := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG):
            if exited.si_pid == child:
                raise SystemExit(exited.si_status + (0 if exited.si_code == os.CLD_EXITED else 128))
