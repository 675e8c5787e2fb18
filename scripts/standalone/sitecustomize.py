"""The start-up hook of the standalone binary's interpreter, which runs in each of its processes."""

import fcntl
import os
import sys

# Keep the launchers of other builds, and systemd-tmpfiles, from deleting the files until this process exits.
fcntl.flock(os.open(sys.prefix, os.O_RDONLY | os.O_DIRECTORY), fcntl.LOCK_SH)
