"""Report a query that has failed: in the status, in the log, and on its exception."""

import logging
from contextlib import suppress
from typing import Final

from mosaik.errors import CodecError
from mosaik.groups.runtime.port import CorePort
from mosaik.state_machine.protocol.calls import name_of
from mosaik.state_machine.protocol.error_site import is_unexpected

log = logging.getLogger("mosaik.groups")

_NOTE: Final = "The query ran on node "


def report_query_failure(port: CorePort, index: int, query: object, error: Exception) -> None:
    """Record and log the exception, and note the node and the index on it for a caller in this process."""
    if not (is_unexpected(error) or isinstance(error, CodecError)):
        return
    port.call_health.on_failure("query", name_of(type(query)), error)
    with suppress(AttributeError, TypeError):  # It may be frozen.
        # The application may raise the same object again and again.
        notes = [it for it in getattr(error, "__notes__", ()) if not it.startswith(_NOTE)]
        error.__notes__ = [*notes, f"{_NOTE}{port.node_label()}, at log index {index}."]
    kind: tuple[type, type] = (type(query), type(error))
    if port.failures.is_news(kind):
        message = f"query {name_of(kind[0])} failed with {type(error).__name__} at index {index}"
        extra = port.activity.log_fields("query_failed", index=index)
        log.error("%s: %s", port.name, message, exc_info=error, extra=extra)
