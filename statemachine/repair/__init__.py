"""Detection and repair of stuck runs and inconsistent index rows."""
