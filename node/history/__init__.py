"""Archived run history: the Parquet file format, and queries over the files."""
