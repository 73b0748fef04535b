"""What a worker asked of the kernel, by strace, and what the kernel is made to answer it."""

from __future__ import annotations

import re
import shutil
import subprocess
import tempfile
from collections import Counter, defaultdict
from collections.abc import Collection, Generator, Iterable, Mapping, Sequence
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import Final, NamedTuple

from mosaik.testing.storage.errors import NotVerifiable
from mosaik.testing.storage.worker.client import WorkerProcess

__all__ = [
    "ALLOCATING_CALLS",
    "FAILING_SYNCS",
    "SYNCS",
    "WRITES",
    "Descriptor",
    "Syscall",
    "call_numbers",
    "require_strace",
    "synchronous_descriptors",
    "trace_syscalls",
]

WRITES: Final = ("write", "writev", "pwrite64", "pwritev", "pwritev2")
#: Syncs that tell when they fail; ``sync`` does not.
FAILING_SYNCS: Final = ("fsync", "fdatasync", "msync", "syncfs")
SYNCS: Final = (*FAILING_SYNCS, "sync")
_SYNCS_ALL: Final = ("syncfs", "sync")
#: What refuses when there is no room.
ALLOCATING_CALLS: Final = (*WRITES, "ftruncate", "fallocate")
#: Everything that changes files, names or positions, and ``sendto``, by which a worker answers. What a
#: machine's kernel has not got is marked as optional.
_TRACED: Final = (
    *WRITES,
    *SYNCS,
    *("openat", "?open", "?creat", "?openat2", "read", "readv", "lseek", "?dup", "?dup2", "?dup3"),
    *("ftruncate", "?truncate", "fallocate", "mmap", "mkdirat", "?mkdir"),
    *("?rename", "?renameat", "renameat2", "unlinkat", "?unlink", "?rmdir", "linkat", "?link"),
    *("?io_uring_enter", "io_submit", "?sendfile", "copy_file_range", "splice", "sendto"),
)
#: A longer write is recorded up to here, and then noticed to be incomplete.
_MAX_RECORDED_BYTES: Final = 16 * 1024 * 1024
#: Enough for what a worker says.
_MAX_REPLY_BYTES: Final = 256
#: Seconds in which a tracer attaches.
_PROBE_TIMEOUT: Final = 10

_LINE: Final = re.compile(r"(\d+) +(\w+)\((.*)\) += (-?\d+|0x[0-9a-f]+|\?)(.*)")
_BEGUN: Final = re.compile(r"(\d+) +(\w+)\((.*) <unfinished \.\.\.>")
_RESUMED: Final = re.compile(r"(\d+) +<\.\.\. (\w+) resumed>(.*)")
_DESCRIPTOR: Final = re.compile(r"(-?\d+|AT_FDCWD)<((?:\\x[0-9a-f]{2})*)>(\(deleted\))?")
_STRING: Final = re.compile(r'"((?:\\x[0-9a-f]{2})*)"')
_QUOTED: Final = re.compile(r'"[^"]*"')  # all in hexadecimal, so that no quote stands within
_NUMBER: Final = re.compile(r"(?<![\w.])(?:0x[0-9a-f]+|-?\d+)\b")


class Descriptor(NamedTuple):
    """A descriptor as it stands among a call's arguments, with the file that it is of.

    Attributes:
        number: the descriptor; -1 for the working directory.
        path: of the file at that time.
        deleted: whether the file has no name any more.
    """

    number: int
    path: str
    deleted: bool


class Syscall(NamedTuple):
    """One system call that came back.

    Attributes:
        thread: who called.
        name: of the call.
        text: its arguments, as they were written down.
        result: what it returned; negative when it failed.
        opened: what descriptor it gave, if it gave one.
        injected: the answer was made up by the tracer; the kernel has not been asked.
        began, ended: where in the order of all calls it did so.
    """

    thread: int
    name: str
    text: str
    result: int
    opened: Descriptor | None
    injected: bool
    began: int
    ended: int

    @property
    def descriptors(self) -> Sequence[Descriptor]:
        """Those among the arguments, in their order."""
        return [_parse_descriptor(found) for found in _DESCRIPTOR.finditer(self._bare)]

    @property
    def strings(self) -> Sequence[bytes]:
        """The strings and buffers among the arguments, in their order."""
        return [_parse_bytes(found[1]) for found in _STRING.finditer(self.text)]

    @property
    def numbers(self) -> Sequence[int]:
        """The plain numbers among the arguments, in their order."""
        return [_parse_number(found) for found in _NUMBER.findall(_DESCRIPTOR.sub("", self._bare))]

    @property
    def flags(self) -> str:
        """What stands behind the last string: the flags of an opening and of a ``pwritev2``."""
        return self.text.rpartition('"')[2]

    @property
    def synchronous(self) -> bool:
        """Whether it is a write that returns when the disk has it, or opens a file for such writes."""
        return "SYNC" in self.flags

    def syncs(self, path: str) -> bool:
        """Whether it is a sync of this file. ``sync`` and ``syncfs`` are taken for syncs of all files, as a
        store lies on one file system."""
        if self.result < 0 or self.name not in SYNCS:
            return False
        return self.name in _SYNCS_ALL or any(each.path == path for each in self.descriptors)

    @property
    def _bare(self) -> str:
        """The arguments without the content of strings, which may be long."""
        return _QUOTED.sub('""', self.text)

    @property
    def reply(self) -> str:
        """What a worker answers with it; empty when it is no answer."""
        return self.strings[0].decode() if self.name == "sendto" and self.result >= 0 else ""

    def __str__(self) -> str:
        files = ", ".join(Path(each.path).name for each in self.descriptors)
        return f"{self.name}({files})"


