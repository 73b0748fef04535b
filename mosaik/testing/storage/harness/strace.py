"""Uses strace to trace the system calls of a worker, the child process that runs a store under test."""

import re
import shutil
import subprocess
import tempfile
from collections.abc import Generator, Iterable, Sequence
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import Final, NamedTuple

from mosaik.testing.storage.errors import NotVerifiable
from mosaik.testing.storage.hangs import HANG_TIMEOUT
from mosaik.testing.storage.worker import require_linux
from mosaik.testing.storage.worker.client import WorkerProcess

WRITES: Final = ("write", "writev", "pwrite64", "pwritev", "pwritev2")
#: The sync calls that can report a failure. `sync` cannot.
FAILING_SYNCS: Final = ("fsync", "fdatasync", "msync", "syncfs")
SYNCS: Final = (*FAILING_SYNCS, "sync")
_SYNCS_ALL: Final = ("syncfs", "sync")
#: The calls with which the kernel copies from one file to another, as for `shutil.copyfile`.
COPIES: Final = ("sendfile", "copy_file_range")
#: The calls that change an open file. They can fail with ENOSPC.
ALLOCATING_CALLS: Final = (*WRITES, *COPIES, "ftruncate", "fallocate")
#: The calls that give a file a name, remove it or cut it, and that take its path.
PATH_CHANGES: Final = (
    *("rename", "renameat", "renameat2", "link", "linkat", "unlink", "unlinkat", "truncate"),
)
READS: Final = ("read", "readv", "pread64", "preadv", "preadv2")
#: The beginnings of the names of calls whose string arguments are paths.
_PATH_CALLS: Final = ("open", "creat", "truncate", "mkdir", "rmdir", "rename", "link", "unlink")
#: The calls that start a thread or a process.
CLONES: Final = ("clone", "clone3", "fork", "vfork")
#: Every call that changes a file, a name or a file offset, plus `sendto`, which carries the
#: worker's replies. A leading `?` marks a call that some architectures lack.
_TRACED: Final = (
    *WRITES,
    *SYNCS,
    *("openat", "?open", "?creat", "?openat2", "read", "readv", "lseek", "?dup", "?dup2", "?dup3"),
    *("ftruncate", "?truncate", "fallocate", "mmap", "mkdirat", "?mkdir"),
    *("?rename", "?renameat", "renameat2", "unlinkat", "?unlink", "?rmdir", "linkat", "?link"),
    *("?io_uring_enter", "io_submit", "?sendfile", "copy_file_range", "splice", "sendto"),
    *("chdir", "fchdir", *(f"?{name}" for name in CLONES)),
)
#: Longer writes are recorded incompletely, which the replay detects.
_MAX_RECORDED_BYTES: Final = 32 * 1024 * 1024
#: Enough for a worker's replies.
_MAX_REPLY_BYTES: Final = 256

_LINE: Final = re.compile(r"(\d+) +(\w+)\((.*)\) += (0x[0-9a-f]+|-?\d+|\?)(.*)")
_BEGUN: Final = re.compile(r"(\d+) +(\w+)\((.*) <unfinished \.\.\.>")
_RESUMED: Final = re.compile(r"(\d+) +<\.\.\. (\w+) resumed>(.*)")
_DESCRIPTOR: Final = re.compile(r"(-?\d+|AT_FDCWD)<((?:\\x[0-9a-f]{2})*)>(\(deleted\))?")
_NUMBER: Final = re.compile(r"(?<![\w.])(?:0x[0-9a-f]+|-?\d+)\b")


class Descriptor(NamedTuple):
    """A file descriptor, or -1 for the working directory, with its path at the time of a traced call."""

    number: int
    path: str
    deleted: bool


class Syscall(NamedTuple):
    """A completed system call.

    ``text`` has the arguments as strace printed them, and ``result`` is negative on failure.
    ``began`` and ``ended`` are positions in the trace.
    """

    thread: int
    name: str
    text: str
    result: int
    opened: Descriptor | None
    began: int
    ended: int

    @property
    def descriptors(self) -> Sequence[Descriptor]:
        """The descriptor arguments, in order."""
        return [_parse_descriptor(match) for match in _DESCRIPTOR.finditer(self._bare)]

    @property
    def path(self) -> str:
        """The path of the call's descriptor, or an empty string. For a copy, it is that of the target."""
        found = self.descriptors[self.name == "copy_file_range" :]
        return found[0].path if found else ""

    @property
    def strings(self) -> Sequence[bytes]:
        """The string and buffer arguments, in order. They are hex-escaped, so they contain no quotes."""
        return [_parse_bytes(text) for text in self.text.split('"')[1::2]]

    @property
    def numbers(self) -> Sequence[int]:
        """The numeric arguments other than descriptors, in order."""
        return [_parse_number(match) for match in _NUMBER.findall(_DESCRIPTOR.sub("", self._bare))]

    @property
    def flags(self) -> str:
        """The text after the last string argument, which holds the flags of `open` and `pwritev2`."""
        return self.text.rpartition('"')[2]

    @property
    def is_synchronous(self) -> bool:
        """Whether this is a synchronous write, or opens a file for synchronous writes."""
        return "SYNC" in self.flags

    def is_sync_of(self, path: str) -> bool:
        """Return True if this is a successful sync of `path`.

        `sync` and `syncfs` count for every file, because a store is on a single file system.
        """
        if self.result < 0 or self.name not in SYNCS:
            return False
        return self.name in _SYNCS_ALL or any(each.path == path for each in self.descriptors)

    @property
    def _bare(self) -> str:
        """The arguments with the possibly long strings emptied."""
        return '""'.join(self.text.split('"')[::2])

    @property
    def reply(self) -> str:
        """The message that the worker sends to the test with this call, or else an empty string."""
        is_reply = self.name == "sendto" and self.result >= 0 and "MSG_EOR" in self.flags
        return self.strings[0].decode(errors="replace") if is_reply else ""

    def __str__(self) -> str:
        if self.name.startswith(_PATH_CALLS):
            paths = [text.decode(errors="replace") for text in self.strings]
        else:
            paths = [each.path for each in self.descriptors]
        return f"{self.name}({', '.join(Path(path).name for path in paths)})"


