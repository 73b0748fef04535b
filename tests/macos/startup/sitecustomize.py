"""Makes each Python process that has this directory on its path look like one on macOS.

Only this repository's code is told that the platform is ``darwin``, because other libraries would load
extensions that exist only there. C libraries still see Linux. So does a child whose PYTHONPATH is replaced.
"""

import errno
import fcntl
import os
import resource
import select
import signal
import socket
import sys
from contextlib import suppress
from typing import Any, Final

MISSING: Final = {
    os: "fdatasync memfd_create pidfd_open eventfd pipe2 posix_fadvise posix_fallocate splice unshare "
    "setns sched_getaffinity sched_setaffinity copy_file_range getresuid setresuid waitid "
    "O_DIRECT O_PATH O_TMPFILE RWF_DSYNC",
    fcntl: "F_OFD_SETLK F_OFD_GETLK F_GETPIPE_SZ F_SETPIPE_SZ",
    resource: "prlimit RUSAGE_THREAD",
    select: "epoll POLLRDHUP",
    signal: "pidfd_send_signal sigtimedwait sigwaitinfo SIGRTMIN",
    socket: "SO_PEERCRED TCP_CORK TCP_INFO TCP_KEEPIDLE TCP_QUICKACK TCP_USER_TIMEOUT",
}
MISSING_IN_LIBC: Final = ("prctl", "mallopt", "malloc_trim", "on_exit", "unshare", "setns")
MISSING_DIRECTORIES: Final = ("/proc/", "/sys/", "/dev/shm/", "/dev/full/")
F_GETPATH: Final = 50
F_FULLFSYNC: Final = 51
STANDARD_LIBRARY: Final = os.path.dirname(os.__file__)


def platform_for_caller(name: str) -> str:
    if name != "platform":
        raise AttributeError(f"module 'sys' has no attribute {name!r}")
    caller = sys._getframe(1).f_code.co_filename
    is_foreign = caller.startswith((STANDARD_LIBRARY, "<frozen")) or "-packages/" in caller
    return "linux" if is_foreign else "darwin"


def refuse_missing(event: str, arguments: tuple[Any, ...]) -> None:
    if event in {"open", "os.listdir", "os.scandir", "os.mkdir"}:
        if f"{arguments[0]}/".startswith(MISSING_DIRECTORIES):
            raise OSError(errno.ENOENT, os.strerror(errno.ENOENT), arguments[0])
    elif event == "socket.bind" and arguments[0].family == socket.AF_INET:
        host = arguments[1][0]
        if host.startswith("127.") and host != "127.0.0.1":
            raise OSError(errno.EADDRNOTAVAIL, os.strerror(errno.EADDRNOTAVAIL))
    elif event == "ctypes.dlsym" and arguments[1] in MISSING_IN_LIBC:
        raise AttributeError(arguments[1])


def hide_from(name: str) -> None:
    """Hide the missing directories from a function of `os` that raises no audit event."""
    real = getattr(os, name)

    def call(path: Any, *arguments: Any, **options: Any) -> Any:
        is_missing = f"{path}/".startswith(MISSING_DIRECTORIES)
        return real(f"/missing{path}" if is_missing else path, *arguments, **options)

    setattr(os, name, call)
    for functions in (os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks):
        if real in functions:
            functions.add(call)


def control(descriptor: int, command: int, argument: Any = 0) -> Any:
    """`fcntl.fcntl` with two commands of macOS."""
    if command == F_FULLFSYNC:
        return real_fsync(descriptor)
    if command == F_GETPATH:
        path = os.readlink(b"/proc/self/fd/%d" % descriptor)
        return path.removesuffix(b" (deleted)").ljust(len(argument), b"\0")
    return real_control(descriptor, command, argument)


real_control: Any = fcntl.fcntl
real_fsync = os.fsync
fcntl.__dict__.update(fcntl=control, F_GETPATH=F_GETPATH, F_FULLFSYNC=F_FULLFSYNC)
for module, names in MISSING.items():
    for name in names.split():
        vars(module).pop(name, None)
        with suppress(AttributeError, ValueError):
            module.__all__.remove(name)
sys.modules.pop("selectors", None)  # If it is loaded already, it has chosen epoll.
hide_from("stat")
hide_from("access")
sys.addaudithook(refuse_missing)
sys.__dict__.update(__getattr__=platform_for_caller)
del sys.__dict__["platform"]
