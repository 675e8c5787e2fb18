"""The `horae` command, process start-up and the Python client."""
