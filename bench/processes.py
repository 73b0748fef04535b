"""Runs a benchmark's client process, and reads what processes consume."""

import asyncio
import os
import sys
import tempfile
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import msgspec

__all__ = [
    "ClientFailed",
    "NotRun",
    "cpu_seconds",
    "cpu_seconds_with_children",
    "open_client",
    "resident_mib",
    "run_client",
]


class NotRun(Exception):
    """This measurement cannot run on this machine. The message says why."""


class ClientFailed(RuntimeError):
    """A client process failed. The message ends with its error output."""

    @property
    def summary(self) -> str:
        """The message's last line of text, without the frame of an exception group."""
        return str(self).rstrip("+- \n").splitlines()[-1].lstrip("| ")


@asynccontextmanager
async def open_client(
    module: str, *arguments: str, wrapper: Sequence[str] = ()
) -> AsyncGenerator[Callable[[str], Awaitable[bytes]]]:
    """Run a client module during the block.

    Yield a function that writes some input, and returns the next line of output or raises `ClientFailed`.
    """

    async def exchange(text: str) -> bytes:
        assert child.stdin is not None
        assert child.stdout is not None
        if not child.stdin.is_closing():
            child.stdin.write(text.encode())
        if line := await child.stdout.readline():
            return line
        errors.seek(0)
        raise ClientFailed(f"{module} failed: {errors.read().decode(errors='replace')[-2000:]}")

    with tempfile.TemporaryFile() as errors:
        child = await asyncio.create_subprocess_exec(
            *(*wrapper, sys.executable, "-m", module, *arguments),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            stderr=errors,
        )
        try:
            yield exchange
        finally:
            with suppress(ProcessLookupError):
                child.kill()
            await child.wait()


async def run_client[T](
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
    fields = map(_status, pids)
    return sum(int(each[11]) + int(each[12]) for each in fields) / os.sysconf("SC_CLK_TCK")


def cpu_seconds_with_children(pids: Iterable[int]) -> float:
    """Like `cpu_seconds`, but include their child processes, whether running or ended."""
    total = 0.0
    for pid in pids:
        with suppress(FileNotFoundError, ProcessLookupError):  # A child has just ended.
            total += sum(map(int, _status(pid)[11:15])) / os.sysconf("SC_CLK_TCK")
            total += cpu_seconds_with_children(children_of(pid))
    return total


def children_of(pid: int) -> list[int]:
    """Return the processes that the main thread of a process has started."""
    with suppress(FileNotFoundError, ProcessLookupError):
        return [*map(int, Path(f"/proc/{pid}/task/{pid}/children").read_text().split())]
    return []


def is_running(pid: int) -> bool:
    with suppress(FileNotFoundError, ProcessLookupError):
        return _status(pid)[0] != "Z"
    return False


def _status(pid: int) -> list[str]:
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()


def resident_mib(pid: int) -> float:
    """Return the resident memory of a process in MiB."""
    pages = int(Path(f"/proc/{pid}/statm").read_text().split()[1])
    return pages * os.sysconf("SC_PAGE_SIZE") / 2**20
