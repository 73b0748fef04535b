"""Windows' calls for processes and job objects that the standard library lacks."""

import ctypes
import struct
import sys
from collections.abc import Generator
from contextlib import contextmanager
from typing import Final

assert sys.platform == "win32"

CREATE_SUSPENDED: Final = 0x4
_TERMINATE: Final = 0x1
_SET_QUOTA: Final = 0x100
_SUSPEND_RESUME: Final = 0x800
_SYNCHRONIZE: Final = 0x100000
_INFINITE: Final = -1
_EXTENDED_LIMIT_INFORMATION: Final = 9
_KILL_ON_JOB_CLOSE: Final = 0x2000
#: JOBOBJECT_EXTENDED_LIMIT_INFORMATION, of which only ``LimitFlags`` is set.
_LIMITS: Final = struct.Struct("16xI124x" if sys.maxsize > 2**32 else "16xI92x")

_kernel32: Final = ctypes.WinDLL("kernel32", use_last_error=True)
_kernel32.OpenProcess.restype = ctypes.c_void_p
_kernel32.CreateJobObjectW.restype = ctypes.c_void_p
_ntdll: Final = ctypes.WinDLL("ntdll")


def _checked(result: int | None) -> int:
    if not result:
        raise ctypes.WinError(ctypes.get_last_error())
    return result


@contextmanager
def _opened(pid: int, access: int) -> Generator[ctypes.c_void_p]:
    handle = ctypes.c_void_p(_checked(_kernel32.OpenProcess(access, False, pid)))
    try:
        yield handle
    finally:
        _kernel32.CloseHandle(handle)


def wait_for_exit(pid: int) -> None:
    """Block until a process has exited. Raise `OSError` if there is none."""
    with _opened(pid, _SYNCHRONIZE) as process:
        _kernel32.WaitForSingleObject(process, _INFINITE)


def set_suspended(pid: int, *, suspended: bool) -> None:
    """Suspend or resume all threads of a process. On Windows, each suspension needs its own resume."""
    call = _ntdll.NtSuspendProcess if suspended else _ntdll.NtResumeProcess
    with _opened(pid, _SUSPEND_RESUME) as process:
        if status := call(process):
            raise ctypes.WinError(_ntdll.RtlNtStatusToDosError(status))


class Job:
    """A Windows job object: a set of processes, which includes their descendants.

    The kernel kills them all at `close`, or when this process ends.
    """

    def __init__(self) -> None:
        self._handle = ctypes.c_void_p(_checked(_kernel32.CreateJobObjectW(None, None)))
        limits = _LIMITS.pack(_KILL_ON_JOB_CLOSE)
        configure = _kernel32.SetInformationJobObject
        _checked(configure(self._handle, _EXTENDED_LIMIT_INFORMATION, limits, len(limits)))

    def add(self, pid: int) -> None:
        with _opened(pid, _SET_QUOTA | _TERMINATE) as process:
            _checked(_kernel32.AssignProcessToJobObject(self._handle, process))

    def kill(self) -> None:
        _checked(_kernel32.TerminateJobObject(self._handle, 1))

    def close(self) -> None:
        _kernel32.CloseHandle(self._handle)
