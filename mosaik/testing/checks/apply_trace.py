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
from mosaik.testing.checks.digest import digested, parts_of

__all__ = [
    "ASKED",
    "FILE",
    "Changed",
    "Part",
    "Step",
    "Trail",
    "read_changed",
    "read_trails",
    "trailed",
]

#: In the node's data directory; followed by the number of the run.
FILE: Final = "mosaik.trail."
#: Beside it: the questions that changed the machine.
ASKED: Final = "mosaik.asked"
#: So much of a command or an answer is written out,
_SHOWN: Final = 200
#: and so much of a part of the state, of which the first difference is looked for.
_STATE_SHOWN: Final = 4000


class Part(msgspec.Struct, frozen=True, array_like=True):
    """One part of a machine's state, such as an attribute.

    Attributes:
        digest: of what it was.
        shown: the same in words.
        opaque: classes of what is in it and could not be looked into: the digest says nothing of that.
    """

    digest: str
    shown: str
    opaque: tuple[str, ...] = ()


class Step(msgspec.Struct, frozen=True, array_like=True):
    """One command that was applied.

    Attributes:
        answered: a digest of the answer, or of the class of what was raised.
        state: the parts of the machine's state after it, by name; None within a batch that it applied
            at once.
        command, answer: in words.
        raised: the machine raised `answer` instead of answering.
    """

    index: int
    answered: str
    state: Mapping[str, Part] | None
    command: str
    answer: str
    raised: bool = False


class Changed(msgspec.Struct, frozen=True, array_like=True):
    """A question that changed the machine, which only commands may.

    Attributes:
        index: the last command before it; 0 without one.
        parts: of the state, that it changed.
        said: to whoever asked.
    """

    index: int
    parts: tuple[str, ...]
    said: str


_encode: Final = msgspec.json.Encoder().encode
_decode: Final = msgspec.json.Decoder(Step).decode
_decode_changed: Final = msgspec.json.Decoder(Changed).decode


class Trail(StateMachine[Any, Any, Any]):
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
        self._after: Mapping[str, Part] = self._state()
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
        after = self._state()
        parts = tuple(
            name for name in {**self._after, **after} if after.get(name) != self._after.get(name)
        )
        if parts:
            said = f"query() changed {', '.join(parts)} when it was asked {_shown(query)}; only apply() may"
            # A client may go on after any error, so that nobody would hear of it.
            with (self._data_dir / ASKED).open("ab", buffering=0) as file:
                file.write(_encode(Changed(self._index, parts, said)) + b"\n")
            raise ValueError(said)

    def reset(self) -> None:
        self._machine.reset()
        self._after = self._state()
        self._index = 0
        if self._file is not None:
            self._file.close()
            self._file = None

    def apply(self, command: Any, context: ApplyContext) -> Any:
        shown = _shown(command)  # before the machine may change it
        try:
            result = self._machine.apply(command, context)
        except Exception as error:  # it is the application's, and goes on to whoever applies
            self._write(shown, context, error, self._state(), raised=True)
            raise
        self._write(shown, context, result, self._state())
        return result

    def _state(self) -> Mapping[str, Part]:
        state: dict[str, Part] = {}
        for name, part in parts_of(self._machine).items():
            digest, opaque = digested(part)
            state[name] = Part(digest, _shown(part, _STATE_SHOWN), opaque)
        return state

    def _write(
        self,
        command: str,
        context: ApplyContext,
        result: Any,
        state: Mapping[str, Part] | None,
        *,
        raised: bool = False,
    ) -> None:
        if self._file is None:
            number = len(_files(self._data_dir)) + 1
            self._file = (self._data_dir / f"{FILE}{number}").open("xb", buffering=0)
        # What an error says may hold an address; its class is what counts.
        answered, _ = digested(type(result) if raised else result)
        self._index = context.cursor.index
        step = Step(self._index, answered, state, command, _shown(result), raised)
        self._file.write(_encode(step) + b"\n")
        if state is not None:
            self._after = state


class _BatchTrail(Trail):
    """The trail of a machine that applies batches at once: its state is known after each of them."""

    def apply_batch(self, commands: Sequence[tuple[Any, ApplyContext]]) -> list[Any]:
        shown = [(_shown(command), context) for command, context in commands]
        try:
            results = self._machine.apply_batch(commands)
        except Exception as error:  # as above
            # Nobody knows at which of them; that the others answered the first one shows where to look.
            self._write(*shown[0], error, self._state(), raised=True)
            raise
        last = len(commands) - 1
        for number, ((command, context), result) in enumerate(zip(shown, results, strict=True)):
            state = self._state() if number == last else None
            self._write(command, context, result, state)
        return results


def trailed(machine: StateMachine[Any, Any, Any], data_dir: str | os.PathLike[str]) -> Trail:
    """The machine, which keeps a trail in a node's data directory from now on.

    It goes by the machine's own name, as errors name the class of the machine that raised them.
    """
    at_once = type(machine).apply_batch is not StateMachine[Any, Any, Any].apply_batch
    kind = type(type(machine).__name__, (_BatchTrail if at_once else Trail,), {})
    return cast("type[Trail]", kind)(machine, data_dir)


def _shown(value: Any, length: int = _SHOWN) -> str:
    try:
        shown = repr(value)
    except Exception:  # noqa: BLE001 - a class that cannot show itself is no reason to end a node
        return f"<{type(value).__qualname__}>"
    return shown if len(shown) <= length else f"{shown[:length]}…"


def _files(data_dir: Path) -> list[Path]:
    """Those of all runs, the first one first."""
    return sorted(data_dir.glob(f"{FILE}*"), key=lambda path: int(path.suffix[1:]))


def read_trails(data_dir: str | os.PathLike[str]) -> list[dict[int, Step]]:
    """What the machine of the node in this directory did, by index: for each of its runs, the last one last.

    A run begins with the node, and whenever it opens its store anew.
    """
    return [
        {step.index: step for step in map(_decode, _lines(path))} for path in _files(Path(data_dir))
    ]


def read_changed(data_dir: str | os.PathLike[str]) -> list[Changed]:
    """The questions that changed the machine of the node in this directory, in any of its runs."""
    path = Path(data_dir) / ASKED
    return list(map(_decode_changed, _lines(path))) if path.exists() else []


def _lines(path: Path) -> list[bytes]:
    # The last piece is empty, or a line that is being written, or never was to its end.
    return path.read_bytes().split(b"\n")[:-1]
