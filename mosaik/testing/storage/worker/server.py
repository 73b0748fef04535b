"""Processes that use a store until somebody kills them: ``python -m mosaik.testing.storage.worker.server``.

Started as a program this is a *server of forks*: a process that imports a backend's modules once, opens
nothing itself, and forks a *worker* whenever it is asked for one, which takes milliseconds where a new
interpreter takes the better part of a second. `mosaik.testing.storage.worker.client` is the other end.

Each of them is told what to do, and answers, by packets on a socket: an answer that was received was
given, however the process ends. Nothing is written to a pipe or a file, so that a system call that writes
is the store's.
"""

from __future__ import annotations

import ctypes
import importlib
import json
import logging
import os
import resource
import select
import signal
import socket
import sys
from contextlib import suppress
from functools import partial
from typing import Any, Final

import msgspec

from mosaik.errors import StorageError
from mosaik.primitives.hard_state import WriteBatch
from mosaik.storage import GroupLog, Store, examine_storage, open_storage
from mosaik.storage.registry import load_plugin
from mosaik.testing.storage.backend import PEER, data_dir
from mosaik.testing.storage.builders import make_entries, make_identity
from mosaik.testing.storage.worker import MAX_PACKET_SIZE
from mosaik.testing.storage.workload import (
    LOG_NAMES,
    Workload,
    decode_spec,
    fingerprint,
    observe,
    read_view,
)

__all__ = ["ForkServer", "WorkerLoop"]

#: ``prctl`` by which a process says who may trace it, and "anybody of the same user".
_PR_SET_PTRACER: Final = 0x59616D61
_PR_SET_PTRACER_ANY: Final = ctypes.c_ulong(-1)
_UNPRIVILEGED_ID: Final = 65534
#: Seconds in which a child ends that was told to, or is taken to hang and killed.
_CHILD_EXIT_TIMEOUT: Final = 8.0
#: No history's terms reach this far.
_HIGH_TERM: Final = 1 << 30


class _ChildExit(SystemExit):
    """Ends a worker's child by way of the interpreter's own end: all objects are finalized."""


