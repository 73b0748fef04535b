"""The header that marks a command as part of a session (thesis §6.3).

The payload of a `COMMAND` entry is MessagePack, which never uses the byte 0xC1. A session's payload
starts with that byte:

```text
offset  size  field
0       1     0xC1
1       1     operation: 2 is a command, 3 closes the session, 4 is a command with an idempotency key
2       8     session id
10      8     the session table's epoch when the sender chose that id
18      8     lowest sequence number for which the sender still waits
26      8     sequence number of the command, from 1
34      32    only with operation 4: the hashes of the key (16), its scope (8) and the command (8)
              the command, encoded as it is outside a session
```

All integers are big-endian. The headers of commands that are sent together differ only in their last
byte, so replicas handle them as one `SessionRun` and parse only the first.

Operations 5 and 8 belong to no session, so their numbers are 0. An encoded `Access` follows those of
operation 5, and a step of a purge those of operation 8.

Operation 9 is a *repeat*: operation 2 or 4 without its command. A leader logs that in place of a command
which it expects to be skipped, so that arguments which a purge has erased do not return to the disks.

The member that serves a client with a credential puts a *stamp* before each of its payloads, with or
without a session header: 0xC1, 6, the length of the caller's name in one byte, and the name in UTF-8.

The leader of a `Machine` puts the *effects* before all of that: 0xC1, 7, their length in four bytes, and
their encoding. They are empty if it did not run the command.
"""

from __future__ import annotations

import os
import struct
from collections.abc import Iterator, Sequence
from enum import IntEnum
from itertools import groupby
from operator import itemgetter
from typing import Final, NamedTuple

from blake3 import blake3
from msgspec import Struct

from mosaik.errors import CodecError

#: The longest name of a caller, in bytes of UTF-8.
MAX_NAME: Final = 64
#: The first byte of a session's payload.
SESSION_MARK: Final = 0xC1
#: The sizes of the three hashes that follow the header of a command with an idempotency key.
KEY_SIZE: Final = 16
SCOPE_SIZE: Final = 8
FINGERPRINT_SIZE: Final = 8
#: What a key without a scope has for the hash of its scope.
NO_SCOPE: Final = bytes(SCOPE_SIZE)
_HEAD: Final = struct.Struct(">BBQQQQ")
_SIZE: Final = _HEAD.size
_KEYED_SIZE: Final = _SIZE + KEY_SIZE + SCOPE_SIZE + FINGERPRINT_SIZE
_MARK: Final = bytes((SESSION_MARK,))
_STAMP: Final = bytes((SESSION_MARK, 6))
_EFFECTS: Final = bytes((SESSION_MARK, 7))
#: The bytes that precede the effects.
EFFECTS_OVERHEAD: Final = len(_EFFECTS) + 4
#: The most bytes that a session and a stamp add to a command.
SESSION_OVERHEAD: Final = _KEYED_SIZE + len(_STAMP) + 1 + MAX_NAME
_ALL_BYTES: Final = bytes(range(256))
_SINGLE_BYTES: Final = [bytes((each,)) for each in _ALL_BYTES]


class SessionOp(IntEnum):
    """The operation that a session entry performs."""

    COMMAND = 2
    CLOSE = 3
    ACCESS = 5
    PURGE = 8
    REPEAT = 9


_COMMAND: Final = int(SessionOp.COMMAND)
_KEYED: Final = 4
_COMMAND_PREFIX: Final = bytes((SESSION_MARK, _COMMAND))
#: The start of a payload with an idempotency key, after any stamp.
KEYED_PREFIX: Final = bytes((SESSION_MARK, _KEYED))
_FROM_CLIENTS: Final = {bytes((SESSION_MARK, op)) for op in (_COMMAND, SessionOp.CLOSE, _KEYED)}
_OPS: Final = {**{int(op): op for op in SessionOp}, _KEYED: SessionOp.COMMAND}


class SessionHeader(NamedTuple):
    """The header that precedes a session's command.

    ``key`` is empty, or holds the three hashes. ``caller`` is the name in the stamp, or empty. ``change`` is
    what follows the numbers of an operation without a session.
    """

    op: SessionOp
    session: int
    epoch: int = 0
    first_unanswered: int = 0
    sequence: int = 0
    key: bytes = b""
    caller: str = ""
    change: bytes = b""

    @property
    def scope(self) -> bytes:
        """The hash of the key's scope, or `NO_SCOPE`."""
        return self.key[KEY_SIZE:-FINGERPRINT_SIZE]

    def __str__(self) -> str:
        if self.op is SessionOp.ACCESS:
            return "changes the access record"
        if self.op is SessionOp.PURGE:
            return "a step of a purge"
        if self.op is SessionOp.CLOSE:
            return f"closes session {self.session}"
        sender = f" of {self.caller!r}" if self.caller else ""
        numbers = f"session {self.session}{sender}, number {self.sequence}"
        return f"{numbers}, without its command" if self.op is SessionOp.REPEAT else numbers


