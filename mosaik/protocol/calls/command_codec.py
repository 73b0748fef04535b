"""Encoding of a state machine's commands, and their validation before they enter the log."""

from bisect import bisect_right
from collections.abc import Sequence
from contextlib import suppress
from itertools import accumulate
from typing import Any, Final

import msgspec

from mosaik._system.memory import memory_limits
from mosaik._util.causes import foreign_cause
from mosaik._util.interruptions import reraise_interruption
from mosaik.encoding.codec import Codec
from mosaik.encoding.depth import MAX_NESTING, is_too_deep
from mosaik.encoding.sent_parts import estimate
from mosaik.encoding.type_info import bounded_structs, has_bounded_depth
from mosaik.errors import CodecError, FrameTooLarge
from mosaik.primitives.call_names import NO_NAME, name_in
from mosaik.primitives.entry import HEADER_SIZE, MAX_ENTRY_SIZE
from mosaik.primitives.idempotency_key import hash_key
from mosaik.primitives.session_header import (
    SESSION_OVERHEAD,
    SessionOp,
    command_of,
    commands_of,
    fingerprint_of,
    require_no_effects,
    unwrap,
)
from mosaik.state_machine.protocol.calls import Command, preview
from mosaik.state_machine.protocol.field_constraints import constraint_check
from mosaik.state_machine.protocol.forgotten_version import with_version_check
from mosaik.state_machine.protocol.internals import internals_of
from mosaik.state_machine.protocol.state_machine import StateMachine
from mosaik.state_machine.protocol.value_limit import MAX_VALUES, CheckedCall

#: Limit: An encoded command of a `StateMachine`
#: Value: Just under {MAX_ENTRY_SIZE:size}
#: Beyond it: `FrameTooLarge` at the call
#: Remedy: Store large values elsewhere, or split the command.
#: Limit: One write to a collection, such as a `Dict`
#: Value: Just under {MAX_ENTRY_SIZE:size}
#: Beyond it: `CodecError`
#: Remedy: Write in several calls.
_MAX_COMMAND: Final = MAX_ENTRY_SIZE - HEADER_SIZE - SESSION_OVERHEAD
_REMEDY: Final = "Store large values elsewhere and replicate a reference"
_TOO_DEEP: Final = f"it is nested more than {MAX_NESTING} levels deep"
#: Commands to validate in one turn of the event loop. This takes less than half a millisecond.
VALIDATED_PER_TURN: Final = 1024
#: The bytes of a member's commands to check in one turn: for a `Machine`, about one call at its limit.
_BYTES_PER_TURN: Final = 1024 * 1024
_MACHINE_BYTES_PER_TURN: Final = 64 * 1024
#: A member with other code may count a call differently, and a refusal would fail the whole batch.
_MAX_FORWARDED_VALUES: Final = 2 * MAX_VALUES


def _require_memory(size: int) -> None:
    """Raise `FrameTooLarge` if a batch has taken more bytes so far than the process has left.

    A batch has no fixed limit. But its commands may share one large value, which each encoding repeats.
    """
    for limit in memory_limits():
        if size > (left := limit.size - (limit.used or 0)):
            raise FrameTooLarge(
                f"the batch takes at least {size} bytes, and only {max(left, 0)} more are free under the "
                f"{limit.name}'s memory limit. Split it, or use execute_each"
            )


