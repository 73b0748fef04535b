"""A node returns the memory that it has freed."""

import platform
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="needs glibc's allocator")

_PRELUDE = """
import mmap
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from mosaik.cli.node import run
from tests.waiting import until

def resident_pages():
    with open("/proc/self/statm") as file:
        return int(file.read().split()[1])

def allocate(count, size):
    blocks, before = [None] * count, resident_pages()
    for index in range(count):
        blocks[index] = b"x" * size
    # Measuring here would leave small blocks at the end of the heap.
    half = before + count * size // mmap.PAGESIZE // 2
    return blocks, lambda: resident_pages() < half

class Exiting:
    config = property(lambda _: sys.exit())

bytearray(30_000_000)  # Freeing this raises glibc's thresholds.
with suppress(SystemExit):
    run.run_node(Exiting(), events=False, control=False)
"""
_SMALL_BLOCKS = """
async def main():
    blocks, is_returned = allocate(1000, 65536)
    blocks = blocks[9::10]  # These keep the heap from shrinking.
    await until(is_returned, 10)
    print(is_returned())

from mosaik._system import heap
heap._TRIM_INTERVAL = 0.01
run.run_async(main())
"""
_LARGE_BLOCKS = """
blocks, is_returned = allocate(20, 4 << 20)
blocks = blocks[9::10]
print(is_returned())
"""
_MESSAGES = """
blocks, _ = allocate(4, 1 << 20)
before = resident_pages()
blocks.clear()
print(before - resident_pages() > (1 << 20) // mmap.PAGESIZE)
"""
_THREAD = """
def work():
    blocks, is_returned = allocate(400, 65536)
    blocks.clear()
    return is_returned()

print(ThreadPoolExecutor().submit(work).result())
"""
_SPARE_OF_THREAD = """
def work():
    blocks, is_returned = allocate(6, 1 << 20)
    blocks.clear()
    return is_returned

import ctypes
trim = ctypes.CDLL(None).malloc_trim
trim(0)
is_returned = ThreadPoolExecutor().submit(work).result()
trim(0)
print(is_returned())
"""


def returns_memory(program: str) -> bool:
    """Run a program in a process that was set up like a node's."""
    command = [sys.executable, "-c", _PRELUDE + program]
    return subprocess.check_output(command, cwd=Path(__file__).parents[3]) == b"True\n"


@pytest.mark.slow
def test_free_pages_in_the_middle_of_the_heap_are_returned() -> None:
    assert returns_memory(_SMALL_BLOCKS)


@pytest.mark.slow
def test_large_block_is_returned_as_soon_as_it_is_freed() -> None:
    assert returns_memory(_LARGE_BLOCKS)


@pytest.mark.slow
def test_pages_of_freed_messages_are_kept_for_the_next_ones() -> None:
    assert not returns_memory(_MESSAGES)


@pytest.mark.slow
def test_free_pages_at_the_end_of_a_threads_heap_are_returned() -> None:
    assert returns_memory(_THREAD)


@pytest.mark.slow
def test_trim_returns_the_pages_that_a_thread_kept_for_its_next_messages() -> None:
    assert returns_memory(_SPARE_OF_THREAD)


@pytest.mark.slow
def test_threshold_from_the_environment_is_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("MALLOC_MMAP_THRESHOLD_", "10000000")
    assert not returns_memory(_LARGE_BLOCKS)