class SessionRun(Struct, gc=False):
    """``count`` commands of one session, numbered from ``sequence`` on, with otherwise equal headers."""

    session: int
    first_unanswered: int
    sequence: int
    count: int


class SessionId(NamedTuple):
    """The identifier of a session in command headers.

    Members choose an odd ``number``, and clients an even ``number``.
    """

    number: int
    epoch: int

    @classmethod
    def generate(cls, epoch: int, *, is_member: bool) -> SessionId:
        # 62 random bits do not collide in practice, and fit a signed 64-bit database column.
        return cls(int.from_bytes(os.urandom(8)) >> 2 << 1 | is_member, epoch)

    def header(self, first_unanswered: int, sequence: int, key: bytes = b"") -> bytes:
        """Return the bytes that precede one command."""
        op = _KEYED if key else _COMMAND
        return _HEAD.pack(SESSION_MARK, op, *self, first_unanswered, sequence) + key

    def prefix(self, first_unanswered: int) -> bytes:
        """Return the header of a command without a key, except for its sequence number."""
        return self.header(first_unanswered, 0)[:-8]

    def wrap(self, first_unanswered: int, sequence: int, commands: Sequence[bytes]) -> list[bytes]:
        """Return the payloads of commands without keys, numbered from ``sequence`` on."""
        payloads: list[bytes] = []
        while (done := len(payloads)) < len(commands):
            header = self.header(first_unanswered, sequence + done)
            prefix, low = header[:-1], header[-1]
            part = commands[done : done + 256 - low]
            parts = zip(
                [prefix] * len(part), _SINGLE_BYTES[low : low + len(part)], part, strict=True
            )
            payloads += map(b"".join, parts)
        return payloads


def wrap(header: SessionHeader, command: bytes = b"") -> bytes:
    """Prefix an encoded command with a session header."""
    op, *numbers, key, caller, change = header
    head = _HEAD.pack(SESSION_MARK, _KEYED if key and op is SessionOp.COMMAND else op, *numbers)
    return stamp(caller) + head + key + change + command


def without_command(payload: bytes) -> bytes:
    """Return the repeat for the submitted command of a session, and any other payload as it is."""
    header, _ = unwrap(payload)
    if header is None or header.op is not SessionOp.COMMAND:
        return payload
    return wrap(header._replace(op=SessionOp.REPEAT))


def stamp(caller: str) -> bytes:
    """Return the bytes that precede the payloads of a caller. There are none for the empty name."""
    name = caller.encode()
    return _STAMP + _SINGLE_BYTES[len(name)] + name if name else b""


def stamp_of(payload: bytes) -> bytes:
    """Return the stamp at the start of a payload, or no bytes. Raise `CodecError` if it is incomplete."""
    if payload[:2] != _STAMP:
        return b""
    if len(payload) < 3 or not 0 < payload[2] <= len(payload) - 3:
        raise CodecError(f"the stamp in a payload of {len(payload)} bytes has no complete name")
    return payload[: 3 + payload[2]]


def with_effects(effects: bytes, payload: bytes) -> bytes:
    """Put the encoded effects before the payload that was submitted."""
    return b"".join((_EFFECTS, len(effects).to_bytes(4), effects, payload))


def split_effects(payload: bytes) -> tuple[bytes | None, bytes]:
    """Undo `with_effects`, or raise `CodecError`. The effects are None if the payload has none."""
    if payload[:2] != _EFFECTS:
        return None, payload
    end = EFFECTS_OVERHEAD + int.from_bytes(payload[2:EFFECTS_OVERHEAD])
    if end > len(payload):
        raise CodecError(f"a payload of {len(payload)} bytes; its effects end at byte {end}")
    return payload[EFFECTS_OVERHEAD:end], payload[end:]


def require_no_effects(payload: bytes) -> None:
    """Raise `CodecError` if a submitted payload has effects."""
    if payload[:2] == _EFFECTS:
        raise CodecError("a command came with effects, which only the leader may add")


def has_reserved(payloads: Sequence[bytes]) -> bool:
    """Return True if any payload has a header that only a member may create, such as a stamped header."""
    others = {*map(_operation, payloads)} - _FROM_CLIENTS
    return bool(others) and any(map(has_session, others))


def caller_of(payload: bytes) -> str:
    """Return the name in a payload's stamp, or an empty string. Raise `CodecError` if it is malformed."""
    try:
        return stamp_of(payload)[3:].decode()
    except UnicodeDecodeError as error:
        raise CodecError("the name in a payload's stamp is not UTF-8") from error


def has_session(payload: bytes) -> bool:
    """Return True if a command entry's payload starts with a session header."""
    return bool(payload) and payload[0] == SESSION_MARK


def session_of(payload: bytes) -> bytes:
    """Return the encoded session id of a valid submitted payload, or no bytes if it has no session."""
    start = len(stamp_of(payload)) if payload.startswith(_STAMP) else 0
    return payload[start + 2 : start + 10] if payload.startswith(_MARK, start) else b""