class WorkerLoop:
    """One process with one store, open or not.

    Args:
        channel: where commands come from and answers go.
    """

    def __init__(self, channel: socket.socket) -> None:
        self._channel = channel
        self._store: Store | None = None
        self._logs: list[GroupLog[Any]] = []
        self._workload = Workload(0)
        self._child: tuple[int, socket.socket] | None = None

    def work(self) -> None:
        """Does what it is told until it is told no more."""
        while packet := self._channel.recv(MAX_PACKET_SIZE):
            name, *arguments = json.loads(packet)
            try:
                getattr(self, f"do_{name}")(*arguments)
            except StorageError as error:
                self._reply(f"refused {type(error).__name__}: {error}")
            except Exception as error:  # noqa: BLE001  # whatever a store raises is its answer
                self._reply(f"untyped {type(error).__name__}: {error}")

    def _reply(self, line: str) -> None:
        self._channel.send(line.encode(errors="replace")[: MAX_PACKET_SIZE - 1])

    # -- the store ----------------------------------------------------------------------------------

    def _open(self, url: str, directory: str) -> Store:
        self._store = open_storage(url, peer=PEER, data_dir=data_dir(url, directory))
        return self._store

    def do_open(self, url: str, directory: str) -> None:
        """Opens the store, unless it is open, and its logs: ``opened``."""
        store = self._store or self._open(url, directory)
        self._logs = [store.log(make_identity(name)) for name in LOG_NAMES]
        self._reply("opened")

    def do_run(self, seed: int | str, first: int, count: int) -> None:
        """Writes the steps of a history, each one ``begin N`` and ``ack N`` or ``failed N``; ``ran``."""
        self._select_workload(seed)
        assert self._store is not None
        for number in range(first, first + count):
            self._reply(f"begin {number}")
            try:
                self._workload.commit(self._store, self._logs, number)
            except Exception as error:  # noqa: BLE001  # whatever a store raises is its answer
                kind = "" if isinstance(error, StorageError) else "untyped "
                self._reply(f"failed {number} {kind}{type(error).__name__}: {error}")
                break
            self._reply(f"ack {number}")
        self._reply("ran")

    def do_append(self, tag: int | str, logs: int, count: int) -> None:
        """Commits so many times a batch of one entry for each of the first logs: ``appended``."""
        assert self._store is not None
        for _ in range(count):
            self._store.commit(
                [
                    (
                        log,
                        WriteBatch(
                            entries=make_entries(1, log.last_id, term=_HIGH_TERM, tag=f"{tag}:")
                        ),
                    )
                    for log in self._logs[:logs]
                ]
            )
        self._reply("appended")

    def do_fill(self, size: int) -> None:
        """Commits an entry of so many bytes to a log that no history knows: ``filled``."""
        assert self._store is not None
        log = self._store.log(make_identity("fill"))
        log.append(make_entries(1, log.last_id, size=size))
        self._reply("filled")

    def do_write(self, *specs: tuple[int, str]) -> None:
        """Commits parts of batches, each with the number of its log: ``written``."""
        assert self._store is not None
        self._store.commit(
            [(self._logs[at], decode_spec(text).batch(self._logs[at])) for at, text in specs]
        )
        self._reply("written")

    def do_show(self) -> None:
        """Says what the logs show, as `fingerprint` has it: ``shows …``."""
        self._reply("shows " + " ".join(fingerprint(read_view(log)) for log in self._logs))

    def do_read(self, seed: int | str, limit: int, url: str, directory: str) -> None:
        """Opens the store unless it is open, reads everything: ``read`` and a `Reading`."""
        self._select_workload(seed)
        store = self._store
        observation = observe(lambda: store or self._open(url, directory), self._workload, limit)
        self._reply(f"read {msgspec.json.encode(observation).decode()}")

    def do_repair(self, seed: int | str, step: int) -> None:
        """Writes what should be there after a step over what the store suspects: ``mended``."""
        self._select_workload(seed)
        for log, expected in zip(self._logs, self._workload.state(step), strict=True):
            if log.suspect is not None:
                first = log.suspect.start
                missing = [entry for entry in expected.entries if entry.index >= first]
                log.write(WriteBatch(truncate_from=first, entries=missing))
        self._reply("repaired")

    def do_verify(self, url: str, directory: str) -> None:
        """Examines the store, opens it and verifies its logs: ``at NAME INDEX`` on the way, and
        ``verified``."""
        examine_storage(url, data_dir=data_dir(url, directory))
        store = self._open(url, directory)
        for name in LOG_NAMES:
            self._reply(f"at {name} 0")
            store.verify(store.log(make_identity(name)), partial(self._reply_progress, name))
        self._reply("verified")

    def _reply_progress(self, name: str, index: int) -> None:
        self._reply(f"at {name} {index}")

    def do_idle(self) -> None:
        """Lets the store do what it does late: ``idle``."""
        assert self._store is not None
        self._store.idle()
        self._reply("idle")

    def do_close(self) -> None:
        """Closes the store: ``closed``."""
        if self._store is not None:
            self._store.close()
            self._store = None
        self._reply("closed")

    def _select_workload(self, seed: int | str) -> None:
        if self._workload.seed != seed:
            self._workload = Workload(seed)

    # -- the process --------------------------------------------------------------------------------

    def do_fork(self) -> None:
        """Forks a child, which does nothing until it is told to leave: ``forked``."""
        ours, theirs = socket.socketpair()
        pid = os.fork()
        if not pid:
            ours.close()
            theirs.recv(1)
            theirs.detach()  # it is closed by the kernel, when the process has ended
            raise _ChildExit
        theirs.close()
        self._child = pid, ours
        self._reply("forked")

    def do_leave(self) -> None:
        """Lets that child end, as a program does that has come to its end: ``left STATUS``."""
        assert self._child is not None
        pid, channel = self._child
        with channel:
            channel.shutdown(socket.SHUT_WR)
            ended, _, _ = select.select([channel], [], [], _CHILD_EXIT_TIMEOUT)
        if not ended:
            os.kill(pid, signal.SIGKILL)
        self._reply(f"left {os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])}")

    def do_modules(self) -> None:
        """Says which modules are loaded, in the order in which they were: ``modules …``."""
        self._reply(f"modules {' '.join(sys.modules)}")

    def do_traceable(self) -> None:
        """Allows a process that is no ancestor to trace this one, where the kernel asks: ``traceable``."""
        with suppress(OSError, AttributeError):
            ctypes.CDLL(None).prctl(_PR_SET_PTRACER, _PR_SET_PTRACER_ANY, 0, 0, 0)
        self._reply("traceable")

    def do_descriptors(self, count: int) -> None:
        """Leaves room for so many more open files: ``limited``."""
        free = os.dup(self._channel.fileno())
        os.close(free)
        maximum = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
        resource.setrlimit(resource.RLIMIT_NOFILE, (free + count, maximum))
        self._reply("limited")

    def do_file_size(self, size: int) -> None:
        """Lets no file grow beyond so many bytes: ``limited``."""
        resource.setrlimit(resource.RLIMIT_FSIZE, (size, resource.RLIM_INFINITY))
        self._reply("limited")

    def do_drop_privileges(self) -> None:
        """Becomes nobody, where it is root: ``user UID``."""
        if os.getuid() == 0:
            os.setgroups([])
            os.setgid(_UNPRIVILEGED_ID)
            os.setuid(_UNPRIVILEGED_ID)
        self._reply(f"user {os.getuid()}")


