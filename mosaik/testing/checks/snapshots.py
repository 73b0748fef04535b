"""Check that a restored state machine behaves like one that applied every command."""

from __future__ import annotations

import reprlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice
from typing import Any, Final, TypeAlias

from mosaik.encoding.codec import Codec
from mosaik.encoding.masking import declared, masked
from mosaik.errors import Rejected
from mosaik.machines.machine.base import runner_of
from mosaik.machines.machine.evaluation.budget import Budget
from mosaik.primitives.position import Cursor
from mosaik.state_machine.protocol.calls import preview
from mosaik.state_machine.protocol.internals import internals_of
from mosaik.state_machine.protocol.isolation import Isolation
from mosaik.state_machine.protocol.state_machine import ApplyContext, StateMachine
from mosaik.testing.checks.digest import digest_with_opaque, parts_of

_Machine: TypeAlias = StateMachine[Any, Any, Any]
#: The digest and the text of each result or part of the state, by its description.
_Observations: TypeAlias = dict[str, tuple[str, str]]

#: The log time of the first command in milliseconds. Each further command is one second later.
_START_MS: Final = 1_700_000_000_000
_repr: Final = reprlib.Repr()
_repr.maxdict = _repr.maxlist = _repr.maxtuple = 20
_repr.maxstring = _repr.maxother = 200


class SnapshotDiffers(AssertionError):
    """A restored state machine differs from one that applied every command."""


