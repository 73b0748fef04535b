"""Finding the errors in a node's log.

The file mixes log records, as text or JSON, with what the process printed: its fatal error, an uncaught
traceback, or the application's output.
"""

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from mosaik.storage.stacks import Line

#: The most that is read of one record, in bytes.
_MAX_RECORD: Final = 64 * 1024
_HEADER: Final = re.compile(r"(\d{4}-\d\d-\d\d \d\d:\d\d:\d\d,\d{3}) ([A-Z]+) (\S+): (.*)")
_FATAL: Final = re.compile(r"mosaik: |Fatal Python error: ")
_TRACEBACK: Final = "Traceback (most recent call last):"
_FRAME: Final = re.compile(r'^ +File "(.+\.py|<.+>)", line (\d+).*(?:\n {4}.*)*\n?', re.MULTILINE)
#: A place as `mosaik.storage.stacks` writes it.
_ORIGIN: Final = re.compile(r" at ((?:/|[A-Za-z]:\\)[^:\n]+\.py):(\d+)")


class Record(msgspec.Struct):
    """A record in a node's log file.

    A message that the process printed as it failed has the level ``fatal``, and no time.
    """

    level: str
    message: str
    logger: str = ""
    time: datetime | None = None
    exception: str = ""

    @property
    def origin(self) -> Line | None:
        """The first source line of the user's code that the message names as ``at FILE:LINE``, or None."""
        return next(filter(lambda it: it.is_foreign, map(_line, _ORIGIN.finditer(self.text))), None)

    @property
    def text(self) -> str:
        """The message and traceback. If the user's code has frames, all others are left out."""
        whole = f"{self.message}\n{self.exception}".strip()
        short = _FRAME.sub(lambda found: found[0] if _line(found).is_foreign else "", whole)
        return short if _FRAME.search(short) else whole

    @property
    def has_users_line(self) -> bool:
        """Whether the error's text names a source line outside mosaik and the standard library."""
        frames = map(_line, _FRAME.finditer(self.text))
        return self.origin is not None or any(each.is_foreign for each in frames)


def first_errors(log: Path, start: int) -> list[Record]:
    """Return up to three errors from a node's log file, starting at the byte offset `start`.

    They are the first error, the first that names a line of the user's code, and the first fatal one. These
    are often the same error. An injected fault counts only if it was fatal. A warning counts if it names a
    line of the user's code, such as the warning about a store that hangs.
    """
    found: dict[str, Record] = {}
    with suppress(FileNotFoundError), log.open("rb") as file:
        file.seek(start)
        lines = iter(partial(file.readline, _MAX_RECORD), b"")
        for record in _records(line.decode(errors="replace").rstrip() for line in lines):
            if record.level in {"fatal", "critical"}:
                found.setdefault("fatal", record)
            elif record.level in {"debug", "info"} or _is_expected(record):
                continue
            if record.level != "warning":
                found.setdefault("first", record)
            if record.has_users_line:
                found.setdefault("user", record)
    distinct: dict[object, Record] = {}
    for record in found.values():
        distinct.setdefault(record.origin or record.text, record)
    return list(distinct.values())


def _is_expected(record: Record) -> bool:
    # uvloop abandons the future of a handshake if a dial is cancelled just as the peer hangs up.
    is_abandoned = (
        record.logger == "asyncio" and "SSLProtocol._on_handshake_complete" in record.text
    )
    return is_abandoned or "injected fault" in record.message


def _records(lines: Iterable[str]) -> Iterator[Record]:
    current = Record("info", "")
    for line in lines:
        following = _parse_first_line(line)
        if line.endswith(_TRACEBACK) and current.level in {"debug", "info"}:
            following = following or Record("error", line)
        if following is not None:
            yield current
            current = following
        elif len(current.message) < _MAX_RECORD:
            current.message += f"\n{line}"
    yield current


def _parse_first_line(line: str) -> Record | None:
    """Return the record that starts with this line, or None if the line continues one."""
    with suppress(ValueError, msgspec.DecodeError):  # The application may print anything.
        if header := _HEADER.match(line):
            time, level, logger, message = header.groups()
            return Record(level.lower(), message, logger, datetime.fromisoformat(time))
        if line.startswith("{"):
            return msgspec.json.decode(line, type=Record)
    fatal = _FATAL.match(line)
    return Record("fatal", line[fatal.end() :]) if fatal else None


def _line(found: re.Match[str]) -> Line:
    return Line(found[1], int(found[2]), "")
