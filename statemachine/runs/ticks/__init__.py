"""The runs of a job's ticks, from their creation until they start or give way."""
