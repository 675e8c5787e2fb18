"""Problem documents as gRPC statuses, with the standard details of google.rpc."""

from collections.abc import Mapping
from typing import Any

import grpc
from google.rpc import error_details_pb2, status_pb2
from grpc_status import rpc_status

Code = grpc.StatusCode
CODES = {
    400: Code.INVALID_ARGUMENT,
    401: Code.UNAUTHENTICATED,
    403: Code.PERMISSION_DENIED,
    404: Code.NOT_FOUND,
    408: Code.DEADLINE_EXCEEDED,
    409: Code.FAILED_PRECONDITION,
    412: Code.ABORTED,
    413: Code.RESOURCE_EXHAUSTED,
    421: Code.FAILED_PRECONDITION,
    422: Code.INVALID_ARGUMENT,
    429: Code.RESOURCE_EXHAUSTED,
    501: Code.UNIMPLEMENTED,
    502: Code.UNAVAILABLE,
    503: Code.UNAVAILABLE,
    507: Code.RESOURCE_EXHAUSTED,
}
"""Status codes by HTTP status. Any other is INTERNAL."""
TEXT_BYTES_MAX = 600
VIOLATIONS_BYTES_MAX = 2048
"""A status travels in trailers, of which clients accept only 8 KiB by default."""


def status_of(problem: Mapping[str, Any], retry_after_s: int | None = None) -> grpc.Status:
    """Convert a problem document whose field paths already refer to the gRPC request."""
    reason = problem["type"].rpartition(":")[2].replace("-", "_").upper()
    errors = problem.get("errors", [])
    is_duplicate = reason == "CONFLICT" and any(error["path"] == "job.name" for error in errors)
    code = Code.ALREADY_EXISTS if is_duplicate else CODES.get(problem["status"], Code.INTERNAL)
    # Many clients show only the message.
    message = " ".join([problem["detail"], *(f"{error['path']}: {error['message']}" for error in errors[:1])])
    status = status_pb2.Status(code=code.value[0], message=_shortened(message))
    metadata = {name: problem[name] for name in ("outcome", "instance") if name in problem}
    status.details.add().Pack(error_details_pb2.ErrorInfo(reason=reason, domain="horae", metadata=metadata))
    if errors:
        violations = error_details_pb2.BadRequest()
        for error in errors:
            if violations.ByteSize() < VIOLATIONS_BYTES_MAX:
                violations.field_violations.add(
                    field=_shortened(error["path"]), description=_shortened(error["message"])
                )
        status.details.add().Pack(violations)
    if retry_after_s is not None:
        status.details.add().Pack(error_details_pb2.RetryInfo(retry_delay={"seconds": retry_after_s}))
    converted: grpc.Status = rpc_status.to_status(status)
    return converted


def _shortened(text: str) -> str:
    return text.encode(errors="replace")[:TEXT_BYTES_MAX].decode(errors="ignore")
