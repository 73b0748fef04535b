"""What a node's state machine did at each entry, for finding where replicas part.

A `Trail` stands in front of a machine in a node that a test started, and writes a line for each command:
its index, what it was, what it was answered or what was raised, and a digest of the state after it. Machines
that depend on nothing but the log write the same lines everywhere, and again whenever they begin anew. So
each run has a file of its own, and is compared with the node's earlier ones, too.
"""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, BinaryIO, Final, cast

import msgspec

from mosaik.machines.machine import ApplyContext, StateMachine
from mosaik.primitives.ids import Digest
from mosaik.testing.checks.digest import digest_with_opaque, parts_of

__all__ = [
    "MUTATIONS_FILE",
    "TRACE_FILE_PREFIX",
    "PartSnapshot",
    "QueryMutation",
    "TraceRecord",
    "TracingMachine",
    "read_query_mutations",
    "read_traces",
    "trace_machine",
]

#: In the node's data directory; followed by the number of the run.
TRACE_FILE_PREFIX: Final = "mosaik.trail."
#: Beside it: the questions that changed the machine.
MUTATIONS_FILE: Final = "mosaik.asked"
#: So much of a command or an answer is written out,
_MAX_SHOWN: Final = 200
#: and so much of a part of the state, of which the first difference is looked for.
_MAX_STATE_SHOWN: Final = 4000


class PartSnapshot(msgspec.Struct, frozen=True, array_like=True):
    """One part of a machine's state, such as an attribute.

    Attributes:
        digest: of what it was.
        shown: the same in words.
        opaque: classes of what is in it and could not be looked into: the digest says nothing of that.
    """

    digest: str
    text: str
    opaque: tuple[str, ...] = ()


class TraceRecord(msgspec.Struct, frozen=True, array_like=True):
    """One command that was applied.

    Attributes:
        answered: a digest of the answer, or of the class of what was raised.
        state: the parts of the machine's state after it, by name; None within a batch that it applied
            at once.
        command, answer: in words.
        raised: the machine raised `answer` instead of answering.
    """

    index: int
    result_digest: str
    state: Mapping[str, PartSnapshot] | None
    command: str
    result: str
    raised: bool = False


class QueryMutation(msgspec.Struct, frozen=True, array_like=True):
    """A question that changed the machine, which only commands may.

    Attributes:
        index: the last command before it; 0 without one.
        parts: of the state, that it changed.
        said: to whoever asked.
    """

    index: int
    parts: tuple[str, ...]
    message: str


_encode: Final = msgspec.json.Encoder().encode
_decode: Final = msgspec.json.Decoder(TraceRecord).decode
_decode_mutation: Final = msgspec.json.Decoder(QueryMutation).decode


class TracingMachine(StateMachine[Any, Any, Any]):
    """A machine that keeps a trail, and is otherwise the one behind it; `trailed` makes it.

    Args:
        machine: that one.
        data_dir: where the trail is written.
    """

    def __init__(
        self, machine: StateMachine[Any, Any, Any], data_dir: str | os.PathLike[str]
    ) -> None:
        self._machine: Final = machine
        self._data_dir: Final = Path(data_dir)
        self._file: BinaryIO | None = None
        self._last_state: Mapping[str, PartSnapshot] = self._snapshot_state()
        self._index = 0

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

    def query(self, query: Any) -> Any:
        """The machine's answer.

        Raises:
            ValueError: the question changed the machine, which would part this replica from the others. They
                would only be seen to differ at the next command, which has nothing to do with it.
        """
        try:
            return self._machine.query(query)
        finally:
            self._require_unchanged(query)

    def _require_unchanged(self, query: Any) -> None:
        after = self._snapshot_state()
        parts = tuple(
            name
            for name in {**self._last_state, **after}
            if after.get(name) != self._last_state.get(name)
        )
        if parts:
            message = f"query() changed {', '.join(parts)} when it was asked {_safe_repr(query)}; only apply() may"
            # A client may go on after any error, so that nobody would hear of it.
            with (self._data_dir / MUTATIONS_FILE).open("ab", buffering=0) as file:
                file.write(_encode(QueryMutation(self._index, parts, message)) + b"\n")
            raise ValueError(message)

    def reset(self) -> None:
        self._machine.reset()
        self._last_state = self._snapshot_state()
        self._index = 0
        if self._file is not None:
            self._file.close()
            self._file = None

    def apply(self, command: Any, context: ApplyContext) -> Any:
        text = _safe_repr(command)  # before the machine may change it
        try:
            result = self._machine.apply(command, context)
        except Exception as error:  # it is the application's, and goes on to whoever applies
            self._write(text, context, error, self._snapshot_state(), raised=True)
            raise
        self._write(text, context, result, self._snapshot_state())
        return result

    def _snapshot_state(self) -> Mapping[str, PartSnapshot]:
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
        if self._file is None:
            number = len(_trace_files(self._data_dir)) + 1
            self._file = (self._data_dir / f"{TRACE_FILE_PREFIX}{number}").open("xb", buffering=0)
        # What an error says may hold an address; its class is what counts.
        result_digest, _ = digest_with_opaque(type(result) if raised else result)
        self._index = context.cursor.index
        record = TraceRecord(self._index, result_digest, state, command, _safe_repr(result), raised)
        self._file.write(_encode(record) + b"\n")
        if state is not None:
            self._last_state = state


