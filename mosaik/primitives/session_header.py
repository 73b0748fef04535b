"""The headers that precede an encoded command in a log entry's payload, above all the session header.

A *session* is one sender's numbered series of commands. The numbers let replicas apply a resent command only
once (section 6.3 of Ongaro's thesis on Raft).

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

Operations 5 and 8 belong to no session, so their numbers are 0. In operation 5, an encoded `Access` follows
the numbers. In operation 8, a `PurgeStep` follows them, which is one step in erasing deleted data from the
members' files.

Operation 9 is a *repeat*: operation 2 or 4 without its command. A leader logs that in place of a command
which it expects to be skipped, so that arguments which a purge has erased do not return to the disks.

The member that serves a client with a credential puts a *stamp* before each of its payloads, with or
without a session header: 0xC1, 6, the length of the caller's name in one byte, and the name in UTF-8.

The leader of a `Machine` puts the command's effects on the state before all of that: 0xC1, 7, their length in
four bytes, and their encoding. They are empty if the leader did not run the command.
"""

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
    """What a log entry with a session header does, such as running a command or closing the session."""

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
    """The parsed header that says which session sent a command, and which number the command has in it.

    ``key`` is empty, or holds the hashes of the idempotency key, its scope and the command. ``caller`` is the
    name of the sender's credential, or empty. ``change`` is the content of an `ACCESS` or `PURGE` operation,
    which belongs to no session.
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
        """The hash of the scope in an idempotency key ``(scope, key)``, or `NO_SCOPE` for a plain key."""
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
    """Describes ``count`` consecutive commands of one session, which are numbered from ``sequence`` on.

    Their headers differ only in the sequence number, so a replica can handle the commands together.
    """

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
        """Return the encoded header of the command with the number ``sequence`` in this session.

        ``first_unanswered`` is the lowest number whose result the sender still waits for. ``key`` holds the
        hashes of an idempotency key, if the command has one.
        """
        op = _KEYED if key else _COMMAND
        return _HEAD.pack(SESSION_MARK, op, *self, first_unanswered, sequence) + key

    def prefix(self, first_unanswered: int) -> bytes:
        """Return the header of a command without an idempotency key, up to its final sequence number."""
        return self.header(first_unanswered, 0)[:-8]

    def wrap(self, first_unanswered: int, sequence: int, commands: Sequence[bytes]) -> list[bytes]:
        """Put a session header before each encoded command, numbering the commands from ``sequence`` on.

        The commands get no idempotency key.
        """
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
    """Remove the command from a session's payload, and return the header alone, marked as `REPEAT`.

    A leader logs such a payload in place of a command that it expects to be skipped as a duplicate. Any
    payload that is not a session's command is returned unchanged.
    """
    header, _ = unwrap(payload)
    if header is None or header.op is not SessionOp.COMMAND:
        return payload
    return wrap(header._replace(op=SessionOp.REPEAT))


def stamp(caller: str) -> bytes:
    """Return the prefix that records in a payload the name of the sending client's credential.

    The result is empty if the name is empty.
    """
    name = caller.encode()
    return _STAMP + _SINGLE_BYTES[len(name)] + name if name else b""


def stamp_of(payload: bytes) -> bytes:
    """Return the prefix of a payload that names the sender's credential, or b"" if there is no such prefix.

    Raise `CodecError` if the prefix is incomplete.
    """
    if payload[:2] != _STAMP:
        return b""
    if len(payload) < 3 or not 0 < payload[2] <= len(payload) - 3:
        raise CodecError(f"the stamp in a payload of {len(payload)} bytes has no complete name")
    return payload[: 3 + payload[2]]


def with_effects(effects: bytes, payload: bytes) -> bytes:
    """Prefix a submitted payload with its effects: the encoded changes that running the command made."""
    return b"".join((_EFFECTS, len(effects).to_bytes(4), effects, payload))


def split_effects(payload: bytes) -> tuple[bytes | None, bytes]:
    """Split a log entry's payload into the encoded changes that its command made and the submitted payload.

    This reverses `with_effects`. The first item is None if the payload records no changes. Raise `CodecError`
    if the payload is truncated.
    """
    if payload[:2] != _EFFECTS:
        return None, payload
    end = EFFECTS_OVERHEAD + int.from_bytes(payload[2:EFFECTS_OVERHEAD])
    if end > len(payload):
        raise CodecError(f"a payload of {len(payload)} bytes; its effects end at byte {end}")
    return payload[EFFECTS_OVERHEAD:end], payload[end:]


def require_no_effects(payload: bytes) -> None:
    """Raise `CodecError` if a submitted payload already has effects on the state before its command.

    Only the leader may add a command's effects, after it has run the command.
    """
    if payload[:2] == _EFFECTS:
        raise CodecError("a command came with effects, which only the leader may add")


def has_reserved(payloads: Sequence[bytes]) -> bool:
    """Return True if any payload has a header that only a member may create, and that no client may send.

    An example is the header that names the client's credential.
    """
    others = {*map(_operation, payloads)} - _FROM_CLIENTS
    return bool(others) and any(map(has_session, others))


def caller_of(payload: bytes) -> str:
    """Return the name of the sender's credential that a payload starts with, or "" if it names none.

    Raise `CodecError` if the name is malformed.
    """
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
    """Return the hash of a canonically encoded command, which is logged with the command's idempotency key.

    The hash reveals whether a key is used again for a different command.
    """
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
    """Return the encoded command in a payload, without the headers.

    Return None if the payload holds no command, for example because it closes a session.
    """
    if payload[:2] == _COMMAND_PREFIX and len(payload) >= _SIZE:
        return payload[_SIZE:]
    header, command = unwrap(payload)
    return command if header is None or header.op is SessionOp.COMMAND else None


_operation = itemgetter(slice(2))
_first_byte = itemgetter(0)
_command = itemgetter(slice(_SIZE, None))


def plain_command_of(payload: bytes) -> bytes:
    """Return the encoded command of a payload that has only the basic session header before it, or else b"".

    The result is therefore also empty for a payload that has an idempotency key or names a credential.
    """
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
    """Return how many payloads at the start of the list come from one sender and have no session header.

    ``stamp`` is the prefix that names the sender's credential. It is empty for a sender without one.
    """
    if SESSION_MARK in map(_first_byte, filter(None, payloads)):
        for count, payload in enumerate(payloads):
            if not payload.startswith(stamp) or payload.startswith(_MARK, len(stamp)):
                return count
    return len(payloads)


def session_runs(payloads: Sequence[bytes], stamp: bytes) -> Iterator[SessionRun]:
    """Group the payloads at the start of the list into `SessionRun`s: consecutive commands of one session.

    ``stamp`` is the prefix that names the sender's credential, and may be empty. The iteration stops at the
    first payload that lacks this prefix, is not a session's command, or has an idempotency key.
    """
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
    """Return the encoded commands in payloads that `session_runs` has grouped, without their headers.

    ``stamp`` is the prefix that names the sender's credential, as it was passed to `session_runs`.
    """
    start = len(stamp) + _SIZE
    return [each[start:] for each in payloads]
