"""Apply traces, and the report of the first divergence between them."""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import Any

import pytest

from mosaik.machines import Counter, Map
from mosaik.machines.state_machine import ApplyContext
from mosaik.primitives.position import Cursor
from mosaik.testing.checks.agreement import first_difference
from mosaik.testing.checks.apply_trace import (
    RESTORED,
    read_traces,
    trace_machine,
)


def context(index: int) -> ApplyContext:
    return ApplyContext(Cursor(1, index), 0, b"")


def test_trace_records_each_command_and_starts_new_run_on_reset(
    tmp_path: Path,
) -> None:
    trace = trace_machine(Counter(), tmp_path)
    assert read_traces(tmp_path) == []
    assert trace.apply(Counter.Increment(5), context(3)) == 5
    assert trace.apply_batch(
        [(Counter.Increment(1), context(4)), (Counter.Increment(1), context(6))]
    ) == [6, 7]
    assert trace.query(Counter.Value()) == 7
    (records,) = read_traces(tmp_path)
    assert list(records) == [3, 4, 6]
    assert records[4].result == "6"
    assert "Increment" in records[4].command
    assert [list(record.state or ()) for record in records.values()] == [["_value"]] * 3
    assert [record.state["_value"].text for record in records.values() if record.state] == [
        "5",
        "6",
        "7",
    ]
    trace.reset()
    assert trace.apply(Counter.Increment(5), context(3)) == 5
    assert read_traces(tmp_path) == [records, {3: records[3]}]
    trace.reset()


class Batched(Counter):
    def apply_batch(self, commands: Any) -> list[Any]:
        return [self.apply(command, context) for command, context in commands]


def test_trace_records_state_only_at_end_of_apply_batch(tmp_path: Path) -> None:
    trace = trace_machine(Batched(), tmp_path)
    trace.apply_batch([(Counter.Increment(1), context(1)), (Counter.Increment(1), context(2))])
    (records,) = read_traces(tmp_path)
    assert [record.state is not None for record in records.values()] == [False, True]
    trace.reset()


class Raising(Map[str, int]):
    def apply(self, command: Any, context: ApplyContext) -> Any:
        if context.cursor.index == 4:
            raise KeyError(command.key)
        return super().apply(command, context)


class RaisingBatches(Raising):
    def apply_batch(self, commands: Any) -> list[Any]:
        return [self.apply(command, context) for command, context in commands]


@pytest.mark.parametrize(("machine", "index"), [(Raising, 4), (RaisingBatches, 1)])
def test_exception_from_apply_is_traced_and_reported_as_divergence(
    tmp_path: Path, machine: type[Map[str, int]], index: int
) -> None:
    commands = [(Map.Insert(f"key-{i}", i), context(i)) for i in range(1, 6)]
    found: dict[str, Any] = {}
    for name, each in (("node-1", machine(str, int)), ("node-2", Map(str, int))):
        (tmp_path / name).mkdir()
        trace = trace_machine(each, tmp_path / name)
        assert type(trace).__name__ == type(each).__name__, (
            "errors must name the application's class"
        )
        with contextlib.suppress(KeyError):
            trace.apply_batch(commands)
        (found[name],) = read_traces(tmp_path / name)
        trace.reset()
    difference = first_difference(found)
    assert difference is not None
    assert difference.index == index
    assert "node-1 raised KeyError('key-4')" in str(difference)
    assert "node-2 returned None" in str(difference)


class Emptying(Map[str, list[int]]):
    def apply(self, command: Any, context: ApplyContext) -> Any:
        command.value.clear()


class EmptyingBatches(Emptying):
    def apply_batch(self, commands: Any) -> list[Any]:
        return [self.apply(command, context) for command, context in commands]


@pytest.mark.parametrize("machine", [Emptying, EmptyingBatches])
def test_trace_shows_command_before_apply_modifies_it(
    tmp_path: Path, machine: type[Emptying]
) -> None:
    trace = trace_machine(machine(str, list[int]), tmp_path)
    trace.apply_batch([(Map.Insert("a", [1, 2]), context(1))])
    assert read_traces(tmp_path)[0][1].command == "_Insert(key='a', value=[1, 2])"
    trace.reset()


class FailingRepr:
    def __repr__(self) -> str:
        raise RuntimeError("not now")


def test_trace_tolerates_failing_and_long_repr(tmp_path: Path) -> None:
    machine = Counter()
    vars(machine).update(odd=FailingRepr(), long=list(range(1000)))
    trace = trace_machine(machine, tmp_path)
    trace.apply(Counter.Increment(5), context(3))
    (record,) = read_traces(tmp_path)[0].values()
    assert record.state is not None
    assert record.state["odd"].text == "<FailingRepr>"
    assert record.state["long"].text.endswith("…")
    trace.reset()


def traces(tmp_path: Path, *machines: Any) -> dict[str, dict[int, Any]]:
    found: dict[str, dict[int, Any]] = {}
    for number, machine in enumerate(machines):
        directory = tmp_path / str(number)
        directory.mkdir()
        trace = trace_machine(machine, directory)
        for index in range(1, 6):
            trace.apply(Map.Insert(f"key-{index}", index), context(index))
        (found[f"node-{number}"],) = read_traces(directory)
        trace.reset()
    return found


class Forgetful(Map[str, int]):
    def apply(self, command: Any, context: ApplyContext) -> Any:
        result = super().apply(command, context)
        if context.cursor.index == 3:
            self._items.clear()
        return result


class Wrong(Map[str, int]):
    def apply(self, command: Any, context: ApplyContext) -> Any:
        result = super().apply(command, context)
        return result if context.cursor.index != 4 else "wrong"


def test_first_difference_is_none_for_equal_traces(tmp_path: Path) -> None:
    assert first_difference(traces(tmp_path, Map(str, int), Map(str, int))) is None


