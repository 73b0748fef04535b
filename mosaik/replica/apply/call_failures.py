"""Report the calls that fail on the member that has received them, in its status and its log."""

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from mosaik._util.logging import get_logger
from mosaik.encoding.masking import masked_error
from mosaik.errors import FrameTooLarge
from mosaik.primitives.call_names import NO_NAME
from mosaik.replica.port import CorePort
from mosaik.state_machine.protocol.calls import name_of
from mosaik.state_machine.values.shortening import shorten_error

log = get_logger("mosaik.groups")

_NOTE: Final = "The query ran on node "


def report_query_failure(port: CorePort, index: int, method: type, error: Exception) -> None:
    """Count and log a query's exception.

    Also add a note to the exception, which tells a local caller the node and the log index at which the query
    ran.
    """
    shorten_error(error)
    port.call_health.on_failure("query", name_of(method), error)
    with suppress(AttributeError, TypeError):  # It may be frozen.
        # The application may raise the same object again and again.
        notes = [it for it in getattr(error, "__notes__", ()) if not it.startswith(_NOTE)]
        error.__notes__ = [*notes, f"{_NOTE}{port.node_label()}, at log index {index}."]
    if port.failures.is_news((method, type(error))):
        message = f"query {name_of(method)} failed with {type(error).__name__} at index {index}"
        extra = port.activity.log_fields("query_failed", index=index)
        log.error("%s: %s", port.name, message, exc_info=masked_error(error), extra=extra)


def report_too_large(port: CorePort, commands: Sequence[object], error: FrameTooLarge) -> None:
    """Count and log that a command from one of this node's own callers was too large to submit."""
    methods = {name_of(each) for each in {*map(type, commands)}}
    method = methods.pop() if len(methods) == 1 else NO_NAME
    port.call_health.on_failure("command", method, error)
    if port.failures.is_news((method, FrameTooLarge)):
        extra = port.activity.log_fields("command_failed")
        log.error("%s: command %s was refused: %s", port.name, method, error, extra=extra)
