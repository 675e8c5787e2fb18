"""Bounded searches behind the lists: jobs, upcoming starts, and runs in LMDB and in the archive."""
