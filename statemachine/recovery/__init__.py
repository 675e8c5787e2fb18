"""Rollback and quarantine after an unexpected exception."""
