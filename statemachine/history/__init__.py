"""Statistics, notifications and retention of finished runs."""