class CommandCodec:
    """The encoder and validator of one state machine's commands.

    An undecodable command must never enter the log. It would stop every replica, again after each restart.
    For a `Machine`, each method checks that a command does not hold too many values (`CallLimit`) before
    decoding it.
    """

    def __init__(self, machine: StateMachine[Any, Any, Any]) -> None:
        self._machine = type(machine).__name__
        self._internals = internals_of(machine)
        limit = self._internals.max_command_bytes or _MAX_COMMAND
        self._values = values = self._internals.command_limit
        self._codec = Codec[Any](
            machine.command_type,
            limit=limit,
            strict=True,
            estimate=estimate if values is None else values.check_unencoded,
            remedy=_REMEDY,
        )
        self._limit = limit
        #: True if a `Pack` is a command, as it is of every `Machine`.
        self.can_pack: Final = self._internals.call_names is not None
        #: True if the command type itself bounds the nesting depth.
        self._is_bounded = has_bounded_depth(machine.command_type)
        #: The classes of commands that bound it, even if others do not.
        self._bounded = bounded_structs(machine.command_type)
        self._check_fields = with_version_check(machine, constraint_check(machine.command_type))
        self._admit = None if values is None else values.check
        #: The most bytes to check in one piece, unless a single command is larger. A client gets fewer than a
        #: member, because it may leave out fields so that few bytes stand for many values.
        self.bytes_at_once: Final = _BYTES_PER_TURN if values is None else _MACHINE_BYTES_PER_TURN
        self.client_bytes_at_once: Final = (
            _BYTES_PER_TURN if values is None else 4 * values.light_bytes
        )

    def encode(self, commands: Sequence[Any]) -> list[bytes]:
        """Encode commands without checking that they can be decoded; see `validate`."""
        try:
            return self._codec.encode_all(commands, _require_memory)
        except FrameTooLarge:
            raise
        except CodecError:
            pass  # Inside this block, the culprit's error would have this one in its traceback.
        return [self._encode_one(command) for command in commands]

    def encode_checked(self, command: Any) -> bytes:
        """Encode one command, and check that every node can decode it.

        This costs less than `encode` followed by `validate`, and raises the same errors.
        """
        try:
            payload = self._codec.encode_checked(command, self._admit)
            if type(command) in self._bounded or not self._is_too_deep(payload):
                if self._check_fields is not None:
                    self._check_fields(command)
                return payload
        except CodecError as error:  # The calls below describe it.
            reraise_interruption(error)
        payloads = self.encode((command,))
        self.validate((command,), payloads)
        return payloads[0]

    def encode_key(self, key: object, payload: bytes) -> bytes:
        """Return the hashes of an idempotency ``key`` and of its command, as the log stores them.

        ``payload`` is the valid, encoded command. The result, a `SessionHeader.key`, is equal in every
        process.
        """
        hashes = hash_key(key)
        # Decoding gives the command as the machine sees it, such as 1.0 for a float that was passed as 1.
        # A `datetime` counts by its instant, as it does for `==`, unless it shares a union with another text.
        canonical = self._codec.encode_canonical(self._codec.decode(payload), for_fingerprint=True)
        return hashes + fingerprint_of(canonical)

    def _encode_one(self, command: Any) -> bytes:
        try:
            return self._codec.encode(command)
        except FrameTooLarge:
            raise
        except CodecError as error:
            raise self._invalid_command(command, str(error.__cause__)) from foreign_cause(error)

    def validate(self, commands: Sequence[Any], payloads: Sequence[bytes]) -> None:
        """Check that every node can decode these payloads into the same types of command.

        Also check the constraints on the fields of the commands.
        """
        self._check_values(payloads, MAX_VALUES)
        is_valid = True
        try:
            self._codec.validate(commands, payloads)
        except CodecError:
            is_valid = False  # See `encode`.
        if not is_valid:
            for command, payload in zip(commands, payloads, strict=True):  # Raises for the culprit.
                self._validate_one(command, payload)
        if not (self._is_bounded or self._bounded.issuperset(map(type, commands))):
            for command, payload in zip(commands, payloads, strict=True):
                if self._is_too_deep(payload):
                    raise self._invalid_command(command, _TOO_DEEP)
        if self._check_fields is not None:
            for command in commands:
                try:
                    self._check_fields(command)
                except CodecError as error:
                    raise self._invalid_command(command, str(error)) from None

    def validate_part(self, commands: Sequence[Any], payloads: Sequence[bytes], start: int) -> int:
        """Validate as many commands from position ``start`` on as will not stall the event loop.

        Return the position after the last one that was validated. See `validate`.
        """
        stop = min(start + VALIDATED_PER_TURN, len(payloads))
        if self._values is not None:
            ends = list(accumulate(map(len, payloads[start:stop])))
            stop = min(start + max(bisect_right(ends, self.bytes_at_once), 1), stop)
        self.validate(commands[start:stop], payloads[start:stop])
        return stop

    def _check_values(self, commands: Sequence[bytes], limit: int) -> None:
        values = self._values
        if values is not None and max(map(len, commands), default=0) > values.light_bytes:
            for command in commands:
                values.check(command, limit)

    def _is_too_deep(self, payload: bytes) -> bool:
        """Return True if a payload that decodes here may be nested too deeply for another node.

        A long command of a `Machine` is not examined, because its `CallLimit` has already checked its depth.
        """
        is_counted = self._values is not None and len(payload) > self._values.light_bytes
        return not (self._is_bounded or is_counted) and is_too_deep(payload)

    def _validate_one(self, command: Any, payload: bytes) -> None:
        try:
            self._codec.validate((command,), (payload,))
        except CodecError as error:
            raise self._invalid_command(command, str(error.__cause__)) from foreign_cause(error)

    def _invalid_command(self, command: Any, reason: str) -> CodecError:
        reason = self._internals.describe_misuse(command, Command) or reason
        return CodecError(f"{preview(command)} is not a command of {self._machine}: {reason}")

    def check_all(self, payloads: Sequence[bytes], limit: int = MAX_VALUES) -> list[Any]:
        """Decode and return the commands in payloads from another node, or raise the first `CodecError`.

        This costs less than calling `check` for each payload.
        """
        try:
            commands = commands_of(payloads)
            values = self._values
            if values is None or max(map(len, commands), default=0) <= values.light_bytes:
                decoded = self._codec.decode_all(commands)
                is_bounded = self._is_bounded or self._bounded.issuperset(map(type, decoded))
                if len(decoded) == len(payloads) and (
                    is_bounded or not any(map(is_too_deep, commands))
                ):
                    return decoded
        except CodecError:
            pass  # The calls below describe the error.
        return [self.check(payload, limit) for payload in payloads]

    def check_forwarded(self, payloads: Sequence[bytes]) -> None:
        """Raise `CodecError` if a payload that another member has forwarded must not enter the log.

        Unlike `check_all`, this lets a well-formed command of a `Machine` pass even if this code cannot
        decode it, since the member may run another release. That is safe: no replica decodes such a command,
        and the leader refuses it without failing the rest of its batch.
        """
        try:
            self.check_all(payloads, _MAX_FORWARDED_VALUES)
        except CodecError:
            if self._internals.call_names is None:
                raise
            for payload in payloads:
                if (command := self._command_in(payload)) is not None:
                    self._check_values([command], _MAX_FORWARDED_VALUES)
                    if not self._is_call(command):
                        self.check_command(command)

    def _is_call(self, command: bytes) -> bool:
        try:
            is_bounded = len(command) <= self._limit and not is_too_deep(command)
            return is_bounded and name_in(command) != NO_NAME
        except msgspec.MsgspecError, ValueError, RecursionError:
            return False

    def check(self, payload: bytes, limit: int = MAX_VALUES) -> Any:
        """Decode and return the command in a payload from another node, or raise `CodecError`.

        Return None for a valid payload without a command, such as one that closes a client's session.
        """
        command = self._command_in(payload)
        return None if command is None else self.check_command(command, limit)

    def _command_in(self, payload: bytes) -> bytes | None:
        require_no_effects(payload)
        command = command_of(payload)
        if command is not None:
            return command
        header, rest = unwrap(payload)
        if rest:  # No limit and no permission would apply to these bytes.
            raise CodecError("a session entry without a command is followed by data")
        if header is not None and header.op is SessionOp.REPEAT:
            raise CodecError("a repeat came without its command, which only the leader may omit")
        return None

    def check_command(self, command: bytes, limit: int = MAX_VALUES) -> Any:
        """Decode and return a bare command from another node, or raise `CodecError` if it is invalid.

        Unlike the payload for `check`, it has no session header in front.
        """
        counted = None
        if (values := self._values) is not None and len(command) > values.light_bytes:
            if len(command) > self._limit:
                raise FrameTooLarge(
                    f"a command of {self._machine} takes {len(command)} bytes; the limit is {self._limit}"
                )
            counted = values.count(command, limit)
        try:
            decoded = self._codec.decode(command)
        except CodecError as error:
            if (read_older := self._internals.read_older) is not None and self._is_call(command):
                with suppress(CodecError):
                    return read_older(command)
            reason = self._internals.describe_undecodable(command, error)
            raise CodecError(f"not a command of {self._machine}: {reason}") from error
        if type(decoded) not in self._bounded and self._is_too_deep(command):
            raise CodecError(f"not a command of {self._machine}: {_TOO_DEEP}")
        if counted is not None:
            self._internals.keep_checked(CheckedCall(command, decoded, counted))
        return decoded
