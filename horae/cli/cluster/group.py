"""The `horae cluster` command group."""

import click

from horae.cli.cluster.backup import backup, forget_history, restore, verify_backup
from horae.cli.cluster.clock import accept_time
from horae.cli.cluster.install.commands import init, invite, join
from horae.cli.cluster.keys import keys
from horae.cli.cluster.nodes import add, drain, purge, remove, transfer, workers
from horae.cli.cluster.offline import defrag, recover
from horae.cli.cluster.pause import pause, resume
from horae.cli.cluster.status import alarm, status


@click.group()
def cluster() -> None:
    """Inspect and administer the cluster.

    \b
    Example:
      horae cluster status
    """


cluster.add_command(accept_time)
cluster.add_command(add)
cluster.add_command(alarm)
cluster.add_command(backup)
cluster.add_command(defrag)
cluster.add_command(drain)
cluster.add_command(forget_history)
cluster.add_command(pause)
cluster.add_command(init)
cluster.add_command(invite)
cluster.add_command(join)
cluster.add_command(keys)
cluster.add_command(purge)
cluster.add_command(recover)
cluster.add_command(remove)
cluster.add_command(restore)
cluster.add_command(resume)
cluster.add_command(status)
cluster.add_command(transfer)
cluster.add_command(verify_backup)
cluster.add_command(workers)
