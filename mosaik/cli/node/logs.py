"""The log output of ``mosaik node``: text for humans, or one JSON object per line."""

from __future__ import annotations

import json
import logging
import sys
from datetime import UTC, datetime
from typing import Final

from mosaik.config import LoggingSection

_TEXT: Final = "%(asctime)s %(levelname)s %(name)s: %(message)s"
#: The attributes of every record. Any others were passed as ``extra``.
_STANDARD: Final = frozenset({*vars(logging.makeLogRecord({})), "asctime", "message"})


class JsonFormatter(logging.Formatter):
    """Formats a record as one line of JSON, including the fields that were passed as ``extra``."""

    def format(self, record: logging.LogRecord) -> str:
        """Return the line, without a line break."""
        created = datetime.fromtimestamp(record.created, UTC)
        line: dict[str, object] = {
            "time": created.isoformat(timespec="milliseconds"),
            "level": record.levelname.lower(),
            "logger": record.name,
            "message": record.getMessage(),
        }
        for name, value in vars(record).items():
            if name not in _STANDARD:
                line.setdefault(name, value)
        if record.exc_info:
            line["exception"] = self.formatException(record.exc_info)
        return json.dumps(line, default=str)


def configure_logging(settings: LoggingSection) -> None:
    """Send the process's log records to standard error."""
    handler = logging.StreamHandler(sys.stderr)
    is_json = settings.format == "json"
    handler.setFormatter(JsonFormatter() if is_json else logging.Formatter(_TEXT))
    logging.basicConfig(level=settings.level.upper(), handlers=[handler])
    logging.captureWarnings(capture=is_json)
