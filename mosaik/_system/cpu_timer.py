"""Interrupting the main thread after an amount of CPU time."""

import _thread
import signal
import sys
import time
from collections.abc import Callable, Generator
from contextlib import ExitStack, contextmanager
from threading import Event, Thread, current_thread, main_thread


@contextmanager
def cpu_timer(seconds: float, handler: Callable[..., object]) -> Generator[None]:
    """Call ``handler``, as a signal handler, once the process has used ``seconds`` of CPU time in the block.

    Outside the main thread this does nothing, because only the main thread handles signals.
    """
    with ExitStack() as stack:
        if current_thread() is not main_thread():
            pass
        elif sys.platform == "win32":
            # Windows has no such timer. It never sends SIGTERM, so a thread can use that signal.
            stack.callback(signal.signal, signal.SIGTERM, signal.signal(signal.SIGTERM, handler))
            ended = Event()
            watcher = Thread(target=_watch, args=(time.process_time() + seconds, ended))
            watcher.start()
            stack.callback(watcher.join)
            stack.callback(ended.set)
        else:
            stack.callback(
                signal.signal, signal.SIGVTALRM, signal.signal(signal.SIGVTALRM, handler)
            )
            stack.callback(signal.setitimer, signal.ITIMER_VIRTUAL, 0)
            signal.setitimer(signal.ITIMER_VIRTUAL, seconds)
        yield


def _watch(deadline: float, ended: Event) -> None:
    while (left := deadline - time.process_time()) > 0:
        if ended.wait(left):
            return
    _thread.interrupt_main(signal.SIGTERM)
