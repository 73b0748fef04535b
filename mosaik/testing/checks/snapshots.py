"""Check that a restored state machine behaves like one that applied every command."""

import reprlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice
from typing import Any, Final

from mosaik.encoding.codec import Codec
from mosaik.encoding.masking import declared, masked
from mosaik.errors import Rejected
from mosaik.machines.machine.base import runner_of
from mosaik.machines.machine.evaluation.budget import Budget
from mosaik.primitives.position import Cursor
from mosaik.state_machine.protocol.calls import preview
from mosaik.state_machine.protocol.concurrent_snapshots import is_concurrent
from mosaik.state_machine.protocol.internals import internals_of
from mosaik.state_machine.protocol.isolation import Isolation
from mosaik.state_machine.protocol.state_machine import ApplyContext, StateMachine
from mosaik.state_machine.values.table import unbounded_range
from mosaik.testing.checks.digest import digest_with_opaque, parts_of

type _Machine = StateMachine[Any, Any, Any]
#: The digest and the text of each result or part of the state, by its description.
type Observations = dict[str, tuple[str, str]]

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
    state. If `snapshot` is declared with `copies_state`, it also reads each snapshot as late as a
    node may: the first chunk at once, and the rest after all later commands. Define
    `__getstate__` to leave out attributes such as caches.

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
    script = Script(factory, list(commands), list(queries))
    if not script.length or snapshots < 2:
        raise ValueError("nothing to check: give at least one command and two snapshots")
    if not factory().supports_snapshots:
        raise SnapshotDiffers(
            f"{type(factory()).__name__} does not support snapshots. Override both snapshot() and "
            "restore(), also in a subclass that adds state or overrides apply()."
        )
    check_snapshots(script, snapshots)


def check_snapshots(script: Script, snapshots: int) -> None:
    """Implement `assert_snapshot_equivalent`, for a machine that supports snapshots."""
    for cut in sorted({step * script.length // (snapshots - 1) for step in range(snapshots)}):
        _check_cut(script, cut)


class Script:
    """A fixed list of commands and queries, which can be run on any number of new machines.

    Args:
        factory: Returns a new machine on each call.
        commands: The commands, in log order.
        queries: The queries that are part of each observation.
        version: The version of a `StateMachine` that is in force from the start.
        times_ms: The log time of each command. By default they are one second apart.
    """

    def __init__(
        self,
        factory: Callable[[], _Machine],
        commands: Sequence[Any],
        queries: Sequence[Any] = (),
        *,
        version: int = 1,
        times_ms: Sequence[int] = (),
    ) -> None:
        self._factory = factory
        self._version = version
        self._times_ms = times_ms or range(_START_MS, _START_MS + 1000 * len(commands), 1000)
        self._codec: Codec[Any] = Codec(factory().command_type)
        # Each machine decodes its own copy of a command, as on a node.
        self._commands = [self._codec.encode(command) for command in commands]
        self._names = [
            f"the result of command {index}, {preview(command)},"
            for index, command in enumerate(commands, 1)
        ]
        self._queries = queries
        self.length = len(commands)

    def __getstate__(self) -> dict[str, Any]:
        """Return the state to pickle, without the codec, which cannot be pickled."""
        return vars(self) | {"_codec": None}

    def __setstate__(self, state: dict[str, Any]) -> None:
        vars(self).update(state)
        self._codec = Codec(self._factory().command_type)

    def machine_after(self, count: int) -> _Machine:
        """Return a new machine that has applied the first `count` commands."""
        machine = self._factory()
        machine.reset()
        end = self._context(self.length, self._times_ms[-1] + 1000)
        internals_of(machine).set_query_context(lambda: end)
        if (runner := runner_of(machine)) is not None:
            runner.join(lambda: end, Budget)
        for version in range(2, self._version + 1):
            isolation_for(machine).run(machine.migrate, version)
        for index in range(1, count + 1):
            self._apply(machine, index)
        return machine

    def changes_state(self) -> bool:
        """Return True if any of the commands changes the state of a new machine."""
        machine = self.machine_after(0)
        initial = self._observe(machine, "")
        for index in range(1, self.length + 1):
            self._apply(machine, index)
            if first_difference(initial, self._observe(machine, "")):
                return True
        return False

    def finish(self, machine: _Machine, cut: int) -> Observations:
        """Apply the commands after the first `cut` ones to a machine, and return what can be compared.

        That is each command's result, and the attributes and query results before and after the commands.
        """
        seen = self._observe(machine, "")
        for index in range(cut + 1, self.length + 1):
            name, result = self._names[index - 1], self._apply(machine, index)
            seen[name] = _describe(name, result)
        return seen | self._observe(machine, " after the last command")

    def _apply(self, machine: _Machine, index: int) -> Any:
        command = self._codec.decode(self._commands[index - 1])
        context = self._context(index, self._times_ms[index - 1])
        return isolation_for(machine).run(_result_of, machine, command, context)

    def _context(self, index: int, time_ms: int) -> ApplyContext:
        return ApplyContext(Cursor(1, index), time_ms, bytes(32), version=self._version)

    def _observe(self, machine: _Machine, when: str) -> Observations:
        values = {f"the attribute {name}{when}": part for name, part in parts_of(machine).items()}
        for query in self._queries:
            values[f"the result of {query!r}{when}"] = Isolation().run(_answer_of, machine, query)
        return {name: _describe(name, value) for name, value in values.items()}


def isolation_for(machine: _Machine) -> Isolation:
    """Return the context in which a new group would run the machine's code."""
    isolation = Isolation()
    if runner_of(machine) is None:
        isolation.set(unbounded_range, "removes nothing")
    return isolation


def _result_of(machine: _Machine, command: Any, context: ApplyContext) -> Any:
    if (runner := runner_of(machine)) is None:
        (result,) = machine.apply_batch([(command, context)])
        return result
    try:
        return runner.execute(command, context)
    except Rejected as rejection:
        return rejection


def _answer_of(machine: _Machine, query: Any) -> Any:
    try:
        return machine.query(query)
    except (Rejected, LookupError) as error:  # What a query asks for may not exist yet.
        return error


def first_difference(expected: Observations, actual: Observations) -> str:
    """Describe the first result or attribute that differs between two runs, or return an empty string."""
    for name in {**expected, **actual}:
        (digest, text), (other_digest, other_text) = (
            each.get(name, ("", "missing")) for each in (expected, actual)
        )
        if digest != other_digest:
            return f"{name} is {other_text} instead of {text}"
    return ""


def _check_cut(script: Script, cut: int) -> None:
    """Check the snapshot that is taken after `cut` commands."""
    expected = script.finish(script.machine_after(cut), cut)

    def require_same(machine: _Machine, problem: str) -> None:
        if difference := first_difference(expected, script.finish(machine, cut)):
            raise SnapshotDiffers(
                f"{problem}. With a snapshot after {cut} of {script.length} commands, {difference}"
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
    if not is_concurrent(source.snapshot):
        return

    problem = "snapshot() does not copy the state before its first chunk, despite @copies_state"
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


def _describe(name: str, value: Any) -> tuple[str, str]:
    digest, opaque = digest_with_opaque(value)
    if opaque:
        raise ValueError(
            f"{name} holds a {', a '.join(opaque)}, which cannot be compared. Define "
            "__getstate__() to return its contents or to leave it out."
        )
    return digest, _repr.repr(masked(value, declared()))