def _parse_number(text: str) -> int:
    octal = len(text) > 1 and text[0] == "0" and text.isdigit()  # as modes are written
    return int(text, 8 if octal else 0)


def _parse_bytes(text: str) -> bytes:
    return bytes.fromhex(text.replace("\\x", ""))


def _parse_descriptor(found: re.Match[str]) -> Descriptor:
    number = -1 if found[1] == "AT_FDCWD" else int(found[1])
    return Descriptor(
        number, _parse_bytes(found[2]).decode(errors="surrogateescape"), bool(found[3])
    )


def synchronous_descriptors(calls: Iterable[Syscall]) -> set[tuple[int, str]]:
    """Descriptors and paths whose writes return when the disk has them."""
    return {
        (call.opened.number, call.opened.path)
        for call in calls
        if call.opened is not None and call.synchronous
    }


def call_numbers(
    calls: Iterable[Syscall], names: Collection[str], directory: Path
) -> Mapping[tuple[str, str], Sequence[int]]:
    """The calls of these names that concern a place: of each name and file the numbers by which a tracer
    counts them, which does so by thread and name, wherever a call goes."""
    counts: Counter[tuple[int, str]] = Counter()
    found: defaultdict[tuple[str, str], list[int]] = defaultdict(list)
    for call in calls:
        if call.name in names and call.result >= 0:
            counts[call.thread, call.name] += 1
            path = call.descriptors[0].path if call.descriptors else ""
            if not path or Path(path).is_relative_to(directory):
                found[call.name, path].append(counts[call.thread, call.name])
    return found


@cache
def _unavailable_reason() -> str:
    if shutil.which("strace") is None:
        return "strace is not installed, so nothing can be seen of what a store asks of the kernel"
    done = subprocess.run(
        ["strace", "-qq", "-o", "/dev/null", "-e", "trace=none", "true"],  # noqa: S607  # whatever strace the user has
        capture_output=True,
        text=True,
        check=False,
        timeout=_PROBE_TIMEOUT,
    )
    return f"processes cannot be traced here: {done.stderr.strip()}" if done.returncode else ""


def require_strace() -> None:
    """Stops a rule that cannot be tried here.

    Raises:
        NotAttested: there is no strace, or it may not trace.
    """
    if missing := _unavailable_reason():
        raise NotVerifiable(missing)


@contextmanager
def trace_syscalls(
    worker: WorkerProcess, *inject: str, content: bool = True
) -> Generator[list[Syscall]]:
    """Traces all threads of a worker; the list is filled when the block has ended.

    Args:
        inject: what is done to calls, as in ``fdatasync:error=EIO:when=1``. Each thread's calls are
            counted, from here on.
        content: what is written is recorded, too; of much that takes long.

    Raises:
        NotAttested: it cannot be traced.
    """
    require_strace()
    worker.request("traceable")
    found: list[Syscall] = []
    with tempfile.NamedTemporaryFile("r", prefix="mosaik-trace-") as report:
        # All strings in hexadecimal, and `read` without its buffer: only its length is of interest.
        command = [
            "strace",
            "-f",
            "-y",
            "-xx",
            "-s",
            str(_MAX_RECORDED_BYTES if content else _MAX_REPLY_BYTES),
            "-o",
            report.name,
        ]
        command += ["-e", f"trace={','.join(_TRACED)}", "-e", "raw=read,readv"]
        command += [f"--inject={each}" for each in inject]
        with subprocess.Popen(
            [*command, "-p", str(worker.pid)], stderr=subprocess.PIPE, text=True
        ) as strace:
            assert strace.stderr is not None
            line = strace.stderr.readline()
            if "attached" not in line:
                raise NotVerifiable(f"strace cannot attach: {line}{strace.stderr.read()}".strip())
            try:
                yield found
            finally:
                strace.terminate()
                strace.stderr.read()
        found += _parse_calls(report)


def _parse_calls(lines: Iterable[str]) -> Generator[Syscall]:
    """The calls in the order in which they came back."""
    begun: dict[int, tuple[str, int]] = {}
    for number, line in enumerate(lines):
        began = number
        if unfinished := _BEGUN.match(line):
            begun[int(unfinished[1])] = f"{unfinished[1]} {unfinished[2]}({unfinished[3]}", number
            continue
        if resumed := _RESUMED.match(line):
            text, began = begun.pop(int(resumed[1]), ("", number))
            line = text + resumed[3]  # noqa: PLW2901  # from here on the line is whole
        if not (call := _LINE.match(line)) or call[4] == "?":
            continue  # a signal, an end, or a call that never came back
        opened = _DESCRIPTOR.match(call[4] + call[5])
        yield Syscall(
            thread=int(call[1]),
            name=call[2],
            text=call[3],
            result=int(call[4], 0),
            opened=_parse_descriptor(opened) if opened else None,
            injected="(INJECTED)" in call[5],
            began=began,
            ended=number,
        )