def test_first_difference_reports_first_differing_state(tmp_path: Path) -> None:
    found = first_difference(traces(tmp_path, Map(str, int), Forgetful(str, int)))
    assert found is not None
    assert found.index == 3
    assert "the replicas diverge at entry 3, _Insert(key='key-3', value=3)" in str(found)
    assert found.parts == ["_items"]
    assert "the results agree, and the states differ in _items" in str(found)
    assert "node-0 returned None\n    _items = {'key-1': 1, 'key-2': 2, 'key-3': 3}" in str(found)
    assert "node-1 returned None\n    _items = {}" in str(found)


def test_first_difference_reports_skipped_command(tmp_path: Path) -> None:
    found = traces(tmp_path, Map(str, int), Map(str, int))
    last = found["node-1"].pop(5)
    assert first_difference(found) is None, "the node may only be lagging"
    difference = first_difference(found, {"node-1": 5})
    assert difference is not None
    assert difference.index == 5
    assert "node-1 never applied entry 5, _Insert(key='key-5', value=5)" in str(difference)
    found["node-1"][5] = last
    del found["node-1"][2]
    difference = first_difference(found)
    assert difference is not None
    assert difference.index == 2


class Early(Map[str, int]):
    """A machine with a long state, to which `Late` adds one item at the end."""

    def apply(self, command: Any, context: ApplyContext) -> Any:
        self._items.update({f"early-{n}": n for n in range(50)})
        return super().apply(command, context)


class Late(Early):
    def apply(self, command: Any, context: ApplyContext) -> Any:
        result = super().apply(command, context)
        self._items["bonus"] = 1
        return result


def test_first_difference_shows_long_state_from_differing_item(tmp_path: Path) -> None:
    found = str(first_difference(traces(tmp_path, Early(str, int), Late(str, int))))
    assert "_items = …'key-1': 1}\n" in found
    assert "_items = …'key-1': 1, 'bonus': 1}\n" in found


def test_first_difference_reports_first_differing_result(tmp_path: Path) -> None:
    found = first_difference(traces(tmp_path, Map(str, int), Map(str, int), Wrong(str, int)))
    assert found is not None
    assert found.index == 4
    assert "node-2 returned 'wrong'" in str(found)
    assert "node-1 returned None" in str(found)
    assert "the results differ\n" in str(found)
    assert not found.parts


class ForgetfulBatches(Forgetful):
    def apply_batch(self, commands: Any) -> list[Any]:
        return [self.apply(command, context) for command, context in commands]


def test_first_difference_reports_range_for_divergence_inside_batch(tmp_path: Path) -> None:
    found: dict[str, Any] = {}
    for number, machine in enumerate((ForgetfulBatches(str, int), Map(str, int))):
        directory = tmp_path / str(number)
        directory.mkdir()
        trace = trace_machine(machine, directory)
        for first in (1, 2):
            indices = range(first, 3 * first - 1)
            trace.apply_batch([(Map.Insert(f"{i}", i), context(i)) for i in indices])
        (found[f"node-{number}"],) = read_traces(directory)
        trace.reset()
    # The batching machine's state is known only at the end of each batch, so the divergence shows
    # there.
    assert [record.state is not None for record in found["node-0"].values()] == [
        *(True, False, False, True)
    ]
    difference = first_difference(found)
    assert difference is not None
    assert difference.index == 4
    assert "the divergence may begin at entry 2" in str(difference)


def test_first_difference_ignores_lagging_replica(tmp_path: Path) -> None:
    both = traces(tmp_path, Map(str, int), Map(str, int))
    del both["node-1"][5]
    assert first_difference(both) is None


def counter_trace(directory: Path, indices: list[int], restored: int | None = None) -> Any:
    """Return the trace of a counter that is restored to a value and then adds 1 at each index."""
    directory.mkdir()
    trace = trace_machine(Counter(), directory)
    if restored is not None:
        source = Counter()
        source.apply(Counter.Reset(restored), context(1))
        trace.restore(source.snapshot())
    for index in indices:
        trace.apply(Counter.Increment(), context(index))
    trace.reset()
    return read_traces(directory)[-1]


def test_trace_passes_snapshots_through_and_starts_new_run_on_restore(tmp_path: Path) -> None:
    machine = Counter()
    trace = trace_machine(machine, tmp_path)
    trace.apply(Counter.Increment(5), context(3))
    chunks = list(trace.snapshot())
    assert chunks == list(machine.snapshot())
    trace.apply(Counter.Increment(1), context(4))
    trace.restore(chunks)
    assert trace.query(Counter.Value()) == 5
    assert [list(run) for run in read_traces(tmp_path)] == [[3, 4], [RESTORED]]
    assert trace.supports_snapshots
    assert not trace_machine(Batched(), tmp_path).supports_snapshots
    trace.reset()


@pytest.mark.parametrize(
    ("restored", "indices", "problem"),
    [
        (2, [5, 6], None),
        (4, [], None),
        (7, [5, 6], "b restored a snapshot that differs from the state of a after entry 3"),
        (2, [6], "b restored a snapshot that differs from the state of a after entry 5"),
        (3, [], "b restored a snapshot that differs from the state of a after entry 6"),
        (1, [3, 6], "b never applied entry 5"),
    ],
)
def test_restored_run_is_compared_from_its_snapshot_on(
    tmp_path: Path, restored: int, indices: list[int], problem: str | None
) -> None:
    traces = {
        "a": counter_trace(tmp_path / "a", [2, 3, 5, 6]),
        "b": counter_trace(tmp_path / "b", indices, restored),
    }
    difference = first_difference(traces, {"a": 7, "b": 7})
    assert difference is None if problem is None else str(difference).startswith(problem)
