"""The whole work of a task in either system."""

import os
import time

_FILE = os.open(os.environ["STARTS_FILE"], os.O_WRONLY | os.O_APPEND)


def record(due_s: float) -> None:
    """Append the seconds since the Unix time `due_s` to the file STARTS_FILE."""
    os.write(_FILE, b"%f\n" % (time.time() - due_s))
