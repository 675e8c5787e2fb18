"""The interface between the HTTP executor and an authentication scheme."""

from collections.abc import Sequence
from typing import Protocol

from executor.http.connection import Response
from executor.http.request import HttpCall


class Credential(Protocol):
    """The credential of one attempt. Such an attempt follows no redirect to another origin."""

    @property
    def secrets(self) -> Sequence[str]:
        """Values to mask in the attempt's log and detail, in addition to the team's secrets."""
        ...

    def authorize(self, call: HttpCall) -> HttpCall:
        """Return the request with its authentication headers. Raises RequestFailed."""
        ...

    def check_response(self, response: Response) -> str | None:
        """Process the final response. Return an error if it means failure whatever the job's success codes are."""
        ...