class _BatchTracingMachine(TracingMachine):
    """The trail of a machine that applies batches at once: its state is known after each of them."""

    def apply_batch(self, commands: Sequence[tuple[Any, ApplyContext]]) -> list[Any]:
        text = [(_safe_repr(command), context) for command, context in commands]
        try:
            results = self._machine.apply_batch(commands)
        except Exception as error:  # as above
            # Nobody knows at which of them; that the others answered the first one shows where to look.
            self._write(*text[0], error, self._snapshot_state(), raised=True)
            raise
        last = len(commands) - 1
        for number, ((command, context), result) in enumerate(zip(text, results, strict=True)):
            state = self._snapshot_state() if number == last else None
            self._write(command, context, result, state)
        return results


def trace_machine(
    machine: StateMachine[Any, Any, Any], data_dir: str | os.PathLike[str]
) -> TracingMachine:
    """The machine, which keeps a trail in a node's data directory from now on.

    It goes by the machine's own name, as errors name the class of the machine that raised them.
    """
    overrides_batch = type(machine).apply_batch is not StateMachine[Any, Any, Any].apply_batch
    kind = type(
        type(machine).__name__, (_BatchTracingMachine if overrides_batch else TracingMachine,), {}
    )
    return cast("type[TracingMachine]", kind)(machine, data_dir)


def _safe_repr(value: Any, length: int = _MAX_SHOWN) -> str:
    try:
        text = repr(value)
    except Exception:  # noqa: BLE001 - a class that cannot show itself is no reason to end a node
        return f"<{type(value).__qualname__}>"
    return text if len(text) <= length else f"{text[:length]}…"


def _trace_files(data_dir: Path) -> list[Path]:
    """Those of all runs, the first one first."""
    return sorted(data_dir.glob(f"{TRACE_FILE_PREFIX}*"), key=lambda path: int(path.suffix[1:]))


def read_traces(data_dir: str | os.PathLike[str]) -> list[dict[int, TraceRecord]]:
    """What the machine of the node in this directory did, by index: for each of its runs, the last one last.

    A run begins with the node, and whenever it opens its store anew.
    """
    return [
        {record.index: record for record in map(_decode, _complete_lines(path))}
        for path in _trace_files(Path(data_dir))
    ]


def read_query_mutations(data_dir: str | os.PathLike[str]) -> list[QueryMutation]:
    """The questions that changed the machine of the node in this directory, in any of its runs."""
    path = Path(data_dir) / MUTATIONS_FILE
    return list(map(_decode_mutation, _complete_lines(path))) if path.exists() else []


def _complete_lines(path: Path) -> list[bytes]:
    # The last piece is empty, or a line that is being written, or never was to its end.
    return path.read_bytes().split(b"\n")[:-1]
