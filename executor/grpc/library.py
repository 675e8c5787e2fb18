"""Load grpcio, which is optional, with settings that are safe in a node."""

import os
import ssl
from importlib import import_module
from importlib.util import find_spec

INSTALL_HINT = "install the gRPC extra from the Horae checkout: pip install '.[grpc]'"


def is_installed() -> bool:
    """Return True if `horae[grpc]` is installed. Does not import it."""
    return all(map(find_spec, ("grpc", "grpc_reflection", "grpc_health", "grpc_status")))


def load() -> None:
    """Import grpcio. Call this before any module that imports it, because it reads its environment only once."""
    # Its fork handlers stop and restart its threads around every fork. A node's children only ever call exec.
    os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "0"
    # It logs every failed handshake to stderr, which would let any peer flood the log and break --log-format json.
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")
    # Trust the same authorities as HTTP targets, instead of the list that grpcio bundles.
    if (system_authorities := ssl.get_default_verify_paths().cafile) is not None:
        os.environ.setdefault("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", system_authorities)
    import_module("grpc.aio")
