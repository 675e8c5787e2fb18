"""Keeping a replica usable: rollback and quarantine after an exception, scrubbing, and snapshots."""
