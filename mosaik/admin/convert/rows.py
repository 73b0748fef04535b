"""Convert the rows of a `Machine`, first in its snapshot and then in the effects of each later command.

Theory of operation
-------------------
The rows of attributes stay as they are. Of mosaik's own, four collections hold calls, whose times change.

That makes a timer smaller, and the head ``@timer_bytes`` has the size of all timers. So the converter
remembers how much each timer has lost for as long as it is set, and corrects that head wherever it is
written. The limit for all timers bounds this memory. In a snapshot, the head moves behind the timers. So do
the timers' failures, of which those without a timer are dropped.

The events of mosaik 0.12 name no classes, so they cannot be converted. No watch of a new cluster reaches them
anyway. A snapshot keeps only their revision, and effects only their keys.
"""

from collections.abc import Iterator
from typing import Any, Final

import msgspec
from msgspec import Raw
from msgspec.msgpack import decode, encode

from mosaik.admin.convert.old_formats import Inconvertible
from mosaik.admin.convert.tags import convert_result, require_tagged
from mosaik.admin.convert.times import Times
from mosaik.machines.machine.cells import HEADERS
from mosaik.machines.machine.declarations.definition import Definition
from mosaik.machines.machine.declarations.emitter import restore_events, snapshot_events
from mosaik.machines.machine.declarations.schedule import MAX_TIMER_COMMAND, TIMERS
from mosaik.machines.machine.evaluation.effects import CommandEffects, CommandStatus, encode_effects
from mosaik.machines.machine.rows.store import DEFINE, DELETE, PUT
from mosaik.machines.machine.sweeps.store import SWEEPS, Sweep
from mosaik.primitives.machine_spec import MachineSpec
from mosaik.schema.calls.retired import recorded_calls
from mosaik.schema.spec import contents_of
from mosaik.state_machine.protocol.events import EventHistory

_TIMER_BYTES: Final = "@timer_bytes"
_FAILURES: Final = "@timer_failures"
_TASKS: Final = "@tasks"
#: The head that told the tasks of mosaik 0.12 from those of 0.11.
_TASK_FORMAT: Final = "@task_format"
_TASK_CALLS: Final = ("@task_calls", "@task_commands")
_CONVERTED: Final = (TIMERS, SWEEPS, HEADERS, *_TASK_CALLS)
#: The status of a command that failed and left its idempotency key unused, as every failure does now.
_FAILED_KEY_UNUSED: Final = 4
_END_OF_ROWS: Final = encode(None)


class _Effects(msgspec.Struct, array_like=True):
    status: int
    result: bytes | bool | int | float | None
    changes: list[Raw]
    events: list[tuple[str, bytes]]


class _Target(msgspec.Struct, array_like=True):
    """The start of a change."""

    operation: int
    name: Any


class _Head(msgspec.Struct, array_like=True):
    name: str
    kind: int
    cell: Any
    count: int


_decode_columns: Final = msgspec.msgpack.Decoder(tuple[list[Raw], list[Raw], list[Raw]]).decode


