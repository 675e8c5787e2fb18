"""The dead list: the dead runs that nobody has redriven or dismissed, grouped by job and cause."""