def _parse_number(text: str) -> int:
    octal = len(text) > 1 and text[0] == "0" and text.isdigit()  # File modes are printed in octal.
    return int(text, 8 if octal else 0)


def _parse_bytes(text: str) -> bytes:
    return bytes.fromhex(text.replace("\\x", ""))


def _parse_descriptor(match: re.Match[str]) -> Descriptor:
    number = -1 if match[1] == "AT_FDCWD" else int(match[1])
    return Descriptor(
        number, _parse_bytes(match[2]).decode(errors="surrogateescape"), bool(match[3])
    )


def synchronous_descriptors(calls: Iterable[Syscall]) -> set[tuple[int, str]]:
    """Return the descriptor and path of every file that was opened for synchronous writes."""
    return {
        (call.opened.number, call.opened.path)
        for call in calls
        if call.opened is not None and call.is_synchronous
    }


def has_visible_writes(calls: Iterable[Syscall], directory: Path) -> bool:
    """Return True if the store writes its files with system calls, and not only through a memory mapping."""
    paths = (Path(call.path) for call in calls if call.name in WRITES)
    return any(p.is_relative_to(directory) and not p.name.endswith("watermark") for p in paths)


class IdleSyncs:
    """Recognizes the syncs of a file that has not changed since the start, or since its previous sync.

    A store that syncs on a timer makes them at any moment. No commit depends on them, so rules neither count
    nor fail them.
    """

    def __init__(self) -> None:
        self._changed: set[str] = set()

    def is_idle(self, name: str, path: str) -> bool:
        """Take note of the next system call, and return True if it is such a sync."""
        if name in ALLOCATING_CALLS:
            self._changed.add(path)
        elif name in {"fsync", "fdatasync"}:
            if path in self._changed:
                self._changed.remove(path)
            elif not Path(path).is_dir():
                return True
        return False


def without_idle_syncs(calls: Sequence[Syscall], directory: Path) -> Sequence[Syscall]:
    """Return the calls of a store without its `IdleSyncs`, if the trace can tell them."""
    if not has_visible_writes(calls, directory):
        return calls
    syncs = IdleSyncs()
    return [call for call in calls if not syncs.is_idle(call.name, call.path)]


@cache
def _unavailable_reason() -> str:
    if shutil.which("strace") is None:
        return "strace is not installed, so the store's system calls cannot be checked"
    done = subprocess.run(
        ["strace", "-qq", "-o", "/dev/null", "-e", "trace=none", "true"],  # noqa: S607  # strace is found on PATH
        capture_output=True,
        text=True,
        check=False,
        timeout=HANG_TIMEOUT,
    )
    return f"processes cannot be traced here: {done.stderr.strip()}" if done.returncode else ""


def require_strace() -> None:
    """Raise `NotVerifiable` if strace is not installed or is not permitted to trace."""
    require_linux()
    if missing := _unavailable_reason():
        raise NotVerifiable(missing)


@contextmanager
def trace_syscalls(worker: WorkerProcess, *, content: bool = True) -> Generator[list[Syscall]]:
    """Trace a worker and its server during a `with` block. The yielded list is filled when the block ends.

    ``content`` records the written data too, which is slow for large writes.
    """
    require_strace()
    worker.request("traceable")
    calls: list[Syscall] = []
    with tempfile.NamedTemporaryFile("r", prefix="mosaik-trace-") as report:
        # Print strings in hexadecimal. Print `read` without its buffer, since only the length
        # matters.
        size = _MAX_RECORDED_BYTES if content else _MAX_REPLY_BYTES
        command = ["strace", "-f", "-y", "-xx", "-s", str(size), "-o", report.name]
        command += ["-e", f"trace={','.join(_TRACED)}", "-e", "raw=read,readv"]
        targets = [f"--attach={pid}" for pid in (worker.pid, *worker.server_pids())]
        with subprocess.Popen([*command, *targets], stderr=subprocess.PIPE, text=True) as strace:
            assert strace.stderr is not None
            try:
                for _ in targets:
                    if "attached" not in (line := strace.stderr.readline()):
                        raise NotVerifiable(f"strace cannot attach: {line}".strip())
                yield calls
            finally:
                strace.terminate()
                strace.stderr.read()
        calls += _parse_calls(report)


def _parse_calls(lines: Iterable[str]) -> Generator[Syscall]:
    """Parse strace's output, and yield the calls in the order in which they returned."""
    begun: dict[int, tuple[str, int]] = {}
    for number, line in enumerate(lines):
        began = number
        if line.endswith("...>\n") and (unfinished := _BEGUN.match(line)):
            begun[int(unfinished[1])] = f"{unfinished[1]} {unfinished[2]}({unfinished[3]}", number
            continue
        if resumed := _RESUMED.match(line):
            text, began = begun.pop(int(resumed[1]), ("", number))
            line = text + resumed[3]  # noqa: PLW2901  # join the two halves
        if not (call := _LINE.match(line)) or call[4] == "?":
            continue  # A signal, an exit, or a call that never returned.
        opened = _DESCRIPTOR.match(call[4] + call[5])
        yield Syscall(
            thread=int(call[1]),
            name=call[2],
            text=call[3],
            result=int(call[4], 0),
            opened=_parse_descriptor(opened) if opened else None,
            began=began,
            ended=number,
        )
