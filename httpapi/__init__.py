"""The HTTP API server, the dashboard and the Python client."""
