"""The stateless worker: runs attempts for a cluster of which it is not a member."""
