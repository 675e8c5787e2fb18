"""The history archive: Parquet files of old runs, and their replication, compaction and expiry."""
