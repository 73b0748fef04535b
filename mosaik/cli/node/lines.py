"""Output of a node that a stalled reader or a full disk cannot block."""

import errno
import logging
import os
import select
import time
from queue import SimpleQueue
from threading import Event, Thread
from typing import Final

from mosaik._system.console import is_broken_pipe
from mosaik._system.service_manager import with_priority
from mosaik.cli.echo import escape_controls

#: Seconds that a stopping node waits for its last lines to be written.
_FLUSH_TIMEOUT: Final = 2.0
#: Seconds between write attempts while the disk is full.
_RETRY_DELAY: Final = 0.5
#: The bytes of unwritten log lines from which further ones are dropped.
_MAX_BACKLOG: Final = 4 << 20


class LineWriter:
    """Writes lines from a dedicated thread. One thread at a time may call it.

    It takes a raw descriptor: the interpreter aborts at exit if a blocked thread holds a buffered file.
    """

    def __init__(self, descriptor: int) -> None:
        self._output: Final = descriptor
        self._queue: Final[SimpleQueue[bytes | Event]] = SimpleQueue()
        self._queued = self._written = 0
        Thread(target=self._run, name="mosaik-output", daemon=True).start()

    @property
    def backlog(self) -> int:
        """The bytes that are yet to be written."""
        return self._queued - self._written

    def write(self, line: bytes) -> None:
        self._queued += len(line)
        self._queue.put(line)

    def flush(self) -> None:
        """Wait briefly for the queued lines to be written."""
        done = Event()
        self._queue.put(done)
        done.wait(_FLUSH_TIMEOUT)

    def _run(self) -> None:
        while True:
            item = self._queue.get()
            if isinstance(item, Event):
                item.set()
            else:
                self._write(item)
                self._written += len(item)

    def _write(self, line: bytes) -> None:
        while line:
            try:
                line = line[os.write(self._output, line) :]
            except BlockingIOError:  # another process that shares the descriptor set O_NONBLOCK
                select.select([], [self._output], [])
            except OSError as error:
                if is_broken_pipe(error) or isinstance(error, ConnectionResetError):
                    return  # the reader is gone
                if error.errno == errno.EIO:
                    return  # the terminal is closed
                # The output is a file on a full disk, and no event signals free space.
                time.sleep(_RETRY_DELAY)


class BackgroundHandler(logging.Handler):
    """A log handler that writes from a background thread, so that a stalled output cannot block the node.

    While 4 MiB are waiting to be written, further records are dropped. Their number is logged afterwards.
    """

    def __init__(self, descriptor: int, *, is_journal: bool = False) -> None:
        super().__init__()
        self._is_journal: Final = is_journal
        self._output: Final = descriptor
        self._lines: Final = LineWriter(descriptor)
        self._pid: Final = os.getpid()
        self._dropped = 0

    def emit(self, record: logging.LogRecord) -> None:
        try:
            if os.getpid() != self._pid:  # A forked child lacks the thread.
                os.write(self._output, self._encode(record))
            elif self._lines.backlog >= _MAX_BACKLOG:
                self._dropped += 1
            else:
                self._report_dropped()
                self._lines.write(self._encode(record))
        except Exception:  # noqa: BLE001 - as in every handler, logging must not fail its caller
            self.handleError(record)

    def flush(self) -> None:
        if os.getpid() == self._pid:
            self._lines.flush()

    def _report_dropped(self) -> None:
        if self._dropped:
            message = f"{self._dropped} log records were dropped, because the output was stalled"
            record = logging.LogRecord("mosaik.node", logging.WARNING, "", 0, message, (), None)
            self._lines.write(self._encode(record))
            self._dropped = 0

    def _encode(self, record: logging.LogRecord) -> bytes:
        text = escape_controls(self.format(record))  # Only mosaik's own loggers have done that.
        if self._is_journal:
            text = with_priority(text, record.levelno)
        return text.encode(errors="backslashreplace") + b"\n"
