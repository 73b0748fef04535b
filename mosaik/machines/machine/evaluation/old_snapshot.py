"""Converting a snapshot that mosaik 0.9 took of a `Machine` to rows.

It has the timers if there are any, then the events as today, and then one stream of
`mosaik.machines.values.stream`. Each attribute that differs from its default is a chunk with its name,
followed by the chunks of its value. An empty name ends them.

The rows depend only on the values, so members that convert equal states have equal rows.
"""

from collections.abc import Iterator
from itertools import chain
from typing import Any, Final

from mosaik.errors import CodecError
from mosaik.machines.machine.declarations.emitter import restore_events
from mosaik.machines.machine.declarations.schedule import Timer, TimerChanges
from mosaik.machines.machine.declarations.state import DeclaredState
from mosaik.machines.machine.evaluation.runner import MIGRATED, Runner
from mosaik.machines.machine.rows.store import DEFINE, VALUE
from mosaik.machines.values.stream import Reader, unpack
from mosaik.primitives.encoding.chunks import decode_records

_TIMERS: Final = b"\0timers"
_END: Final = b"\0"


def convert(runner: Runner, chunks: Iterator[bytes], version: int) -> None:
    """Replace the state with that of a snapshot at which ``version`` was in force, or raise `CodecError`."""
    runner.reset()
    timers = TimerChanges(runner.rows)
    if (first := next(chunks, b"")).startswith(_TIMERS):
        count = int(first.removeprefix(_TIMERS))
        for timer in chain.from_iterable(decode_records(chunks, Timer, count)):
            timers.stage(timer.key, timer)
    else:
        chunks = chain([first], chunks)
    runner.rows.apply(timers.changes())
    # 0.9 ran the hooks when it applied their entries, so none is due.
    runner.rows.apply([(DEFINE, MIGRATED, VALUE, version)])
    chunks = restore_events(runner.history, chunks)
    runner.rows = runner.rows_with(_read_attributes(runner.definition.state, chunks))
    if next(chunks, None) is not None:
        raise CodecError("it holds state that an override of snapshot() added to the attributes")


def _read_attributes(state: DeclaredState, chunks: Iterator[bytes]) -> dict[str, Any]:
    reader = Reader(state.classes)
    values: dict[str, Any] = {}
    for chunk in chunks:
        if chunk == _END:
            return values
        name = chunk.removesuffix(_END).decode(errors="replace")
        if name not in state.attributes:
            raise CodecError(f"it holds the attribute {name[:100]!r}, which the machine lacks")
        values[name] = reader.read(chain.from_iterable(map(unpack, chunks)))
    raise CodecError("it is incomplete")
