"""Interrupts a call of a store that hangs in the conformance kit's own process.

`worker.client` does the same for a store in a child process.

Theory of operation
-------------------
A watchdog thread looks at the rule's thread at intervals. If it finds the same call of `mosaik.storage`
for `HANG_TIMEOUT`, it records the store's stack. So a rule may take any time while its calls return.

The watchdog then sends a signal whose handler raises in the rule's thread, which releases the rule's
resources as usual. Closing the store waits for the hung call too, so the signal is repeated. It cannot
interrupt native code, a thread other than the main one, or anything on Windows. The stack is then
printed instead.
"""

import sys
import threading
from collections.abc import Callable, Generator
from contextlib import contextmanager
from types import FrameType
from typing import Final

from mosaik._system.processes import interruptible
from mosaik.errors import StorageUnavailable
from mosaik.storage.stacks import running_calls, storage_frames

#: Seconds after which one operation on a store counts as hung. A node refuses commands much earlier.
HANG_TIMEOUT: Final = 60.0
#: The number of looks in that time. They are counted, so a pause of the whole process is no hang.
_LOOKS: Final = 30
#: The number of further looks after which the stack is printed.
_LOOKS_TO_UNWIND: Final = 5


class StoreHung(StorageUnavailable):
    """A call of the store did not return. The message has its stack."""


class _Interrupt(BaseException):
    """Raised in a store's call that hangs, to end it. A store's ``except Exception`` does not catch it."""


class _Watchdog:
    """Detects that the thread which created this object hangs in a call of a store, and interrupts it.

    ``report`` is empty until a call has hung, and then has the store's stack.
    """

    def __init__(self) -> None:
        self._watched = threading.get_ident()
        self.finished = threading.Event()
        self.report = ""

    def run(self, interrupt: Callable[[], None]) -> None:
        previous, looks = None, 0
        while not self.finished.wait(HANG_TIMEOUT / _LOOKS):
            call = self._current_call()
            looks = looks + 1 if call is not None and call is previous else 0
            previous = call
            if looks == _LOOKS and not self.report:
                self.report = f"the store did not return within {HANG_TIMEOUT:g} s{running_calls()}"
            if looks == _LOOKS + _LOOKS_TO_UNWIND:
                sys.stderr.write(
                    f"{self.report}\nThe kit cannot interrupt it, and keeps waiting.\n"
                )
            if self.report and looks:
                interrupt()

    def on_interrupt(self) -> None:
        if self._current_call() is not None:
            raise _Interrupt

    def _current_call(self) -> FrameType | None:
        return next(iter(storage_frames().get(self._watched, ())), None)


@contextmanager
def ending_hangs() -> Generator[None]:
    """Raise `StoreHung` if this thread hangs in a store during the block."""
    watchdog = _Watchdog()
    with interruptible(watchdog.on_interrupt) as interrupt:
        thread = threading.Thread(
            target=watchdog.run, args=[interrupt], name="mosaik kit watchdog", daemon=True
        )
        thread.start()
        try:
            yield
        finally:
            watchdog.finished.set()
            thread.join()
            if watchdog.report:  # The framework has turned the interrupt into some other error.
                raise StoreHung(watchdog.report) from None
