"""The interface of a benchmarked system: three members, and a client in a fourth process."""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path
from typing import Protocol, TypeVar

import msgspec

from bench.load import Sample

__all__ = ["Contestant", "NotRun", "run_client"]

T = TypeVar("T")


class NotRun(Exception):
    """This system cannot run on this machine. The message says why."""


class Contestant(Protocol):
    """A system under test. It is started and stopped for each of the alternating runs.

    Attributes:
        name: Its name and version.
        sync: When it syncs writes to disk.
        client: Where the client runs, and what it is.
        payload: The size of a command.
    """

    name: str
    sync: str
    client: str
    payload: str

    async def start(self, directory: Path) -> None:
        """Start the members, with their data in a directory.

        Raises:
            NotRun: A required program or package is missing.
        """
        ...

    async def measure(self, outstanding: int, seconds: float, warm_up: float) -> Sample:
        """Run the client with this many commands in flight."""
        ...

    async def stop(self) -> None:
        """Stop the members."""
        ...


async def run_client(result: type[T], module: str, *arguments: str) -> T:
    """Run a client module in its own process, and parse the result on its last line of output.

    Raises:
        RuntimeError: The client failed. The message includes its error output.
    """
    child = await asyncio.create_subprocess_exec(
        sys.executable,
        "-m",
        module,
        *arguments,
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
        raise RuntimeError(f"{module} failed: {errors.decode(errors='replace')[-2000:]}")
    return msgspec.json.decode(output.splitlines()[-1], type=result)
