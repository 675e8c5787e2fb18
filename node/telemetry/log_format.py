"""Logging setup: one line per record on standard error, as text or JSON."""

import logging
from datetime import UTC, datetime

import msgspec

from node.telemetry.log_writer import LogWriter

STDERR = 2
TEXT_FORMAT = "%(asctime)s %(levelname)-7s %(node)s %(name)s: %(message)s"


def set_up_logging(*, node: str, level: str, log_format: str) -> None:
    """Configure the root logger of this process; `log_format` is 'text' or 'json'."""
    handler = LogWriter(STDERR)
    text = logging.Formatter(TEXT_FORMAT, defaults={"node": node})
    handler.setFormatter(_JsonFormatter(node) if log_format == "json" else text)
    logging.basicConfig(level=level.upper(), handlers=[handler], force=True)
    logging.captureWarnings(True)


_STANDARD_FIELDS = frozenset(vars(logging.makeLogRecord({}))) | {"message", "asctime", "node", "taskName"}
"""Standard record attributes. Any others were passed as `extra`, such as run_id."""


class _JsonFormatter(logging.Formatter):
    def __init__(self, node: str) -> None:
        super().__init__()
        self._node = node

    def format(self, record: logging.LogRecord) -> str:
        line = {
            "time": datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds"),
            "level": record.levelname.lower(),
            "node": self._node,
            "logger": record.name,
            "message": record.getMessage(),
        }
        fields = {
            name: value for name, value in vars(record).items() if name not in _STANDARD_FIELDS and name not in line
        }
        if record.exc_info:
            line["exception"] = self.formatException(record.exc_info)
        return msgspec.json.encode(line | fields, enc_hook=str).decode()
