"""Backups: their format, schedule and stores, and the operations on a stopped node."""
