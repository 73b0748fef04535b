"""The calls of the Windows API that the standard library lacks. On other systems this module is empty."""

import sys

if sys.platform == "win32":
    import ctypes
    import msvcrt
    import os
    from collections.abc import Callable, Generator
    from contextlib import contextmanager
    from ctypes import byref
    from ctypes.wintypes import BOOL, BYTE, DWORD, HANDLE, LPCWSTR, LPVOID, LPWSTR, WORD
    from functools import cache
    from typing import Any, Final

    _GENERIC_READ: Final = 0x8000_0000
    _GENERIC_WRITE: Final = 0x4000_0000
    _FILE_ADD_FILE: Final = 2
    _FILE_ADD_SUBDIRECTORY: Final = 4
    _SHARE_READ_WRITE: Final = 3
    _SHARE_DELETE: Final = 4
    _OPEN_EXISTING: Final = 3
    _BACKUP_SEMANTICS: Final = 0x0200_0000
    _OPEN_REPARSE_POINT: Final = 0x0020_0000
    _LOCK_VIOLATION: Final = 33
    _TOKEN_QUERY: Final = 8
    _TOKEN_USER: Final = 1
    _SE_FILE_OBJECT: Final = 1
    _OWNER_AND_DACL: Final = 5
    #: ACCESS_ALLOWED_ACE_TYPE, and the same with a condition.
    _ALLOWING: Final = (0, 9)
    _EVERYONE: Final = "S-1-1-0"
    _ACCESS: Final = {
        os.O_RDONLY: _GENERIC_READ,
        os.O_WRONLY: _GENERIC_WRITE,
        os.O_RDWR: _GENERIC_READ | _GENERIC_WRITE,
    }
    _DISPOSITIONS: Final = {
        os.O_CREAT | os.O_EXCL: 1,  # CREATE_NEW
        os.O_CREAT | os.O_TRUNC: 2,  # CREATE_ALWAYS
        0: _OPEN_EXISTING,
        os.O_CREAT: 4,  # OPEN_ALWAYS
    }

    class _SecurityAttributes(ctypes.Structure):
        _fields_ = (("length", DWORD), ("descriptor", LPVOID), ("inherit", BOOL))

    class _Acl(ctypes.Structure):
        _fields_ = (("revision", WORD), ("size", WORD), ("count", WORD))

    class _Ace(ctypes.Structure):
        """The start of an access control entry. Its account follows."""

        _fields_ = (("type", BYTE), ("flags", BYTE), ("size", WORD), ("mask", DWORD))

    def _declare(function: Any, result: type, *arguments: type) -> Callable[..., Any]:
        function.restype = result
        function.argtypes = arguments
        declared: Callable[..., Any] = function
        return declared

    _kernel = ctypes.WinDLL("kernel32", use_last_error=True)
    _security = ctypes.WinDLL("advapi32", use_last_error=True)
    _create_file = _declare(
        _kernel.CreateFileW, HANDLE, LPCWSTR, DWORD, DWORD, LPVOID, DWORD, DWORD, HANDLE
    )
    _create_directory = _declare(_kernel.CreateDirectoryW, BOOL, LPCWSTR, LPVOID)
    _stored_size = _declare(_kernel.GetCompressedFileSizeW, DWORD, LPCWSTR, LPVOID)
    _lock = _declare(_kernel.LockFile, BOOL, HANDLE, DWORD, DWORD, DWORD, DWORD)
    _flush = _declare(_kernel.FlushFileBuffers, BOOL, HANDLE)
    _close = _declare(_kernel.CloseHandle, BOOL, HANDLE)
    _free = _declare(_kernel.LocalFree, LPVOID, LPVOID)
    _this_process = _declare(_kernel.GetCurrentProcess, HANDLE)
    _open_token = _declare(_security.OpenProcessToken, BOOL, HANDLE, DWORD, LPVOID)
    _read_token = _declare(
        _security.GetTokenInformation, BOOL, HANDLE, DWORD, LPVOID, DWORD, LPVOID
    )
    _format_sid = _declare(_security.ConvertSidToStringSidW, BOOL, LPVOID, LPVOID)
    _read_security = _declare(_security.GetSecurityInfo, DWORD, HANDLE, DWORD, DWORD, *[LPVOID] * 5)
    _read_ace = _declare(_security.GetAce, BOOL, LPVOID, DWORD, LPVOID)
    _parse_security = _declare(
        _security.ConvertStringSecurityDescriptorToSecurityDescriptorW,
        *(BOOL, LPCWSTR, DWORD, LPVOID, LPVOID),
    )

    def open_file(path: str, flags: int, *, private: bool, movable: bool) -> int:
        """Return a binary descriptor that children do not inherit. ``flags`` are those of `os.open`."""
        direction = flags & (os.O_WRONLY | os.O_RDWR)
        disposition = _DISPOSITIONS[flags & (os.O_CREAT | os.O_EXCL | os.O_TRUNC)]
        options = _OPEN_REPARSE_POINT if flags & os.O_EXCL else 0  # Follow no dangling link.
        share = _SHARE_READ_WRITE | (_SHARE_DELETE if movable else 0)
        with _only_this_user() as attributes:
            security = attributes if private and flags & os.O_CREAT else None
            handle = _open(path, _ACCESS[direction], share, security, disposition, options)
        try:
            return msvcrt.open_osfhandle(handle, direction | os.O_NOINHERIT)
        except OSError:
            _close(handle)
            raise

    def lock_byte(descriptor: int, offset: int) -> None:
        """Lock one byte exclusively, or raise `BlockingIOError`."""
        if not _lock(msvcrt.get_osfhandle(descriptor), offset, 0, 1, 0):
            code = ctypes.get_last_error()
            raise BlockingIOError if code == _LOCK_VIOLATION else ctypes.WinError(code)

    def create_private_directory(path: str) -> None:
        """Create a directory that is private to this user. Files that are created in it are private too."""
        with _only_this_user(inheritance="OICI") as attributes:
            _require(_create_directory(_checked(path), attributes), path)

    def sync_directory(path: str) -> None:
        """Flush a directory to disk.

        Windows requires the right to add a file or the right to add a subdirectory. Both are tried, because
        the root of a drive grants only the second.
        """
        rest = (_SHARE_READ_WRITE | _SHARE_DELETE, None, _OPEN_EXISTING, _BACKUP_SEMANTICS)
        try:
            handle = _open(path, _FILE_ADD_FILE, *rest)
        except PermissionError:
            handle = _open(path, _FILE_ADD_SUBDIRECTORY, *rest)
        try:
            _require(_flush(handle), path)
        finally:
            _close(handle)

    def allocated_size(path: str) -> int:
        high = DWORD()
        ctypes.set_last_error(0)
        low: int = _stored_size(_checked(path), byref(high))
        _require(low != DWORD(-1).value or not ctypes.get_last_error(), path)
        return high.value << 32 | low

    @cache
    def this_user() -> str:
        """Return the security identifier (SID) of this process's user."""
        token = HANDLE()
        _require(_open_token(_this_process(), _TOKEN_QUERY, byref(token)))
        try:
            user = (ctypes.c_size_t * 32)()  # a pointer to the SID, followed by the SID
            _require(_read_token(token, _TOKEN_USER, user, ctypes.sizeof(user), byref(DWORD())))
            return _sid_text(user[0])
        finally:
            _close(token)

    def read_access(descriptor: int) -> tuple[str, list[tuple[str, int]]]:
        """Return the SID of a file's owner, and the SID and access mask of each entry that grants access."""
        owner, acl, memory = LPVOID(), LPVOID(), LPVOID()
        results = (byref(owner), None, byref(acl), None, byref(memory))
        handle = msvcrt.get_osfhandle(descriptor)
        if code := _read_security(handle, _SE_FILE_OBJECT, _OWNER_AND_DACL, *results):
            raise ctypes.WinError(code)
        try:
            if owner.value is None or acl.value is None:  # as on FAT
                return _EVERYONE, [(_EVERYONE, _GENERIC_READ | _GENERIC_WRITE)]
            return _sid_text(owner.value), list(_grants(acl.value))
        finally:
            _free(memory)

    def _grants(acl: int) -> Generator[tuple[str, int]]:
        for number in range(_Acl.from_address(acl).count):
            address = ctypes.c_size_t()
            _require(_read_ace(acl, number, byref(address)))
            entry = _Ace.from_address(address.value)
            if entry.type in _ALLOWING:
                yield _sid_text(address.value + ctypes.sizeof(_Ace)), entry.mask

    def _sid_text(sid: int) -> str:
        text = LPWSTR()
        _require(_format_sid(sid, byref(text)))
        try:
            return str(text.value)
        finally:
            _free(text)

    @contextmanager
    def _only_this_user(inheritance: str = "") -> Generator[object]:
        """Yield security attributes that give access only to this user, the system and the administrators.

        The system and the administrators correspond to root on Unix.
        """
        entries = "".join(f"(A;{inheritance};FA;;;{each})" for each in (this_user(), "SY", "BA"))
        parsed = LPVOID()
        # "P" keeps the parent directory's entries out.
        _require(_parse_security(f"D:P{entries}", 1, byref(parsed), None))
        try:
            yield byref(_SecurityAttributes(ctypes.sizeof(_SecurityAttributes), parsed, False))
        finally:
            _free(parsed)

    def _open(path: str, *arguments: object) -> int:
        handle: int = _create_file(_checked(path), *arguments, None)
        _require(handle != HANDLE(-1).value, path)
        return handle

    def _checked(path: str) -> str:
        if "\0" in path:  # ctypes would cut the path there
            raise ValueError("embedded null character")
        return path

    def _require(success: int, path: str | None = None) -> None:
        if not success:
            code = ctypes.get_last_error()
            raise OSError(None, ctypes.FormatError(code), path, code)
