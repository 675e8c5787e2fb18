"""The life cycle of the history archive: archiving, replication, compaction and expiry."""