def fingerprint_of(canonical: bytes) -> bytes:
    """Return the hash of a command that follows the hashes of its idempotency key."""
    return blake3(canonical).digest(FINGERPRINT_SIZE)


def has_key(payload: bytes) -> bool:
    """Return True if a valid submitted payload has an idempotency key."""
    return payload.startswith(KEYED_PREFIX, len(stamp_of(payload)))


def unwrap(payload: bytes) -> tuple[SessionHeader | None, bytes]:
    """Split a payload into its session header, or None if it has none, and the encoded command."""
    caller = ""
    if payload[:2] == _EFFECTS:
        _, payload = split_effects(payload)
    if payload[:2] == _STAMP:
        caller, payload = caller_of(payload), payload[len(stamp_of(payload)) :]
    if not payload or payload[0] != SESSION_MARK:
        return None, payload
    size = _KEYED_SIZE if payload[1:2] == _SINGLE_BYTES[_KEYED] else _SIZE
    if len(payload) < size:
        raise CodecError(f"a session's payload of {len(payload)} bytes; its header has {size}")
    _, number, session, epoch, first_unanswered, sequence = _HEAD.unpack_from(payload)
    op = _OPS.get(number)
    if op is None:
        raise CodecError(f"a session's payload of kind {number}: a newer mosaik wrote it")
    if op is SessionOp.ACCESS or op is SessionOp.PURGE:
        if session or epoch or first_unanswered or sequence:
            raise CodecError(
                f"a change of the {op.name.lower()} record has the numbers of a session"
            )
        return SessionHeader(op, 0, caller=caller, change=payload[size:]), b""
    if op is SessionOp.REPEAT:
        size = len(payload)
        if size not in (_SIZE, _KEYED_SIZE):
            raise CodecError(
                f"a repeat of {size} bytes; it has {_SIZE}, or {_KEYED_SIZE} with a key"
            )
    key = payload[_SIZE:size]
    header = SessionHeader(op, session, epoch, first_unanswered, sequence, key, caller)
    return header, payload[size:]


def command_of(payload: bytes) -> bytes | None:
    """Return the encoded command in a payload, or None if it has another operation."""
    if payload[:2] == _COMMAND_PREFIX and len(payload) >= _SIZE:
        return payload[_SIZE:]
    header, command = unwrap(payload)
    return command if header is None or header.op is SessionOp.COMMAND else None


_operation = itemgetter(slice(2))
_first_byte = itemgetter(0)
_command = itemgetter(slice(_SIZE, None))


def plain_command_of(payload: bytes) -> bytes:
    """Return the command after a session header without a stamp or a key. For other payloads, it is empty."""
    return payload[_SIZE:] if payload.startswith(_COMMAND_PREFIX) else b""


def commands_of(payloads: Sequence[bytes]) -> list[bytes]:
    """Return the encoded commands in submitted payloads, or raise `CodecError`."""
    operations = {*map(_operation, payloads)}
    if operations == {_COMMAND_PREFIX}:
        return list(map(_command, payloads))  # One that is too short becomes an invalid command.
    if _EFFECTS in operations:
        require_no_effects(_EFFECTS)
    commands = [command_of(each) if each and each[0] == SESSION_MARK else each for each in payloads]
    return [each for each in commands if each is not None]


def count_without_session(payloads: Sequence[bytes], stamp: bytes) -> int:
    """Return how many of the first payloads have this stamp, which may be empty, and no session header."""
    if SESSION_MARK in map(_first_byte, filter(None, payloads)):
        for count, payload in enumerate(payloads):
            if not payload.startswith(stamp) or payload.startswith(_MARK, len(stamp)):
                return count
    return len(payloads)


def session_runs(payloads: Sequence[bytes], stamp: bytes) -> Iterator[SessionRun]:
    """Yield the runs of the first payloads that have this stamp, and a session's command without a key."""
    start, size = stamp + _COMMAND_PREFIX, len(stamp) + _SIZE
    for prefix, group in groupby(payloads, itemgetter(slice(size - 1))):
        if not prefix.startswith(start):
            return
        same = [*group]
        count = len(same) if len(same) > 1 and _count_up(same, size - 1) else 1
        for first in same[::count]:
            if len(first) < size:  # `unwrap` reports it.
                return
            _, _, session, _, first_unanswered, sequence = _HEAD.unpack_from(first, len(stamp))
            yield SessionRun(session, first_unanswered, sequence, count)


def _count_up(payloads: Sequence[bytes], offset: int) -> bool:
    """Return True if the payloads have consecutive numbers in their byte at ``offset``."""
    try:
        return bytes(map(itemgetter(offset), payloads)) in _ALL_BYTES
    except IndexError:
        return False


def commands_in_runs(payloads: Sequence[bytes], stamp: bytes) -> list[bytes]:
    """Return the encoded commands in the payloads of `session_runs`."""
    start = len(stamp) + _SIZE
    return [each[start:] for each in payloads]
