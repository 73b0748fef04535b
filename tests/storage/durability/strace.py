"""Helpers that trace a child's system calls with strace, and inject errors or delays into them."""

import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

import pytest

from tests.storage.stores import ROOT, command

__all__ = ["Call", "Trace", "needs_strace", "sync_of", "traced"]

_WRITES = ("write", "pwrite64", "writev", "pwritev", "pwritev2")
_SYNCS = ("fsync", "fdatasync", "msync", "sync_file_range")
_NAMES = ("openat", "rename", "renameat", "renameat2", "mkdir", "mkdirat")
_LINE = re.compile(r"(\d+) +(.*)")
_CALL = re.compile(r"(\w+)\((\d+)?(?:<([^>]*)>)?(.*)\) += (-?\d+)(?:<([^>]*)>)?")
_UNFINISHED = re.compile(r"(.*) <unfinished \.\.\.>")
_RESUMED = re.compile(r"<\.\.\. \w+ resumed>(.*)")
#: The files that hold a store's data. Lock files and diagnostic logs are excluded.
_CONTENT = re.compile(r"\.(db|db-wal|mdb|sst|log|watermark)$|/(MANIFEST-\d+|CURRENT)$")
# `-y` prints the path of each descriptor. With `--seccomp-bpf`, calls that are not traced run at
# full speed.
_STRACE = ("strace", "-f", "-qq", "-y", "--seccomp-bpf", "-s", "64")


class Call(NamedTuple):
    """A completed system call.

    Attributes:
        thread: The id of the calling thread.
        name: The name of the system call.
        descriptor: The descriptor that it used, or the one that ``openat`` returned.
        path: The path of that descriptor.
        text: The arguments after the first.
        result: The return value, which is negative on failure.
    """

    thread: str
    name: str
    descriptor: int
    path: str
    text: str
    result: int

    @property
    def is_sync(self) -> bool:
        """True if the call is a sync."""
        return self.name in _SYNCS

    @property
    def failed(self) -> bool:
        return self.result < 0

    @property
    def made(self) -> Path | None:
        """The path of the data file or directory that this call created or renamed, if any."""
        if self.failed:
            return None
        if self.name == "openat":
            made = self.path if "O_CREAT" in self.text else ""
        elif self.name in _NAMES:
            made = re.findall(r'"([^"]*)"', self.text)[-1]
        else:
            return None
        return Path(made) if _CONTENT.search(made) or self.name.startswith("mkdir") else None

    def writes_to(self, store: Path) -> bool:
        """Return True if the call wrote to one of a store's data files."""
        inside = self.path.startswith(str(store)) and _CONTENT.search(self.path)
        return self.name in _WRITES and bool(inside)

    def says(self, line: str) -> bool:
        """Return True if the call wrote this line to standard output."""
        return self.descriptor == 1 and self.text.startswith(f', "{line}\\n"')


class Trace(list[Call]):
    """System calls in the order of their completion."""

    def position(self, line: str) -> int:
        """Return the position of the call that printed this line."""
        return next(at for at, call in enumerate(self) if call.says(line))

    def between(self, start: str, stop: str) -> Trace:
        """Return the calls between two printed lines."""
        return Trace(self[self.position(start) + 1 : self.position(stop)])

    def synchronous(self) -> Callable[[Call], bool]:
        """Return a predicate for calls on files that were opened with ``O_DSYNC``."""
        descriptors = {
            (call.descriptor, call.path)
            for call in self
            if call.name == "openat" and "O_DSYNC" in call.text
        }
        return lambda call: (call.descriptor, call.path) in descriptors

    def unsynced(self, part: Trace, store: Path) -> list[Call]:
        """Return the writes of data in ``part`` that no sync in ``part`` made durable.

        A failed sync loses the writes before it, because the next sync may skip their pages.
        """
        safe = self.synchronous()
        waiting: list[Call] = []
        lost: list[Call] = []
        for call in part:
            if call.writes_to(store) and not safe(call):
                waiting.append(call)
            elif call.is_sync:
                if call.failed:
                    lost += [each for each in waiting if each.path == call.path]
                waiting = [each for each in waiting if each.path != call.path]
        return lost + waiting

    def content_written(self, store: Path) -> int:
        """Return the bytes written to the engine's main files, which excludes its write-ahead log."""
        written = [call for call in self if call.writes_to(store) and not call.failed]
        return sum(call.result for call in written if call.path.endswith((".db", ".sst")))

    def unsynced_names(self, above: Path) -> set[Path]:
        """Return the paths created below ``above`` whose parent directory was not synced afterwards."""
        names: set[Path] = set()
        for call in self:
            if (made := call.made) is not None and made.is_relative_to(above):
                names.add(made)
            elif call.is_sync and not call.failed:
                names -= {each for each in names if str(each.parent) == call.path}
        return names


