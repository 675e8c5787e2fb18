"""The rules for signing secrets and notification destinations, which the API needs in order to mask them.

The package does not re-export these names, so that the Python client does not import the executors.
"""

from executor.base.secret_refs import is_reference
from executor.http.signing import SECRET_MASK
from node.alerts.destinations import masked as masked_destination

__all__ = ["SECRET_MASK", "is_reference", "masked_destination"]
