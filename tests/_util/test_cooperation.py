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
    assert "mosaik" not in map(sys.monitoring.get_tool, range(6))


def test_without_a_free_tool_id_every_thread_counts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "_TOOL_IDS", (4,))
    sys.monitoring.use_tool_id(4, "another tool")
    try:
        with cooperation.watched() as has_used_threads:
            assert has_used_threads()
    finally:
        sys.monitoring.free_tool_id(4)
