"""What this process has inherited from its parent, so that a command can inherit it in turn."""

import errno
import os
import signal
import sys
from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import cache
from typing import Final, NamedTuple

#: How an init system announces the sockets that it passes on; see sd_listen_fds(3).
_SOCKET_VARIABLES: Final = frozenset(
    {"LISTEN_FDS", "LISTEN_FDNAMES", "LISTEN_PID", "LISTEN_PIDFDID"}
)
_STDERR: Final = 2


class Start(NamedTuple):
    """The state in which this process was started."""

    ignored_signals: frozenset[int]
    had_terminal: bool


@cache
def at_start() -> Start:
    """Return which signals this process ignored at its start, and whether it had a terminal.

    The result of the first call is cached, so that call must come before any signal handler is installed.
    """
    ignored = {each for each in signal.valid_signals() if signal.getsignal(each) is signal.SIG_IGN}
    if sys.platform != "win32":
        ignored -= {signal.SIGPIPE, signal.SIGXFSZ}  # Python ignores these before any code runs.
    return Start(frozenset(ignored), has_terminal())


def has_terminal() -> bool:
    """Return True if this process has a controlling terminal that is still open. On Windows, return False."""
    if sys.platform != "win32":
        try:
            os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK))
        except OSError as error:
            return error.errno in (errno.EMFILE, errno.ENFILE)  # No proof that it is closed.
        else:
            return True
    else:
        return False


def inherited_descriptors() -> list[int]:
    """Return the descriptors that survive ``exec``. Python opens none of that kind itself."""
    found: list[int] = []
    with suppress(OSError):
        for name in os.listdir("/proc/self/fd" if sys.platform == "linux" else "/dev/fd"):
            with suppress(OSError):  # The listing's own descriptor is closed by now.
                if os.get_inheritable(int(name)):
                    found.append(int(name))
    return found


def release_descriptors(descriptors: Iterable[int]) -> None:
    """Close the files behind these descriptors, except stderr, by redirecting each to the null device."""
    with open(os.devnull, "r+b", buffering=0) as null:
        for descriptor in descriptors:
            if descriptor != _STDERR:
                os.dup2(null.fileno(), descriptor, inheritable=descriptor < _STDERR)


def without_sockets(environ: Mapping[str, str]) -> dict[str, str]:
    """Return the environment without the ``LISTEN_*`` variables, which announce systemd's sockets."""
    return {name: value for name, value in environ.items() if name not in _SOCKET_VARIABLES}


def without_coerced_locale(environ: Mapping[str, str]) -> dict[str, str]:
    """Return the environment with ``LC_CTYPE`` as it was when this process was started.

    Python sets that variable itself if the locale is C (PEP 538). Only Linux keeps the original value, so on
    other systems the environment is returned unchanged.
    """
    restored = dict(environ)
    with suppress(OSError), open("/proc/self/environ", "rb") as file:
        variables = os.fsdecode(file.read()).split("\0")
        restored.pop("LC_CTYPE", None)
        for variable in variables:
            if variable.startswith("LC_CTYPE="):
                restored["LC_CTYPE"] = variable.removeprefix("LC_CTYPE=")
    return restored
