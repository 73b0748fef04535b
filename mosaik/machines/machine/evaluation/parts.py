"""Divide the changes and events of a migration among several log entries."""

from collections.abc import Iterator
from typing import Any, Final

from msgspec import Raw

from mosaik.encoding.chunks import drain
from mosaik.encoding.size import size_against
from mosaik.errors import CodecError
from mosaik.machines.machine.evaluation.budget import Budget
from mosaik.machines.machine.evaluation.effects import CommandEffects, CommandStatus, encode_effects

#: A part ends with the change that takes it to this size. A member applies it in a few milliseconds.
_PART_BYTES: Final = 128 << 10
#: Limit: One row that `migrate` writes
#: Value: {_MAX_ROW_BYTES:size}
#: Beyond it: The migration fails, and the old version stays in force.
#: Warning: `migration_failed`, afterwards
#: Remedy: Make the attribute a `dict` or a `Table`.
#: Note: A `Machine`'s `migrate` method has no time limit, and its changes may fill several log entries.
#:     Commands wait for the migration, up to their timeout.
_MAX_ROW_BYTES: Final = 12 << 20


def split_effects(effects: CommandEffects, budget: Budget) -> list[bytes]:
    """Move the effects into one or more encoded `CommandEffects`, each small enough for a log entry."""
    done = CommandStatus.SUCCEEDED
    parts = [
        encode_effects(CommandEffects(done, None, it)) for it in _batches(effects.changes, budget)
    ]
    parts += [
        encode_effects(CommandEffects(done, None, [], it))
        for it in _batches(effects.events, budget)
    ]
    return parts or [encode_effects(effects)]


def _batches(items: list[Any], budget: Budget) -> Iterator[list[Any]]:
    batch: list[Raw] = []
    size = 0
    for item in drain(items):
        least = size_against(item, _MAX_ROW_BYTES)
        encoded = encode_effects(item) if least <= _MAX_ROW_BYTES else b""
        if (least := len(encoded) or least) > _MAX_ROW_BYTES:
            what = "the event" if isinstance(item[0], str) else "a row of"
            name = next(each for each in item if isinstance(each, str))
            raise CodecError(
                f"{what} {name!r:.100} takes at least {least:,} bytes, but the limit is "
                f"{_MAX_ROW_BYTES:,}. Spread it over the elements of a dict, a deque or a Table"
            )
        batch.append(Raw(encoded))
        size += len(encoded)
        if size >= _PART_BYTES:
            budget.check()
            yield batch
            batch, size = [], 0
    if batch:
        yield batch
