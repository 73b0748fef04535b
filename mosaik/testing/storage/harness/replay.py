"""Build a `DiskModel` from traced system calls.

Writes through a shared memory mapping cannot be traced. If a mapped file is never synced, its
contents need not reach the disk, so the model assumes nothing about them. If it is synced, the
disk's contents are unknown. That case, and any other call that the model cannot follow, raises
`NotVerifiable`, so that no verdict is based on an incomplete trace.
"""

import os
import re
from collections.abc import Iterable
from pathlib import Path
from typing import Final, Self

from mosaik.testing.storage.errors import NotVerifiable
from mosaik.testing.storage.harness.disk import DiskModel, Inode, SyncState
from mosaik.testing.storage.harness.strace import CLONES, SYNCS, Descriptor, Syscall

#: Calls that submit writes which strace cannot see.
_INVISIBLE_WRITES: Final = frozenset({"io_uring_enter", "io_submit"})
_UNSUPPORTED: Final = frozenset({"splice", "openat2"})
#: An offset that a copy takes by reference. strace may add the value after the call.
_COPY_OFFSET: Final = re.compile(r", (?:NULL|\[(\d+))")


class _OpenFile:
    """An open file description: an inode and a file offset."""

    def __init__(self, node: Inode, flags: str) -> None:
        self.node: Final = node
        self.append: Final = "O_APPEND" in flags
        self.is_synchronous: Final = "O_DSYNC" in flags or "O_SYNC" in flags
        self.position = 0


class _Process:
    """What the threads of a process share: the store's open files, and the working directory if known."""

    def __init__(self, parent: _Process | None = None) -> None:
        self.files: dict[int, _OpenFile] = dict(parent.files) if parent else {}
        self.directory: str = parent.directory if parent else ""


