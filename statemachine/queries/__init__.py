"""Read-only queries on the state."""
