"""`ReusedThreads`, which runs an application's functions without starting a thread for each.

A function never waits for another: if no thread is idle, a new one starts. A thread whose function has used a
`threading.local` ends at once. Django and SQLAlchemy keep connections and sessions there, which must be
closed, and must not reach the next function.
"""

import atexit
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from typing import Final

from mosaik._system.forks import in_forked_child, notice_fork
from mosaik._system.gevent import Latch
from mosaik._system.thread_locals import may_have_local_values
from mosaik._util.threads import LastingExecutor, has_main_thread_ended

#: Seconds after which an idle thread ends. For rarer functions, the cost of a new thread does not matter.
_IDLE_TIME: Final = 0.1


class _Inbox(Latch):
    """Holds a thread's next function. It is set without one to end the thread."""

    function: Callable[[], object] | None = None

    def deliver(self, function: Callable[[], object] | None) -> None:
        self.function = function
        self.set()

    def run(self) -> bool:
        """Call the function, and keep no reference to it. Return False if there is none."""
        function, self.function = self.function, None
        if function is not None:
            function()
        return function is not None


class ReusedThreads:
    """Runs each function on a thread, at once. The arguments are as for `LastingExecutor`.

    An instance lasts as long as the process.
    """

    def __init__(self, name: str, exit_wait: float) -> None:
        self._new_thread: Final = partial(LastingExecutor, 1, name, exit_wait)
        #: Only the caller that removes an inbox may deliver to it, so no lock is needed.
        self._idle: Final[dict[_Inbox, bool]] = {}
        in_forked_child(self._idle.clear)
        atexit.register(self._end_idle_threads)  # This runs before the exit waits for threads.

    def start(self, function: Callable[[], object]) -> None:
        """Call a function, which must not raise, in a copy of the current `contextvars` context.

        Raise `RuntimeError` if no thread can be started.
        """
        notice_fork()
        bound = partial(copy_context().run, function)
        try:
            inbox, _ = self._idle.popitem()  # The newest is taken, so that spare threads end.
        except KeyError:
            inbox = _Inbox()
            inbox.deliver(bound)
            self._new_thread().submit(self._work, inbox)
        else:
            inbox.deliver(bound)

    def _work(self, inbox: _Inbox) -> None:
        while inbox.run() and not may_have_local_values():
            inbox = self._wait_for_function()

    def _wait_for_function(self) -> _Inbox:
        inbox = _Inbox()
        self._idle[inbox] = True
        inbox.block(0 if has_main_thread_ended() else _IDLE_TIME)
        if not self._idle.pop(inbox, False) and not inbox.is_set:
            inbox.block()  # A caller has removed the inbox, and is about to deliver.
        return inbox

    def _end_idle_threads(self) -> None:
        notice_fork()
        with suppress(KeyError):
            while True:
                self._idle.popitem()[0].deliver(None)
