"""The encoding of a machine's commands, and what may enter a log."""

from __future__ import annotations

import reprlib
from collections.abc import Sequence
from typing import Any, Final

from mosaik.errors import CodecError, FrameTooLarge
from mosaik.machines.machine import StateMachine
from mosaik.primitives.encoding.codec import Codec
from mosaik.primitives.encoding.depth import MAX_NESTING, is_too_deep
from mosaik.primitives.encoding.type_info import has_bounded_depth
from mosaik.primitives.entry import HEADER_SIZE, MAX_ENTRY_SIZE
from mosaik.primitives.session_header import SESSION_OVERHEAD, SessionOp, unwrap

__all__ = ["CommandCodec"]

_MAX_COMMAND: Final = MAX_ENTRY_SIZE - HEADER_SIZE - SESSION_OVERHEAD
#: Bytes of a command from which on it is quicker to encode it again than to look at each of its values.
_REENCODE_THRESHOLD: Final = 4096
_TOO_DEEP: Final = f"more than {MAX_NESTING} containers stand in one another"


def _brief() -> reprlib.Repr:
    """A repr that ends, of whatever cannot be encoded: too deep, too long, or in circles."""
    brief = reprlib.Repr()
    brief.maxstring = brief.maxother = 200
    return brief


class CommandCodec:
    """The commands of one machine as bytes.

    What no machine can read must not enter the log: every replica would end at it, at each start anew.
    """

    def __init__(self, machine: StateMachine[Any, Any, Any]) -> None:
        self._machine = type(machine).__name__
        codec: Codec[Any] = Codec(machine.command_type, limit=_MAX_COMMAND)
        self._codec = codec
        #: What the type limits need not be looked for, value by value.
        self._is_bounded = has_bounded_depth(machine.command_type)

    def encode(self, commands: Sequence[Any]) -> list[bytes]:
        """The commands' bytes, of which nobody knows yet whether they can be read.

        Raises:
            CodecError: one of them is no command of the machine. `FrameTooLarge`: it is too long.
        """
        try:
            return self._codec.encode_all(commands)
        except CodecError:
            return [self._encode_one(command) for command in commands]  # one of which raises

    def encode_canonical(self, command: Any) -> bytes:
        """A command's bytes as every process has them; see `Codec.encode_canonical`."""
        return self._codec.encode_canonical(command)

    def _encode_one(self, command: Any) -> bytes:
        try:
            return self._codec.encode(command)
        except FrameTooLarge as error:
            raise FrameTooLarge(
                f"{error}. Store large values elsewhere and replicate a reference"
            ) from error
        except CodecError as error:
            raise self._invalid_command(command, str(error.__cause__)) from error

    def validate(self, commands: Sequence[Any], payloads: Sequence[bytes]) -> None:
        """Makes sure that every node can decode what `encode` made of these commands, as what they are.

        Raises:
            CodecError: one of them is no command of the machine, or stands too deep in itself.
        """
        try:
            self._codec.validate(commands, payloads)
        except CodecError:
            for command, payload in zip(commands, payloads, strict=True):  # one of which raises
                self._validate_one(command, payload)
        if max(map(len, payloads)) > MAX_NESTING:
            for command, payload in zip(commands, payloads, strict=True):
                if self._is_too_deep(payload):
                    raise self._invalid_command(command, _TOO_DEEP)

    def _is_too_deep(self, payload: bytes) -> bool:
        """Whether a command that can be decoded here stands too deep in itself for others."""
        # Beyond what the type limits there can be only what it does not know, and passes over.
        all_known = (
            self._is_bounded
            and len(payload) > _REENCODE_THRESHOLD
            and self._codec.encode(self._codec.decode(payload)) == payload
        )
        return not all_known and is_too_deep(payload)

    def _validate_one(self, command: Any, payload: bytes) -> None:
        try:
            self._codec.validate((command,), (payload,))
        except CodecError as error:
            raise self._invalid_command(command, str(error.__cause__)) from error

    def _invalid_command(self, command: Any, reason: str) -> CodecError:
        wrong = f"{_brief().repr(command):.200}"
        return CodecError(f"{wrong} is not a command of {self._machine}: {reason}")

    def check(self, payload: bytes) -> None:
        """Makes sure of what another node encoded.

        Raises:
            CodecError: it is no command of the machine, nor one of a session.
        """
        header, command = unwrap(payload)
        if header is not None and header.op is not SessionOp.COMMAND:
            return
        try:
            self._codec.decode(command)
        except CodecError as error:
            raise CodecError(f"not a command of {self._machine}: {error}") from error
        if self._is_too_deep(command):
            raise CodecError(f"not a command of {self._machine}: {_TOO_DEEP}")
