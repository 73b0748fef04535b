"""The header that marks a command as part of a client session (thesis §6.3).

The payload of a `COMMAND` entry is MessagePack, which never uses the byte 0xC1. A session's payload
starts with that byte:

```text
offset  size  field
0       1     0xC1
1       1     version (1)
2       1     operation (SessionOp)
3       8     session id, chosen at random by the client
11      8     sequence number of the command, from 1
19      8     lowest sequence number for which the client has no result yet
27            the command, encoded as it is outside a session
```

All integers are big-endian. A node without session support cannot mistake such an entry for a plain
command: it stops with an `ApplyError`.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from enum import IntEnum
from functools import partial
from itertools import groupby
from typing import Final, NamedTuple

from mosaik.errors import CodecError

#: The first byte of a session's payload.
SESSION_MARK: Final = 0xC1
_VERSION: Final = 1
_HEAD: Final = struct.Struct(">BBBQQQ")
#: The number of bytes that a session adds to a command.
SESSION_OVERHEAD: Final = _HEAD.size
#: The size of the header up to the session id, and the two numbers after that.
_PREFIX_SIZE: Final = 11
_NUMBERS: Final = struct.Struct(f">{_PREFIX_SIZE}xQQ")


class SessionOp(IntEnum):
    """The operation that a session entry performs."""

    OPEN = 0
    COMMAND = 1
    CLOSE = 2


_COMMAND: Final = int(SessionOp.COMMAND)
_COMMAND_PREFIX: Final = bytes((SESSION_MARK, _VERSION, _COMMAND))
_OPS: Final = {int(op): op for op in SessionOp}


class SessionHeader(NamedTuple):
    """The header that precedes a session's command.

    The client chooses the `session` id, because a log index would not be unique across clusters. It has the
    results of all sequence numbers below `first_unanswered` and will not retry them.
    """

    op: SessionOp
    session: int
    sequence: int = 0
    first_unanswered: int = 0

    def __str__(self) -> str:
        if self.op is SessionOp.OPEN:
            return f"opens session {self.session}"
        if self.op is SessionOp.CLOSE:
            return f"closes session {self.session}"
        return f"session {self.session}, number {self.sequence}"


def wrap(header: SessionHeader, command: bytes = b"") -> bytes:
    """Prefix an encoded command with a session header."""
    return _HEAD.pack(SESSION_MARK, _VERSION, *header) + command


def command_header(session: int) -> Callable[[int, int], bytes]:
    """Return a function that encodes a command's header from ``sequence`` and ``first_unanswered``.

    It is much faster than `wrap`.
    """
    return partial(_HEAD.pack, SESSION_MARK, _VERSION, _COMMAND, session)


def has_session(payload: bytes) -> bool:
    """Return True if a command entry's payload starts with a session header."""
    return bool(payload) and payload[0] == SESSION_MARK


def unwrap(payload: bytes) -> tuple[SessionHeader | None, bytes]:
    """Split a payload into its session header, or None if it has none, and the encoded command."""
    if not payload or payload[0] != SESSION_MARK:
        return None, payload
    if len(payload) < _HEAD.size:
        raise CodecError(
            f"a session's payload of {len(payload)} bytes; its header has {_HEAD.size}"
        )
    _, version, number, *rest = _HEAD.unpack_from(payload)
    op = _OPS.get(number)
    if version != _VERSION or op is None:
        raise CodecError(
            f"a session's payload of version {version}, kind {number}: a newer mosaik wrote it"
        )
    return SessionHeader(op, *rest), payload[_HEAD.size :]


def command_of(payload: bytes) -> bytes | None:
    """Return the encoded command in a payload, or None if the payload opens or closes a session."""
    if payload[:3] == _COMMAND_PREFIX and len(payload) >= SESSION_OVERHEAD:
        return payload[SESSION_OVERHEAD:]
    header, command = unwrap(payload)
    return command if header is None else None


def commands_of(payloads: Sequence[bytes]) -> list[bytes]:
    """Return the encoded commands in payloads. The errors are those of `command_of`."""
    commands = [command_of(each) if each and each[0] == SESSION_MARK else each for each in payloads]
    return [each for each in commands if each is not None]


def group_by_session(payloads: Sequence[bytes]) -> list[tuple[bool, int]]:
    """Divide payloads into consecutive groups that have one session and operation, or no header.

    Return, for each group, whether it has a session header and its number of payloads.
    """
    prefixes = [
        payload[:_PREFIX_SIZE] if payload and payload[0] == SESSION_MARK else b""
        for payload in payloads
    ]
    return [(bool(prefix), len(list(group))) for prefix, group in groupby(prefixes)]


class SessionCommands(NamedTuple):
    """Commands of one session, with one item per command in each column. See `SessionHeader`."""

    session: int
    sequences: tuple[int, ...]
    first_unanswered: tuple[int, ...]
    commands: list[bytes]


def unwrap_commands(payloads: Sequence[bytes]) -> SessionCommands | None:
    """Unwrap a group of `group_by_session`. Return None unless all are commands with valid headers."""
    try:
        header, _ = unwrap(payloads[0])
        sequences, first_unanswered = zip(*map(_NUMBERS.unpack_from, payloads), strict=True)
    except (CodecError, struct.error):
        return None
    if header is None or header.op is not SessionOp.COMMAND:
        return None
    commands = [payload[SESSION_OVERHEAD:] for payload in payloads]
    return SessionCommands(header.session, sequences, first_unanswered, commands)
