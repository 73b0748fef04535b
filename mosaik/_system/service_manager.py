"""What a process tells systemd: its state, as in sd_notify(3), and the priority of its log lines.

Without systemd's variables in the environment, all of this does nothing. While the node starts or reloads, a
thread keeps asking systemd to extend its timeout. A thread is needed because an import or the application's
``setup`` occupies the main thread for as long as it takes. The extensions have no limit, because no limit
could tell a hang from opening a large store, and the node would then be killed at each start. Instead, a long
wait is logged as a warning, and a request to stop ends the extensions.

This module is imported before the slow modules, so that it can extend the timeout for their import.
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
    """The connection to the service manager (systemd) that has started this process."""

    def __init__(self, address: str = "") -> None:
        self._address = address
        self._has_started = Event()
        self._is_stopping = False

    @contextmanager
    def attached(self) -> Generator[None]:
        """Report to systemd while the block runs, and extend its start timeout until `ready` is called.

        ``NOTIFY_SOCKET`` is removed from the environment, so that child processes do not inherit it.
        """
        self._address = os.environ.pop("NOTIFY_SOCKET", "")
        self._is_stopping = False
        self._has_started = self._extend_timeout("start")
        try:
            yield
        finally:
            self._has_started.set()
            self._address = ""

    def ready(self) -> None:
        """Tell systemd that the node has finished starting. This call may block."""
        self._has_started.set()
        self._send("READY=1")

    def stopping(self) -> None:
        """Stop extending systemd's timeout, because the node was asked to stop.

        systemd would apply further extensions to its stop timeout, and so never kill a node that hangs.
        """
        self._is_stopping = True

    @contextmanager
    def extending_timeout(self, activity: str) -> Generator[None]:
        """Keep extending systemd's timeout while the block runs. ``activity`` names the block in warnings."""
        is_done = self._extend_timeout(activity)
        try:
            yield
        finally:
            is_done.set()

    def _extend_timeout(self, activity: str) -> Event:
        """Start a thread that keeps extending systemd's timeout. Return an event that stops the thread."""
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
    """Return a context manager that keeps extending systemd's timeout for an application that embeds a node.

    ``NOTIFY_SOCKET`` stays in the environment, and the application reports its readiness itself. Under
    ``mosaik node`` this does nothing, because `service_manager` has removed that variable.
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
    """Return True if standard error is connected to systemd's journal.

    ``JOURNAL_STREAM`` stays set after a redirection, so its device and inode are compared with standard
    error's.
    """
    with suppress(OSError):
        status = os.fstat(_STDERR)
        return os.environ.get("JOURNAL_STREAM") == f"{status.st_dev}:{status.st_ino}"
    return False


def with_priority(text: str, level: int) -> str:
    """Prefix each line with the syslog priority for a `logging` level, such as ``<3>`` for an error.

    Every line needs the prefix, because systemd's journal makes a separate record of each line.
    """
    priority = next((value for least, value in _PRIORITIES.items() if level >= least), 7)
    return "\n".join(f"<{priority}>{line}" for line in text.split("\n"))


def for_stderr(text: str, level: int) -> str:
    """Return the text with a syslog priority on each line if stderr is the journal, or else unchanged."""
    return with_priority(text, level) if is_journal() else text