class SyscallReplay:
    """Replays the system calls of consecutive processes into one `DiskModel`.

    Each process must have opened all of its files while it was traced. ``root`` must have started
    empty, or with the files that were given to `DiskModel.load`.
    """

    def __init__(self, root: Path) -> None:
        self.disk: Final = DiskModel()
        self._root = str(root)
        #: The process of the current call, of the worker, and of each thread whose start was traced.
        self._process = self._worker = _Process()
        self._threads: dict[int, _Process] = {}
        self._unnoticed_failure: Syscall | None = None

    def add_process(self, calls: Iterable[Syscall]) -> Self:
        """Replay the calls of a new process, traced from before it opened the store."""
        self._worker, self._threads = _Process(), {}
        return self.add_calls(calls)

    def add_calls(self, calls: Iterable[Syscall], unnoticed_failure: Syscall | None = None) -> Self:
        """Replay more calls of the current process.

        The call ``unnoticed_failure`` is treated as a sync that failed just before the process died.
        """
        self._unnoticed_failure = unnoticed_failure
        # A new thread may run before the call that started it returns.
        for call in sorted(calls, key=lambda c: c.began if c.name in CLONES else c.ended):
            self._process = self._threads.get(call.thread, self._worker)
            try:
                self._follow(call)
            except KeyError as error:
                raise NotVerifiable(
                    f"{call} uses a file whose creation was not traced: {error}"
                ) from error
        return self

    def _follow(self, call: Syscall) -> None:
        if call.reply:
            self._on_reply(call.reply)
        elif call.name in _INVISIBLE_WRITES:
            raise NotVerifiable(f"the store uses {call.name}, whose writes cannot be traced")
        elif call.result >= 0 or call.name in SYNCS:
            getattr(self, f"_do_{call.name}", self._other)(call)

    def _on_reply(self, reply: str) -> None:
        word, _, number = reply.partition(" ")
        if word == "ack":
            self.disk.acknowledged = int(number)
        elif word == "opened":
            self.disk.acknowledged = max(self.disk.acknowledged, 0)
        if word in {"ack", "opened"}:
            self.disk.add_crash_point(f"the first call after {reply!r}", reply)

    # Paths and file descriptors

    def _relative(self, path: str) -> str | None:
        """Return a path relative to the root, or None if it is outside the root."""
        path = str(Path(path))
        if path == self._root:
            return ""
        return path.removeprefix(f"{self._root}/") if path.startswith(f"{self._root}/") else None

    def _path(self, call: Syscall, at: int = 0) -> str | None:
        """Return path argument number `at` relative to the root, or None if it is outside the root."""
        path = call.strings[at].decode(errors="surrogateescape")
        opened = call.descriptors
        if not path.startswith("/"):
            base = opened[at].path if at < len(opened) else self._process.directory
            if not base:
                raise NotVerifiable(
                    f"{call.name} uses a relative path whose base directory is unknown"
                )
            path = f"{base}/{path}"
        return self._relative(path)

    def _file(self, opened: Descriptor) -> _OpenFile | None:
        """Return the open file for a descriptor, or None if it is outside the root."""
        return None if self._relative(opened.path) is None else self._process.files[opened.number]

    def _other(self, call: Syscall) -> None:
        """Handle a system call that has no handler: ignore it, unless it may change the store's files.

        In that case raise `NotVerifiable`, because the disk model does not support the call.
        """
        if call.name in _UNSUPPORTED and any(
            self._relative(each.path) is not None for each in call.descriptors
        ):
            raise NotVerifiable(
                f"the store uses {call.name}, which the disk model does not support"
            )

    def _do_clone(self, call: Syscall) -> None:
        is_thread = "CLONE_FILES" in call.text
        self._threads[call.result] = self._process if is_thread else _Process(self._process)

    _do_clone3 = _do_fork = _do_vfork = _do_clone

    def _do_chdir(self, call: Syscall) -> None:
        path = os.fsdecode(call.strings[0]) if call.strings else call.descriptors[0].path
        path = os.path.normpath(Path(self._process.directory, path))
        self._process.directory = path if path.startswith("/") else ""

    _do_fchdir = _do_chdir

    def _do_openat(self, call: Syscall) -> None:
        opened = call.opened
        if opened is None:
            return
        path = self._relative(opened.path)
        if path is None:
            self._process.files.pop(opened.number, None)
            return
        if opened.deleted:
            raise NotVerifiable(
                "the store creates unnamed files, which the disk model does not support"
            )
        node = self.disk.find(path)
        if node is None:
            node = self.disk.create(path, str(call), call.ended, directory=False)
        elif "O_TRUNC" in call.flags:
            self.disk.resize(node, 0, str(call), call.ended)
        self._process.files[opened.number] = _OpenFile(node, call.flags)

    _do_open = _do_creat = _do_openat

    def _do_dup(self, call: Syscall) -> None:
        old = self._file(call.descriptors[0])
        if old is None:
            self._process.files.pop(call.result, None)
        else:
            self._process.files[call.result] = old

    _do_dup2 = _do_dup3 = _do_dup

    def _do_mkdirat(self, call: Syscall) -> None:
        if path := self._path(call):
            self.disk.create(path, str(call), call.ended, directory=True)

    _do_mkdir = _do_mkdirat

    def _do_renameat2(self, call: Syscall) -> None:
        old, new = self._path(call, 0), self._path(call, 1)
        if old is None and new is None:
            return
        node = self.disk.find(old) if old else None
        if node is None or not old or not new or "RENAME_EXCHANGE" in call.text:
            raise NotVerifiable(
                f"the store renames {old} to {new} in a way that the disk model does not support"
            )
        self.disk.name([(old, None), (new, node.number)], str(call), call.ended)

    _do_rename = _do_renameat = _do_renameat2

    def _do_linkat(self, call: Syscall) -> None:
        old, new = self._path(call, 0), self._path(call, 1)
        if old is None and new is None:
            return
        node = self.disk.find(old) if old else None
        if node is None or not new:
            raise NotVerifiable(
                f"the store links {old} to {new} in a way that the disk model does not support"
            )
        self.disk.name([(new, node.number)], str(call), call.ended)

    _do_link = _do_linkat

    def _do_unlinkat(self, call: Syscall) -> None:
        if path := self._path(call):
            self.disk.name([(path, None)], str(call), call.ended)

    _do_unlink = _do_rmdir = _do_unlinkat

    # File contents

    def _do_read(self, call: Syscall) -> None:
        file = self._process.files.get(int(call.text.partition(",")[0], 0))
        if file is not None:
            file.position += call.result

    _do_readv = _do_read

    def _do_lseek(self, call: Syscall) -> None:
        file = self._file(call.descriptors[0])
        if file is not None:
            file.position = call.result

    def _do_write(self, call: Syscall) -> None:
        file = self._file(call.descriptors[0])
        if file is None:
            return
        data = b"".join(call.strings)[: call.result]
        if len(data) < call.result:
            raise NotVerifiable(f"a write of {call.result} bytes is too long to trace")
        self._write(file, self._offset(call), data, call)

    def _write(self, file: _OpenFile, offset: int | None, data: bytes, call: Syscall) -> None:
        at = file.position if offset is None else offset
        if file.append or "RWF_APPEND" in call.flags:
            at = file.node.size
        if offset is None:
            file.position = at + len(data)
        change = self.disk.write(file.node, at, data, str(call), call.ended)
        if file.is_synchronous or call.is_synchronous:
            file.node.is_synced = True
            self.disk.add_crash_point(f"the end of {call}")
            self.disk.set_state({change.number}, self._sync_state(call))

    @staticmethod
    def _offset(call: Syscall) -> int | None:
        """Return the explicit offset of a write, or None if it uses the file offset."""
        if not call.name.startswith("p"):
            return None
        # The flags of `pwritev2` follow the offset. strace prints them as names, or as the number
        # 0.
        nameless = call.name == "pwritev2" and "RWF" not in call.flags
        offset = call.numbers[-2 if nameless else -1]
        return None if offset == -1 else offset

    _do_writev = _do_pwrite64 = _do_pwritev = _do_pwritev2 = _do_write

    def _do_sendfile(self, call: Syscall) -> None:
        source, target = map(self._file, call.descriptors[:: -1 if call.name == "sendfile" else 1])
        offsets = [int(text) if text else None for text in _COPY_OFFSET.findall(call.text)]
        source_offset, target_offset = [*offsets, None][:2]
        if source is None:
            if target is not None:
                raise NotVerifiable(f"the store uses {call.name} on a file outside its directory")
            return
        at = source.position if source_offset is None else source_offset
        if source_offset is None:
            source.position += call.result
        if target is not None and call.result:
            self._write(target, target_offset, source.node.read()[at : at + call.result], call)

    _do_copy_file_range = _do_sendfile

    def _do_ftruncate(self, call: Syscall) -> None:
        file = self._file(call.descriptors[0])
        if file is not None:
            self.disk.resize(file.node, call.numbers[-1], str(call), call.ended)

    def _do_truncate(self, call: Syscall) -> None:
        path = self._path(call)
        node = self.disk.find(path) if path else None
        if node is not None:
            self.disk.resize(node, call.numbers[-1], str(call), call.ended)

    def _do_fallocate(self, call: Syscall) -> None:
        file = self._file(call.descriptors[0])
        if file is not None and "PUNCH_HOLE" in call.text:
            at, length = call.numbers[-2:]
            if zeros := bytes(max(0, min(length, file.node.size - at))):
                self.disk.write(file.node, at, zeros, str(call), call.ended)
        if file is None or "KEEP_SIZE" in call.text:
            return
        if "FALLOC_FL" in call.text:
            raise NotVerifiable(
                "the store uses a fallocate mode that the disk model does not support"
            )
        size = max(file.node.size, sum(call.numbers[-2:]))
        self.disk.resize(file.node, size, str(call), call.ended)

    def _do_mmap(self, call: Syscall) -> None:
        if "MAP_SHARED" in call.text and "PROT_WRITE" in call.text and call.descriptors:
            file = self._file(call.descriptors[0])
            if file is not None:
                file.node.is_mapped = True

    # Syncs

    def _do_fsync(self, call: Syscall) -> None:
        file = self._file(call.descriptors[0])
        if file is not None:
            if file.node.is_mapped:
                raise NotVerifiable(
                    "the store syncs a file that it writes through a memory mapping, "
                    "which cannot be traced"
                )
            self._sync([file.node], call)

    _do_fdatasync = _do_fsync

    def _do_sync(self, call: Syscall) -> None:
        self._sync([node for node in self.disk.nodes if not node.is_mapped], call)

    _do_syncfs = _do_sync

    def _do_msync(self, call: Syscall) -> None:
        # The address does not identify the file. If no file of the store has a writable mapping,
        # the call is unrelated.
        del call
        if any(node.is_mapped for node in self.disk.nodes):
            raise NotVerifiable(
                "the store writes through a memory mapping, which cannot be traced; if its database "
                "has a setting for mmap, turn that off"
            )

    def _sync(self, nodes: list[Inode], call: Syscall) -> None:
        self.disk.add_crash_point(f"the end of {call}")
        self.disk.sync(nodes, call.began, self._sync_state(call))

    def _sync_state(self, call: Syscall) -> SyncState:
        failed = call.result < 0 or call is self._unnoticed_failure
        return SyncState.DOUBTFUL if failed else SyncState.DURABLE