class ForkServer:
    """Forks workers.

    Args:
        channel: where it is asked for them, and answers.
    """

    def __init__(self, channel: socket.socket) -> None:
        self._channel = channel

    def serve(self) -> None:
        """Answers until the other end closes."""
        while True:
            packet, descriptors, _, _ = socket.recv_fds(self._channel, MAX_PACKET_SIZE, 1)
            if not packet:
                return
            name, *arguments = json.loads(packet)
            reply = getattr(self, f"do_{name}")(*arguments, *descriptors)
            self._channel.send(json.dumps(reply).encode())

    def do_import(self, scheme: str, *names: str) -> int:
        """Loads a backend and imports modules, so that workers have them; answers how many threads there are
        now."""
        for each in scheme.split("+"):
            with suppress(Exception):  # what is wrong with it is told to whoever opens a store
                load_plugin(each)
        for name in names:
            if name not in sys.modules:
                with suppress(
                    Exception
                ):  # a name that only its package can make is left to workers
                    importlib.import_module(name)
        return len(os.listdir("/proc/self/task"))

    def do_fork(self, descriptor: int) -> int:
        """Forks a worker that is told what to do through a descriptor; answers its process id."""
        pid = os.fork()
        if pid:
            os.close(descriptor)
            return pid
        # As a SIGKILL would: nothing is closed, flushed or unlocked by anybody but the kernel.
        try:
            self._channel.close()
            WorkerLoop(socket.socket(fileno=descriptor)).work()
        except _ChildExit:
            raise
        except BaseException:  # noqa: BLE001  # the other end sees that it has ended
            os._exit(1)
        os._exit(0)

    def do_wait(self, pid: int) -> int:
        """Waits for a worker's end; answers its status, or minus the signal that ended it."""
        return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])


def main() -> None:
    """Serves forks on the socket that is standard input."""
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    signal.signal(
        signal.SIGINT, signal.SIG_IGN
    )  # whoever started it ends it, by closing the socket
    logging.disable()
    ForkServer(socket.socket(fileno=os.dup(0))).serve()


if __name__ == "__main__":
    main()