def assert_snapshot_equivalent(
    factory: Callable[[], StateMachine[Any, Any, Any]],
    commands: Iterable[Any],
    queries: Iterable[Any] = (),
    *,
    snapshots: int = 20,
) -> None:
    """Assert that restoring a snapshot is equivalent to applying the commands before it.

    Each snapshot is restored into an empty machine and into one that has a state already. The check
    compares the attributes, the results of the queries and of the later commands, and the final
    state. It also reads each snapshot as late as a node may: the first chunk at once, and the rest
    after all later commands. Define `__getstate__` to leave out attributes such as caches.

    Args:
        factory: Returns a new machine on each call.
        commands: Commands that reach every part of the state. Include some that modify or remove
            what earlier ones added.
        queries: Queries to compare.
        snapshots: The maximum number of points at which a snapshot is taken, at least 2. They are
            spread evenly from before the first command to after the last.

    Raises:
        SnapshotDiffers: The machine has no snapshots, or a snapshot is incomplete, is changed by
            later commands, or is not restored exactly.
        ValueError: There is no command, or the state contains an object that cannot be compared.
    """
    script = _Script(factory, list(commands), list(queries))
    if not script.length or snapshots < 2:
        raise ValueError("nothing to check: give at least one command and two snapshots")
    if not factory().supports_snapshots:
        raise SnapshotDiffers(
            f"{type(factory()).__name__} does not support snapshots. Override both snapshot() and "
            "restore(), also in a subclass that adds state or overrides apply()."
        )
    for cut in sorted({step * script.length // (snapshots - 1) for step in range(snapshots)}):
        _check_cut(script, cut)


class _Script:
    """The commands and queries, which it runs on any number of machines."""

    def __init__(
        self, factory: Callable[[], _Machine], commands: Sequence[Any], queries: Sequence[Any]
    ) -> None:
        self._factory = factory
        self._codec: Codec[Any] = Codec(factory().command_type)
        # Each machine decodes its own copy of a command, as on a node.
        self._commands = [self._codec.encode(command) for command in commands]
        self._queries = queries
        self.length = len(commands)

    def machine_after(self, count: int) -> _Machine:
        """Return a new machine that has applied the first `count` commands."""
        machine = self._factory()
        machine.reset()
        end = ApplyContext(Cursor(1, self.length), _START_MS + 1000 * self.length, bytes(32))
        internals_of(machine).set_query_context(lambda: end)
        if (runner := runner_of(machine)) is not None:
            runner.join(lambda: end, Budget)
        self._apply(machine, 0, count)
        return machine

    def finish(self, machine: _Machine, cut: int) -> _Observations:
        """Observe a machine, apply the commands from `cut` on, and observe it again."""
        return {
            **self._observe(machine, ""),
            **self._apply(machine, cut, self.length),
            **self._observe(machine, " after the last command"),
        }

    def _apply(self, machine: _Machine, start: int, end: int) -> _Observations:
        results: _Observations = {}
        for index, encoded in enumerate(self._commands[start:end], start + 1):
            command = self._codec.decode(encoded)
            name = f"the result of command {index}, {preview(command)},"
            context = ApplyContext(Cursor(1, index), _START_MS + 1000 * (index - 1), bytes(32))
            result = Isolation().run(_result_of, machine, command, context)
            results[name] = _describe(name, result)
            _modify(result)
        return results

    def _observe(self, machine: _Machine, when: str) -> _Observations:
        values = {f"the attribute {name}{when}": part for name, part in parts_of(machine).items()}
        for query in self._queries:
            values[f"the result of {query!r}{when}"] = Isolation().run(machine.query, query)
        return {name: _describe(name, value) for name, value in values.items()}


def _result_of(machine: _Machine, command: Any, context: ApplyContext) -> Any:
    if (runner := runner_of(machine)) is None:
        (result,) = machine.apply_batch([(command, context)])
        return result
    try:
        return runner.execute(command, context)
    except Rejected as rejection:
        return rejection


def _check_cut(script: _Script, cut: int) -> None:
    """Check the snapshot that is taken after `cut` commands."""
    expected = script.finish(script.machine_after(cut), cut)

    def require_same(machine: _Machine, problem: str) -> None:
        actual = script.finish(machine, cut)
        for name in {**expected, **actual}:
            (digest, text), (other_digest, other_text) = (
                each.get(name, ("", "missing")) for each in (expected, actual)
            )
            if digest != other_digest:
                raise SnapshotDiffers(
                    f"{problem}. With a snapshot after {cut} of {script.length} commands, {name} "
                    f"is {other_text} instead of {text}"
                )

    def restore(chunks: Sequence[bytes], applied: int) -> _Machine:
        machine = script.machine_after(applied)
        machine.restore(iter(chunks))
        return machine

    require_same(script.machine_after(cut), "apply() is not deterministic")
    source = script.machine_after(cut)
    chunks = _take(iter(source.snapshot()))
    require_same(source, "snapshot() modifies the machine")
    require_same(restore(chunks, 0), "snapshot() or restore() loses part of the state")
    require_same(restore(chunks, script.length), "restore() keeps part of the previous state")

    problem = "snapshot() does not copy the state before its first chunk"
    source = script.machine_after(cut)
    remaining = iter(source.snapshot())
    chunks = _take(islice(remaining, 1))
    script.finish(source, cut)
    try:
        restored = restore(chunks + _take(remaining), 0)
    except Exception as error:  # for example, a dict changed size during iteration
        raise SnapshotDiffers(
            f"{problem}. A snapshot after {cut} of {script.length} commands fails with {error!r}"
        ) from error
    require_same(restored, problem)


def _take(chunks: Iterator[object]) -> list[bytes]:
    taken: list[bytes] = []
    for chunk in chunks:
        if not isinstance(chunk, bytes):
            raise SnapshotDiffers(f"snapshot() must yield bytes, not {type(chunk).__name__}")
        taken.append(chunk)
    return taken


def _modify(result: Any) -> None:
    """Modify a result as its caller may, which shows if the machine or a snapshot still holds it."""
    if type(result) in (list, dict, set, bytearray):
        result.clear()


def _describe(name: str, value: Any) -> tuple[str, str]:
    digest, opaque = digest_with_opaque(value)
    if opaque:
        raise ValueError(
            f"{name} holds a {', a '.join(opaque)}, which cannot be compared. Define "
            "__getstate__() to return its contents or to leave it out."
        )
    return digest, _repr.repr(masked(value, declared()))