def _missing() -> str:
    if shutil.which("strace") is None:
        return "strace is not installed"
    probe = subprocess.run(
        [*_STRACE, "-o", "/dev/null", "-e", "trace=fsync", "true"], capture_output=True, check=False
    )
    return "" if probe.returncode == 0 else "strace is too old, or may not trace here"


_reason = _missing()
needs_strace = pytest.mark.skipif(bool(_reason), reason=_reason or "strace is here")


@cache
def sync_of(backend: str) -> str:
    """Return the system call with which a backend syncs. Some builds of SQLite lack fdatasync."""
    if backend != "sqlite":
        return "fdatasync"
    script = "import sqlite3, sys; sqlite3.connect(sys.argv[1]).execute('CREATE TABLE t (x)')"
    with TemporaryDirectory() as scratch:
        report = Path(scratch, "report")
        tracer = [*_STRACE, "-o", str(report), "-e", "trace=fsync,fdatasync"]
        subprocess.run([*tracer, sys.executable, "-c", script, f"{scratch}/db"], check=True)
        return "fdatasync" if "fdatasync(" in report.read_text() else "fsync"


def traced(
    report: Path, *arguments: str, bug: str = "", tell: str = "", inject: str = ""
) -> tuple[list[str], Trace]:
    """Run a child to completion under strace, and return its output lines and its calls.

    Args:
        report: The file to which strace writes.
        *arguments: See `tests.storage.stores.command`.
        bug: See `tests.storage.stores.command`.
        tell: The child's standard input.
        inject: A fault for strace to inject, such as ``fdatasync:error=EIO:when=1``. strace counts
            the calls of each thread separately.
    """
    # The question mark makes strace ignore a call that this architecture does not have.
    wanted = ",".join(f"?{name}" for name in (*_NAMES, *_WRITES, *_SYNCS))
    tracer = [*_STRACE, "-o", str(report), "-e", f"trace={wanted}"]
    tracer += [f"--inject={inject}"] if inject else []
    done = subprocess.run(
        [*tracer, *command(*arguments, bug=bug)],
        cwd=ROOT,
        input=tell,
        stdout=subprocess.PIPE,
        text=True,
        timeout=50,
        check=not bug,
    )
    lines = report.read_text(errors="replace").splitlines()
    return done.stdout.splitlines(), Trace(_calls(lines))


def _calls(lines: Sequence[str]) -> Iterator[Call]:
    begun: dict[str, str] = {}
    for line in lines:
        if not (match := _LINE.fullmatch(line)):
            continue
        thread, text = match.groups()
        if unfinished := _UNFINISHED.fullmatch(text):
            begun[thread] = unfinished[1]
            continue
        if resumed := _RESUMED.fullmatch(text):
            text = begun.pop(thread, "") + resumed[1]
        if call := _CALL.match(text):
            name, descriptor, path, arguments, result, opened = call.groups()
            number = int(result if opened else descriptor or -1)
            yield Call(thread, name, number, opened or path or "", arguments, int(result))
