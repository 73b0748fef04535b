"""The output of the command line, and the shell that the user types into."""

import errno
import io
import os
import shlex
import sys


def use_utf8_output() -> None:
    """Write UTF-8 to pipes and files on Windows, whose default code page lacks most characters."""
    if sys.platform == "win32" and "PYTHONIOENCODING" not in os.environ:
        for stream in (sys.stdout, sys.stderr):
            if isinstance(stream, io.TextIOWrapper):
                stream.reconfigure(encoding="utf-8", errors=stream.errors)


def is_broken_pipe(error: OSError) -> bool:
    """Return True if a write failed because its reader is gone. Windows may report that as EINVAL."""
    if sys.platform == "win32" and error.errno == errno.EINVAL:
        return error.filename is None and not error.winerror
    return isinstance(error, BrokenPipeError)


def export_command(name: str, value: str) -> str:
    """Return the line that sets an environment variable in PowerShell or in a POSIX shell."""
    if sys.platform == "win32":
        escaped = value.replace("'", "''")
        return f"$env:{name} = '{escaped}'"
    return f"export {name}={shlex.quote(value)}"


def printenv_command(name: str) -> str:
    """Return a program with arguments that prints an environment variable."""
    return f"cmd /c set {name}" if sys.platform == "win32" else f"printenv {name}"
