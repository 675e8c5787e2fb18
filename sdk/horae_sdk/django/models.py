"""The outbox, in which writes wait until the cluster has them."""

from django.db import models


class OutboxEntry(models.Model):
    """A write that was committed with the application's data. Those of one job are sent in the order of their IDs."""

    id = models.BigAutoField(primary_key=True)
    application = models.CharField(max_length=64)
    job_name = models.CharField(max_length=200, db_index=True)
    write = models.TextField()
    """A `Write` as JSON. JSONField would refuse some strings on PostgreSQL."""
    created_s = models.FloatField()
    claim = models.CharField(max_length=32, default="")
    claimed_until_s = models.FloatField(default=0)
    """The process that is sending the write, and the Unix time after which another may."""

    class Meta:
        db_table = "horae_outbox"
        default_permissions = ()
