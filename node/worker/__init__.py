"""The worker loop: the part of a member or a worker that runs attempts."""
