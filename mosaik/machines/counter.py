"""A replicated integer."""

from collections.abc import Iterable
from typing import Any, Final, TypeAlias

import msgspec
from blake3 import blake3

from mosaik.encoding.codec import Codec, PlainCodec
from mosaik.errors import CodecError
from mosaik.primitives.ids import Digest
from mosaik.state_machine.protocol.concurrent_snapshots import copies_state
from mosaik.state_machine.protocol.inherited_snapshots import has_complete_snapshots
from mosaik.state_machine.protocol.state_machine import ApplyContext, Hasher, StateMachine

_SIGNATURE: Final = Digest("mosaik.machines.Counter")
_value_codec: Final[Codec[int]] = PlainCodec(int)


class _Increment(msgspec.Struct, frozen=True, array_like=True, tag=1, gc=False):
    """Add `by`, which may be negative. The result is the new value."""

    by: int = 1


class _Reset(msgspec.Struct, frozen=True, array_like=True, tag=2, gc=False):
    """Set the counter to `to`. The result is the new value."""

    to: int = 0


class _Value(msgspec.Struct, frozen=True, array_like=True, tag=1, gc=False):
    """Read the current value."""


class Counter(StateMachine[_Increment | _Reset, _Value, int]):
    """A replicated integer that starts at 0.

    The commands are `Counter.Increment(by)` and `Counter.Reset(to)`, and the query is
    `Counter.Value()`. Each returns the counter's value.

    The value wraps around like a signed 64-bit integer, because MessagePack cannot encode larger
    ones and a committed command must not fail.
    """

    Increment: TypeAlias = _Increment
    Reset: TypeAlias = _Reset
    Value: TypeAlias = _Value

    def __init__(self) -> None:
        self._value = 0

    @property
    def command_type(self) -> Any:
        return _Increment | _Reset

    @property
    def query_type(self) -> Any:
        return _Value

    @property
    def result_type(self) -> Any:
        return int

    def signature(self) -> Digest:
        return _SIGNATURE

    def apply(self, command: _Increment | _Reset, context: ApplyContext) -> int:
        value = self._value + command.by if isinstance(command, _Increment) else command.to
        self._value = (value + 2**63) % 2**64 - 2**63
        return self._value

    def query(self, query: _Value) -> int:
        return self._value

    def reset(self) -> None:
        self._value = 0

    @copies_state
    def snapshot(self) -> Iterable[bytes]:
        return [_value_codec.encode(self._value)]

    def restore(self, chunks: Iterable[bytes]) -> None:
        values = [_value_codec.decode(chunk) for chunk in chunks]
        if len(values) != 1:
            raise CodecError(f"the snapshot of a Counter has one chunk, not {len(values)}")
        self._value = values[0]

    def state_digest(self) -> Hasher | None:
        """Return the hasher with which members compare their snapshots.

        Return None, which turns the comparison off, for a subclass that overrides `snapshot`.
        """
        return blake3() if type(self).snapshot is Counter.snapshot else None

    @property
    def supports_snapshots(self) -> bool:
        """True unless a subclass may have state that the inherited `snapshot` would leave out.

        That is the case if it adds attributes or overrides `apply`, but does not override `snapshot`.
        """
        return has_complete_snapshots(self, Counter, ("_value",))
