"""Trace what a node's state machine does at each entry, to find where replicas diverge.

In an instrumented cluster a `TracingMachine` wraps each node's state machine. It writes one line
per command: the index, the command, the result or exception, and a digest of the resulting state. A
deterministic machine writes the same lines on every node and on every replay. Each run therefore
has its own file, and is also compared with the node's earlier runs. A restore from a snapshot
begins a new run, whose first line holds the restored state. So does the start of a machine that
kept its own durable state.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, BinaryIO, Final, cast

import msgspec

from mosaik.errors import Rejected
from mosaik.machines.state_machine import ApplyContext, Internals, StateMachine, internals_of
from mosaik.primitives.hard_state import LogId
from mosaik.primitives.ids import Digest
from mosaik.testing.checks.digest import digest_with_opaque, parts_of

#: The name of a trace file in the node's data directory, without the number of the run.
TRACE_FILE_PREFIX: Final = "mosaik.trail."
#: The index under which a run records its restored state. A machine is not given the real index.
RESTORED: Final = 0
#: The maximum number of characters recorded of a command or a result.
_MAX_SHOWN: Final = 200
#: The same for a part of the state. It is larger so that the first difference can be located.
_MAX_STATE_SHOWN: Final = 4000


class PartSnapshot(msgspec.Struct, frozen=True, array_like=True):
    """One part of a state machine's state, usually an attribute, at one moment.

    Attributes:
        text: The value's truncated `repr`.
        opaque: The classes of objects in the value that the digest does not cover.
    """

    digest: str
    text: str
    opaque: tuple[str, ...] = ()


class TraceRecord(msgspec.Struct, frozen=True, array_like=True):
    """The record of one applied command. `command` and `result` are truncated `repr`s.

    Attributes:
        result_digest: The digest of the result, or of the exception's class.
        state: The parts of the state after the command, by name. None for all but the last command
            of an `apply_batch` call.
        version: The version of the machine's code.
        precedes_migration: Whether the state was migrated before the next command.
        failed: Whether it raised an exception other than `Rejected`.
    """

    index: int
    result_digest: str
    state: Mapping[str, PartSnapshot] | None
    command: str
    result: str
    raised: bool = False
    version: int = 1
    precedes_migration: bool = False
    failed: bool = False


_encode: Final = msgspec.json.Encoder().encode
_decode: Final = msgspec.json.Decoder(TraceRecord).decode


class TracingMachine(StateMachine[Any, Any, Any]):
    """A state machine wrapper that traces every applied command. Create it with `trace_machine`."""

    def __init__(
        self, machine: StateMachine[Any, Any, Any], data_dir: str | os.PathLike[str]
    ) -> None:
        self._machine: Final = machine
        self._data_dir: Final = Path(data_dir)
        self._file: BinaryIO | None = None
        self._last_record: TraceRecord | None = None

    @property
    def command_type(self) -> Any:
        return self._machine.command_type

    @property
    def query_type(self) -> Any:
        return self._machine.query_type

    @property
    def result_type(self) -> Any:
        return self._machine.result_type

    def signature(self) -> Digest:
        return self._machine.signature()

    @property
    def version(self) -> int:
        return self._machine.version

    def _mosaik_internals(self) -> Internals:
        return internals_of(self._machine)._replace(apply_plain=None)  # It would bypass `apply`.

    def migrate(self, version: int) -> None:
        self._machine.migrate(version)
        self._on_migrated()

    def on_new_cluster(self, context: ApplyContext, origin: int) -> None:
        self._machine.on_new_cluster(context, origin)
        self._on_migrated()

    def _on_migrated(self) -> None:
        if self._last_record is not None:  # The later line for an index replaces the earlier one.
            self._append(msgspec.structs.replace(self._last_record, precedes_migration=True))

    def query(self, query: Any) -> Any:
        return self._machine.query(query)

    def reset(self) -> None:
        self._machine.reset()
        self._end_run()

    def traced_last_applied(self) -> LogId | None:
        """Stand in for `last_applied`, if the wrapped machine overrides that."""
        last = self._machine.last_applied()
        if last is not None:
            self._begin_run_with_state("last_applied()")
        return last

    @property
    def supports_snapshots(self) -> bool:
        return self._machine.supports_snapshots

    def snapshot(self) -> Iterable[bytes]:
        return self._machine.snapshot()

    def restore(self, chunks: Iterable[bytes]) -> None:
        self._machine.restore(chunks)
        self._begin_run_with_state("restore()")

    def _begin_run_with_state(self, source: str) -> None:
        self._end_run()
        self._append(TraceRecord(RESTORED, "", self._describe_state(), source, "None"))

    def _end_run(self) -> None:
        self._last_record = None
        if self._file is not None:
            self._file.close()
            self._file = None

    def apply(self, command: Any, context: ApplyContext) -> Any:
        text = _safe_repr(command)  # `apply` may modify the command.
        try:
            result = self._machine.apply(command, context)
        except Exception as error:  # Trace the application's error and pass it on.
            self._write(text, context, error, self._describe_state(), raised=True)
            raise
        self._write(text, context, result, self._describe_state())
        return result

    def _describe_state(self) -> Mapping[str, PartSnapshot]:
        state: dict[str, PartSnapshot] = {}
        for name, part in parts_of(self._machine).items():
            digest, opaque = digest_with_opaque(part)
            state[name] = PartSnapshot(digest, _safe_repr(part, _MAX_STATE_SHOWN), opaque)
        return state

    def _write(
        self,
        command: str,
        context: ApplyContext,
        result: Any,
        state: Mapping[str, PartSnapshot] | None,
        *,
        raised: bool = False,
    ) -> None:
        # An exception's message may contain a memory address, so only its class is compared.
        result_digest, _ = digest_with_opaque(type(result) if raised else result)
        index = context.cursor.index
        record = TraceRecord(index, result_digest, state, command, _safe_repr(result), raised)
        failed = raised and not isinstance(result, Rejected)
        self._append(msgspec.structs.replace(record, failed=failed))

    def _append(self, record: TraceRecord) -> None:
        if self._file is None:
            number = len(_trace_files(self._data_dir)) + 1
            self._file = (self._data_dir / f"{TRACE_FILE_PREFIX}{number}").open("xb", buffering=0)
        self._last_record = msgspec.structs.replace(record, version=self.version)
        self._file.write(_encode(self._last_record) + b"\n")


class _BatchTracingMachine(TracingMachine):
    """The wrapper for a machine that overrides `apply_batch`. Its state is known only between batches."""

    def apply_batch(self, commands: Sequence[tuple[Any, ApplyContext]]) -> list[Any]:
        text = [(_safe_repr(command), context) for command, context in commands]
        try:
            results = self._machine.apply_batch(commands)
        except Exception as error:  # Trace the application's error and pass it on.
            # The failing command is unknown. Blame the first, so that the report points at this
            # batch.
            self._write(*text[0], error, self._describe_state(), raised=True)
            raise
        last = len(commands) - 1
        for number, ((command, context), result) in enumerate(zip(text, results, strict=True)):
            state = self._describe_state() if number == last else None
            self._write(command, context, result, state)
        return list(results)


def trace_machine(
    machine: StateMachine[Any, Any, Any], data_dir: str | os.PathLike[str]
) -> TracingMachine:
    """Wrap a state machine so that it writes a trace into a node's data directory.

    The wrapper's class has the same name as the machine's, because errors name the class that
    raised.
    """
    overrides_batch = type(machine).apply_batch is not StateMachine[Any, Any, Any].apply_batch
    members: dict[str, object] = {"stop_on_exception": machine.stop_on_exception}
    if type(machine).last_applied is not StateMachine[Any, Any, Any].last_applied:
        members["last_applied"] = TracingMachine.traced_last_applied
    base = _BatchTracingMachine if overrides_batch else TracingMachine
    kind = type(type(machine).__name__, (base,), members)
    return cast("type[TracingMachine]", kind)(machine, data_dir)


def _safe_repr(value: Any, length: int = _MAX_SHOWN) -> str:
    try:
        text = repr(value)
    except Exception:  # noqa: BLE001 - a failing repr must not stop the node
        return f"<{type(value).__qualname__}>"
    return text if len(text) <= length else f"{text[:length]}…"


def _trace_files(data_dir: Path) -> list[Path]:
    """Return the trace files of all runs, oldest first."""
    return sorted(data_dir.glob(f"{TRACE_FILE_PREFIX}*"), key=lambda path: int(path.suffix[1:]))


def read_traces(data_dir: str | os.PathLike[str]) -> list[dict[int, TraceRecord]]:
    """Return the trace of each run of a node, oldest first, as records by log index.

    A new run begins when the node starts, reopens its store or restores a snapshot. A restored run
    also has a record at the index `RESTORED`.
    """
    return [
        {record.index: record for record in map(_decode, _complete_lines(path))}
        for path in _trace_files(Path(data_dir))
    ]


def _complete_lines(path: Path) -> list[bytes]:
    # The last piece is empty or an incomplete line.
    return path.read_bytes().split(b"\n")[:-1]
