"""Runs a benchmark's client process, and reads what processes consume."""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import TypeVar

import msgspec

__all__ = ["ClientFailed", "NotRun", "cpu_seconds", "resident_mib", "run_client"]

T = TypeVar("T")


class NotRun(Exception):
    """This measurement cannot run on this machine. The message says why."""


class ClientFailed(RuntimeError):
    """A client process failed. The message ends with its error output."""


async def run_client(
    result: type[T], module: str, *arguments: str, wrapper: Sequence[str] = ()
) -> T:
    """Run a client module in its own process, and parse the result on its last line of output.

    Raises:
        ClientFailed: The client failed.
    """
    child = await asyncio.create_subprocess_exec(
        *(*wrapper, sys.executable, "-m", module, *arguments),
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
    )
    try:
        output, errors = await child.communicate()
    except BaseException:  # including Ctrl-C: leave no process behind
        child.kill()
        await child.wait()
        raise
    if child.returncode:
        raise ClientFailed(f"{module} failed: {errors.decode(errors='replace')[-2000:]}")
    return msgspec.json.decode(output.splitlines()[-1], type=result)


def cpu_seconds(pids: Iterable[int]) -> float:
    """Return the user and system time that these processes have used, with all their threads."""
    fields = [Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for pid in pids]
    return sum(int(each[11]) + int(each[12]) for each in fields) / os.sysconf("SC_CLK_TCK")


def resident_mib(pid: int) -> float:
    """Return the resident memory of a process in MiB."""
    pages = int(Path(f"/proc/{pid}/statm").read_text().split()[1])
    return pages * os.sysconf("SC_PAGE_SIZE") / 2**20