class RowConverter:
    """The conversion of one log's rows under one spec. Pass the snapshot, and then all effects in order."""

    def __init__(self, spec: MachineSpec, definition: Definition | None = None) -> None:
        self._definition = definition
        self._times = Times(recorded_calls(spec))
        self._contents = contents_of(spec)
        #: The bytes that each timer has lost, by its sort key, and their sum.
        self._saved: dict[bytes, int] = {}
        self._saved_bytes = 0

    def snapshot(self, chunks: Iterator[bytes]) -> Iterator[bytes]:
        """Convert the chunks that follow the mark of a `Machine`."""
        timer_bytes: _Head | None = None
        failures_head: _Head | None = None
        failures: dict[bytes, tuple[Raw, Raw]] = {}
        failed: list[bytes] = []
        has_task_format = False
        chunks = restore_events(events := EventHistory(), chunks)
        events.clear(events.revision)
        yield from snapshot_events(events)
        # The heads are sorted by name, so the failures precede the timers, and the format the tasks.
        for chunk in chunks:
            if chunk == _END_OF_ROWS:
                break
            head = decode(chunk, type=_Head)
            columns = _columns_of(head, chunks)
            if head.name == _TIMER_BYTES:
                timer_bytes = head
            elif head.name == _FAILURES:
                failures_head = head
                for sort_keys, errors, attempts in map(_decode_columns, columns):
                    rows = zip(errors, attempts, strict=True)
                    failures.update(zip(map(decode, sort_keys), rows, strict=True))
            elif head.name == _TASK_FORMAT:
                has_task_format = True
            elif head.name == _TASKS and not has_task_format:
                raise Inconvertible(
                    "its tasks are still in the format of mosaik 0.11. Under 0.12.0, run `mosaik upgrade` "
                    "and `mosaik snapshot`, and back up again"
                )
            elif head.name in _CONVERTED:
                yield chunk
                for sort_keys, keys, values in map(decode, columns):
                    if head.name == TIMERS:
                        failed += [sort_key for sort_key in sort_keys if sort_key in failures]
                    pairs = zip(sort_keys, values, strict=True)
                    yield encode([sort_keys, keys, [self._value(head.name, *it) for it in pairs]])
            else:
                yield chunk
                yield from columns
        if timer_bytes is not None:
            timer_bytes.cell -= self._saved_bytes
            yield encode(timer_bytes)
        if failures_head is not None:
            failures_head.count = len(failed)
            yield encode(failures_head)
            yield from (encode([[each] for each in (it, *failures[it])]) for it in failed)
        yield _END_OF_ROWS

    def effects(self, encoded: bytes) -> bytes:
        """Convert the effects of the next command."""
        old = decode(encoded, type=_Effects)
        is_unused = old.status == _FAILED_KEY_UNUSED
        status = CommandStatus.FAILED if is_unused else CommandStatus(old.status)
        result = old.result
        if isinstance(result, bytes) and status is not CommandStatus.TOO_NEW:
            result = convert_result(result, self._definition)
        changes = [change for each in old.changes if (change := self._change(each)) is not None]
        events = [(key, encode(None)) for key, _ in old.events]
        return encode_effects(CommandEffects(status, result, changes, events))

    def _change(self, change: Raw) -> object:
        """Return a converted change, or None if it is dropped."""
        target = decode(change, type=_Target)
        if target.name == _TASK_FORMAT:
            return None
        if target.operation == PUT and target.name in _CONVERTED:
            _, name, sort_key, key, value = decode(change)
            return PUT, name, sort_key, key, self._value(name, sort_key, value)
        if target.operation == DELETE and target.name == TIMERS:
            self._saved_bytes -= self._saved.pop(decode(change)[2], 0)
        elif target.operation == DEFINE and target.name == _TIMER_BYTES:
            _, name, kind, size = decode(change)
            return DEFINE, name, kind, size - self._saved_bytes
        return change

    def _value(self, name: str, sort_key: Any, value: bytes) -> bytes:
        if name == HEADERS:
            require_tagged(value, self._contents)
            return value
        if name == SWEEPS:
            sweep = decode(value, type=Sweep)
            return encode(msgspec.structs.replace(sweep, then=self._times.in_call(sweep.then)))
        call = self._times.in_call(value)
        if name == TIMERS:
            self._note_timer(sort_key, len(call), len(value) - len(call))
        return call

    def _note_timer(self, sort_key: bytes, size: int, saved: int) -> None:
        if size > MAX_TIMER_COMMAND:
            raise Inconvertible(
                f"the timer {sort_key[8:].decode()!r:.100} has more than {MAX_TIMER_COMMAND >> 20} MiB. "
                "Under 0.12.0, let it fire or use `mosaik timer cancel`. Then run `mosaik snapshot`, and "
                "back up again"
            )
        if saved:
            self._saved[sort_key] = saved
            self._saved_bytes += saved


def _columns_of(head: _Head, chunks: Iterator[bytes]) -> Iterator[bytes]:
    """Yield the chunks that have the rows of a head."""
    count = 0
    while count < head.count:
        chunk = next(chunks, b"")
        count += len(_decode_columns(chunk)[0])
        yield chunk
