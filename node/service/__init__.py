"""The implementations of the services in node/interface/services.py, one module each."""
