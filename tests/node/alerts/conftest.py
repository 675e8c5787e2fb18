from tests.support.alerts import mail, services  # noqa: F401
