"""The services for applications and their workers."""
