"""Python imports this module at start-up. A test that has its own must also import the guard."""

import network_guard  # noqa: F401
