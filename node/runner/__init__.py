"""The runner: the part of a member or a worker that runs attempts."""
