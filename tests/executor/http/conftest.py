from collections.abc import Iterator

import pytest

from tests.support.executor.dialing import dialed  # noqa: F401

BUGS = (AssertionError, AttributeError, LookupError, NameError, TypeError)


@pytest.fixture(autouse=True)
def no_bugs_in_callbacks(caplog: pytest.LogCaptureFixture) -> Iterator[None]:
    """Fail a test in which a protocol's callback has a bug. The event loop only logs the exception."""
    yield
    errors = [
        record.exc_info[1] for record in caplog.get_records("call") if record.name == "asyncio" and record.exc_info
    ]
    assert not [error for error in errors if isinstance(error, BUGS)]
