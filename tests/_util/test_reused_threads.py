"""The threads that run one function of an application after another."""

import subprocess
import sys
import threading
import weakref
from contextvars import ContextVar
from queue import SimpleQueue

import pytest

from mosaik._util import reused_threads
from mosaik._util.reused_threads import ReusedThreads
from tests.platforms import needs_posix


class Threads(ReusedThreads):
    """Lets a test wait until a thread has become idle or has ended."""

    def __init__(self):
        super().__init__("test", 0)
        self.used = set()

    def call(self, function=int):
        results = SimpleQueue()
        self.start(lambda: results.put((threading.current_thread(), function())))
        thread, result = results.get(timeout=20)
        self.used.add(thread)
        while thread.is_alive() and not self._idle:
            thread.join(0.001)
        return thread, result


@pytest.fixture
def threads(monkeypatch):
    monkeypatch.setattr(reused_threads, "_IDLE_TIME", 3600)
    monkeypatch.setattr(reused_threads, "in_forked_child", lambda _: None)
    monkeypatch.setattr(reused_threads.atexit, "register", lambda _: None)
    yield (threads := Threads())
    threads._end_idle_threads()
    for thread in threads.used:
        thread.join(20)
        assert not thread.is_alive()


def test_next_function_gets_the_thread_but_not_its_context(threads):
    variable = ContextVar("variable", default="unset")
    first, _ = threads.call(lambda: variable.set("set"))
    for _ in range(3):
        assert threads.call(variable.get) == (first, "unset")


def test_thread_ends_and_frees_its_values_once_a_function_uses_a_local(threads):
    local = threading.local()

    def connect():
        local.connection = threading.Event()
        return weakref.ref(local.connection)

    first, _ = threads.call()
    second, connection = threads.call(connect)
    assert second is first
    assert not second.is_alive()
    assert connection() is None
    assert threads.call(lambda: vars(local))[1] == {}


def test_function_that_hangs_delays_no_other(threads):
    first, _ = threads.call()
    released = threading.Event()
    threads.start(released.wait)
    try:
        assert threads.call()[0] is not first
    finally:
        released.set()
    while len(threads._idle) < 2:
        first.join(0.001)


def test_idle_thread_keeps_no_reference_to_its_function(threads):
    def function():
        pass

    reference = weakref.ref(function)
    threads.call(function)
    del function
    assert reference() is None


def test_no_function_is_lost_while_idle_threads_end(threads, monkeypatch):
    monkeypatch.setattr(reused_threads, "_IDLE_TIME", 0.00005)
    results = SimpleQueue()
    for _ in range(300):
        threads.start(lambda: results.put(threading.current_thread()))
        threads.used.add(results.get(timeout=20))
    for thread in threads.used:
        thread.join(20)
    assert not threads._idle


_WITH_IDLE_THREAD = """
import os, queue, time
from mosaik._util import reused_threads

reused_threads._IDLE_TIME = 3600
threads, results = reused_threads.ReusedThreads("test", 3600), queue.SimpleQueue()
threads.start(int)
while not threads._idle:
    time.sleep(0.001)
if os.fork():
    os.wait()
else:
    threads.start(lambda: results.put("ran"))
    print(results.get(timeout=20))
"""


@needs_posix("fork")
@pytest.mark.slow
def test_idle_thread_neither_delays_the_exit_nor_gets_a_function_of_a_forked_child():
    command = [sys.executable, "-W", "ignore", "-c", _WITH_IDLE_THREAD]
    assert subprocess.check_output(command, text=True, timeout=60) == "ran\n"
