"""Run Debian's cron daemon for one tick, without changing the host."""

import datetime
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

CRON = Path(sys.executable).parent / "cron"
needs_cron = pytest.mark.skipif(
    os.geteuid() != 0 or not CRON.exists() or shutil.which("faketime") is None,
    reason="needs root, and Debian's cron and faketime (make test-tools)",
)

_SCRIPT = """
set -e
mount -t tmpfs tmpfs /run
mount -t tmpfs tmpfs /dev/shm  # faketime names its semaphore after its process ID
mkdir /run/upper /run/work
mount -t overlay -o lowerdir=/etc,upperdir=/run/upper,workdir=/run/work overlay /etc
mount -t tmpfs tmpfs /var/spool
mkdir -p /var/spool/cron/crontabs /etc/cron.d
mount -t tmpfs -o mode=755 tmpfs /etc/cron.d
printf '%s required pam_permit.so\\n' auth account session > /etc/pam.d/cron
# Cron starts the entries in reverse order, so this one runs last.
{ echo '0 0 * * * root touch /run/started'; cat; } > /etc/crontab
chmod 644 /etc/crontab
env -i TZ=UTC "$(command -v faketime)" -f "@$2 23:59:01 x30" "$1" -f &
until [ -e /run/started ]; do sleep 0.05; done
cron=$(cat /run/crond.pid)
while [ -n "$(cat /proc/$cron/task/*/children)" ]; do sleep 0.05; done
"""


def run_cron(crontab: str, date: datetime.date) -> None:
    """Run the entries of a system crontab that are due at the start of `date` in UTC, and wait for them."""
    namespaces = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
    command = [*namespaces, "sh", "-c", _SCRIPT, "sh", str(CRON), str(date - datetime.timedelta(days=1))]
    subprocess.run(command, input=crontab.encode(), check=True, timeout=60)
