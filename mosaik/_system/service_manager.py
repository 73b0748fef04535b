"""What a process tells systemd: its state, as in sd_notify(3), and the priority of its log lines.

Without systemd's variables in the environment, all of this does nothing. A thread extends the timeouts,
because an import or the application's ``setup`` occupies the main thread for as long as it takes. No
limit could tell a hang from a large store, which would then be killed at each start. So the log tells of a
long wait, and a stop ends the extensions.

This module is imported before the slow ones, so that it can extend the timeout for them.
"""

import os
import socket
import sys
from collections.abc import Generator
from contextlib import AbstractContextManager, contextmanager, suppress
from itertools import count
from threading import Event, Thread
from typing import Final

#: Seconds between two extensions of the timeout, and the seconds for which each asks.
_EXTENSION_INTERVAL: Final = 5.0
_EXTENSION: Final = 60
#: The number of extensions between two warnings.
_EXTENSIONS_PER_WARNING: Final = 12
#: Seconds for which a message waits if the manager's queue is full.
_SEND_TIMEOUT: Final = 5.0
#: syslog's priority for each level of `logging`, from CRITICAL to INFO. All below is 7.
_PRIORITIES: Final = {50: 2, 40: 3, 30: 4, 20: 6}
_STDERR: Final = 2


class _ServiceManager:
    """The manager that has started this process."""

    def __init__(self, address: str = "") -> None:
        self._address = address
        self._has_started = Event()
        self._is_stopping = False

    @contextmanager
    def attached(self) -> Generator[None]:
        """Take ``NOTIFY_SOCKET`` away from child processes, and extend the timeout until `ready`."""
        self._address = os.environ.pop("NOTIFY_SOCKET", "")
        self._is_stopping = False
        self._has_started = self._extend_timeout("start")
        try:
            yield
        finally:
            self._has_started.set()
            self._address = ""

    def ready(self) -> None:
        """Say that the start is complete. This call may block."""
        self._has_started.set()
        self._send("READY=1")

    def stopping(self) -> None:
        """Extend no further timeout. The manager would apply that to the stop, and never kill."""
        self._is_stopping = True

    @contextmanager
    def extending_timeout(self, activity: str) -> Generator[None]:
        """Keep the manager waiting for as long as the block takes. ``activity`` names it in the log."""
        is_done = self._extend_timeout(activity)
        try:
            yield
        finally:
            is_done.set()

    def _extend_timeout(self, activity: str) -> Event:
        """Return the event that ends the extensions."""
        is_done = Event()

        def extend() -> None:
            for extensions in count(1):
                self._send(f"EXTEND_TIMEOUT_USEC={_EXTENSION * 1_000_000}")
                if is_done.wait(_EXTENSION_INTERVAL) or self._is_stopping:
                    return
                if extensions % _EXTENSIONS_PER_WARNING == 0:
                    _warn_of_wait(activity, extensions * _EXTENSION_INTERVAL)

        if self._address and not self._is_stopping:
            Thread(target=extend, name="mosaik-notify", daemon=True).start()
        return is_done

    def _send(self, message: str) -> None:
        if sys.platform != "win32" and (address := self._address):
            # A manager that hears nothing reports a timeout.
            with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
                sender.settimeout(_SEND_TIMEOUT)
                sender.connect("\0" + address[1:] if address.startswith("@") else address)
                sender.send(message.encode())


service_manager: Final = _ServiceManager()


def extending_application_timeout(activity: str) -> AbstractContextManager[None]:
    """Extend the timeout of an application that embeds a node. It keeps its variable, and reports readiness.

    Under ``mosaik node`` this does nothing, because `service_manager` has taken the variable.
    """
    return _ServiceManager(os.environ.get("NOTIFY_SOCKET", "")).extending_timeout(activity)


def _warn_of_wait(activity: str, seconds: float) -> None:
    import logging  # Slow to import.

    logging.getLogger("mosaik.node").warning(
        "the node has not finished its %s after %g s, and systemd keeps waiting; if it hangs, "
        "restart the service",
        activity,
        seconds,
    )


def is_journal() -> bool:
    """Return True if standard error leads to the journal. The variable alone outlives a redirection."""
    with suppress(OSError):
        status = os.fstat(_STDERR)
        return os.environ.get("JOURNAL_STREAM") == f"{status.st_dev}:{status.st_ino}"
    return False


def with_priority(text: str, level: int) -> str:
    """Mark each line with a level of `logging`, because the journal makes a record of each."""
    priority = next((value for least, value in _PRIORITIES.items() if level >= least), 7)
    return "\n".join(f"<{priority}>{line}" for line in text.split("\n"))


def for_stderr(text: str, level: int) -> str:
    """Return the text `with_priority` if standard error leads to the journal, and otherwise as it is."""
    return with_priority(text, level) if is_journal() else text
