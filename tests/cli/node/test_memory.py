"""A node returns the memory that it has freed."""

from __future__ import annotations

import platform
import subprocess
import sys
from pathlib import Path

import pytest

_PROGRAM = """
from mosaik.cli.node import run
from tests.waiting import until

def resident_pages():
    with open("/proc/self/statm") as file:
        return int(file.read().split()[1])

async def main():
    before = resident_pages()
    blocks = [b"x" * 65536 for _ in range(1000)]
    half = (before + resident_pages()) // 2
    blocks = blocks[9::10]  # These keep the heap from shrinking.
    await until(lambda: resident_pages() < half, 10)

run._TRIM_INTERVAL = 0.01
run.run_async(main())
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc has malloc_trim")
def test_free_pages_in_the_middle_of_the_heap_are_returned() -> None:
    subprocess.run([sys.executable, "-c", _PROGRAM], check=True, cwd=Path(__file__).parents[3])
