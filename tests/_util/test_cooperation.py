"""Which threads count as having worked with others."""

import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from queue import Queue
from threading import Event, Semaphore, Thread

import pytest

from mosaik._util import cooperation as module
from mosaik._util.cooperation import cooperation


def use_queue() -> None:
    results = Queue[int]()
    results.put(1)
    results.get()


@pytest.mark.parametrize(
    "work",
    [lambda: Thread().start(), lambda: Event().wait(0), Semaphore(9).acquire, use_queue],
    ids=["thread", "event", "semaphore", "queue"],
)
def test_starting_a_thread_or_waiting_for_one_counts(work: Callable[[], object]) -> None:
    with cooperation.watched() as has_used_threads:
        assert not has_used_threads()
        work()
        assert has_used_threads()


def test_a_running_pool_counts_only_for_the_thread_that_uses_it() -> None:
    began, used = Event(), Event()

    def bystander() -> bool:
        with cooperation.watched() as has_used_threads:
            began.set()
            while not used.is_set():
                pass
            return has_used_threads()

    with ThreadPoolExecutor(1) as pool:
        other = pool.submit(bystander)
        began.wait()
        with cooperation.watched() as has_used_threads:
            pool.submit(int)
            used.set()
            assert has_used_threads()
        assert not other.result()


def test_monitoring_ends_with_the_last_block_but_the_tool_id_is_kept() -> None:
    for _ in range(2):
        with cooperation.watched():
            (tool,) = (it for it in range(6) if sys.monitoring.get_tool(it) == "mosaik")
            assert sys.monitoring.get_local_events(tool, Thread.start.__code__)
        assert not sys.monitoring.get_local_events(tool, Thread.start.__code__)
        assert sys.monitoring.get_tool(tool) == "mosaik"


def test_without_a_free_tool_id_every_thread_counts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "_TOOL_IDS", (3,))
    sys.monitoring.use_tool_id(3, "another tool")
    try:
        with type(cooperation)().watched() as has_used_threads:
            assert has_used_threads()
    finally:
        sys.monitoring.free_tool_id(3)
