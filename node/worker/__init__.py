"""The worker: a stateless process that runs attempts for a cluster of which it is not a member."""
