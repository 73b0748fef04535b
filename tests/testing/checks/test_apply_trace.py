"""Where replicas part: what a node's machine did, and what is said of the first difference."""

from __future__ import annotations

import contextlib
from collections import defaultdict
from pathlib import Path
from typing import Any

import pytest

from mosaik.machines import Counter, Map
from mosaik.machines.machine import ApplyContext
from mosaik.primitives.position import Cursor
from mosaik.testing.checks.agreement import first_difference
from mosaik.testing.checks.apply_trace import read_query_mutations, read_traces, trace_machine


def context(index: int) -> ApplyContext:
    return ApplyContext(Cursor(1, index), 0, b"")


def test_a_trail_is_written_for_each_command_and_begins_again_with_the_machine(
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


def test_a_batch_that_the_machine_applies_at_once_stays_one(tmp_path: Path) -> None:
    trace = trace_machine(Batched(), tmp_path)
    trace.apply_batch([(Counter.Increment(1), context(1)), (Counter.Increment(1), context(2))])
    (records,) = read_traces(tmp_path)
    assert [record.state is not None for record in records.values()] == [False, True]
    trace.reset()


class Refusing(Map[str, int]):
    def apply(self, command: Any, context: ApplyContext) -> Any:
        if context.cursor.index == 4:
            raise KeyError(command.key)
        return super().apply(command, context)


class RefusingBatches(Refusing):
    def apply_batch(self, commands: Any) -> list[Any]:
        return [self.apply(command, context) for command, context in commands]


@pytest.mark.parametrize(("machine", "index"), [(Refusing, 4), (RefusingBatches, 1)])
def test_what_a_machine_raises_is_in_its_trail_and_parts_it_from_the_others(
    tmp_path: Path, machine: type[Map[str, int]], index: int
) -> None:
    commands = [(Map.Insert(f"key-{i}", i), context(i)) for i in range(1, 6)]
    found: dict[str, Any] = {}
    for name, each in (("node-1", machine(str, int)), ("node-2", Map(str, int))):
        (tmp_path / name).mkdir()
        trace = trace_machine(each, tmp_path / name)
        assert type(trace).__name__ == type(each).__name__, "an error names the application's class"
        with contextlib.suppress(KeyError):
            trace.apply_batch(commands)
        (found[name],) = read_traces(tmp_path / name)
        trace.reset()
    difference = first_difference(found)
    assert difference is not None
    assert difference.index == index
    assert "node-1 raised KeyError('key-4')" in str(difference)
    assert "node-2 answered None" in str(difference)


class Careless(Counter):
    def __init__(self) -> None:
        super().__init__()
        self.seen = defaultdict[str, int](int)

    def query(self, query: Any) -> int:
        return super().query(query) + self.seen["nobody"]


def test_a_question_that_changes_the_machine_is_named(tmp_path: Path) -> None:
    trace = trace_machine(Careless(), tmp_path)
    trace.apply(Counter.Increment(1), context(1))
    with pytest.raises(ValueError, match=r"query\(\) changed seen when it was asked _Value"):
        trace.query(Counter.Value())
    trace.reset()


def test_a_question_that_changes_the_machine_is_kept_for_who_compares(tmp_path: Path) -> None:
    """Whoever asked may go on after any error."""
    assert read_query_mutations(tmp_path) == []
    trace = trace_machine(Careless(), tmp_path)
    trace.apply(Counter.Increment(1), context(3))
    with pytest.raises(ValueError, match="only apply"):
        trace.query(Counter.Value())
    (mutation,) = read_query_mutations(tmp_path)
    assert (mutation.index, mutation.parts) == (3, ("seen",))
    assert mutation.message == "query() changed seen when it was asked _Value(); only apply() may"
    trace.reset()


class Asking(Careless):
    def query(self, query: Any) -> int:
        super().query(query)
        raise LookupError("nobody")


def test_a_question_that_changes_the_machine_and_raises_is_named_too(tmp_path: Path) -> None:
    trace = trace_machine(Asking(), tmp_path)
    with pytest.raises(ValueError, match="changed seen"):
        trace.query(Counter.Value())
    trace.apply(Counter.Increment(1), context(1))
    with pytest.raises(LookupError):
        trace.query(Counter.Value())
    trace.reset()


class Emptying(Map[str, list[int]]):
    def apply(self, command: Any, context: ApplyContext) -> Any:
        command.value.clear()


class EmptyingBatches(Emptying):
    def apply_batch(self, commands: Any) -> list[Any]:
        return [self.apply(command, context) for command, context in commands]


@pytest.mark.parametrize("machine", [Emptying, EmptyingBatches])
def test_a_command_is_shown_as_it_was_given(tmp_path: Path, machine: type[Emptying]) -> None:
    trace = trace_machine(machine(str, list[int]), tmp_path)
    trace.apply_batch([(Map.Insert("a", [1, 2]), context(1))])
    assert read_traces(tmp_path)[0][1].command == "_Insert(key='a', value=[1, 2])"
    trace.reset()


class Unshown:
    def __repr__(self) -> str:
        raise RuntimeError("not now")


def test_a_state_that_cannot_be_shown_is_no_reason_to_fail(tmp_path: Path) -> None:
    machine = Counter()
    vars(machine).update(odd=Unshown(), long=list(range(1000)))
    trace = trace_machine(machine, tmp_path)
    trace.apply(Counter.Increment(5), context(3))
    (record,) = read_traces(tmp_path)[0].values()
    assert record.state is not None
    assert record.state["odd"].text == "<Unshown>"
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


def test_machines_that_agree_have_no_difference(tmp_path: Path) -> None:
    assert first_difference(traces(tmp_path, Map(str, int), Map(str, int))) is None


def test_the_first_state_that_differs_is_named(tmp_path: Path) -> None:
    found = first_difference(traces(tmp_path, Map(str, int), Forgetful(str, int)))
    assert found is not None
    assert found.index == 3
    assert "the replicas part at entry 3, _Insert(key='key-3', value=3)" in str(found)
    assert found.parts == ["_items"]
    assert "the answers agree, and the states differ in _items" in str(found)
    assert "node-0 answered None\n    _items = {'key-1': 1, 'key-2': 2, 'key-3': 3}" in str(found)
    assert "node-1 answered None\n    _items = {}" in str(found)


def test_a_command_that_one_replica_never_applied_is_named(tmp_path: Path) -> None:
    found = traces(tmp_path, Map(str, int), Map(str, int))
    last = found["node-1"].pop(5)
    assert first_difference(found) is None, "it may come to that one yet"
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
    """Has a lot in it, and one of them something at its end."""

    def apply(self, command: Any, context: ApplyContext) -> Any:
        self._items.update({f"early-{n}": n for n in range(50)})
        return super().apply(command, context)


class Late(Early):
    def apply(self, command: Any, context: ApplyContext) -> Any:
        result = super().apply(command, context)
        self._items["bonus"] = 1
        return result


def test_a_long_state_is_shown_from_where_it_differs(tmp_path: Path) -> None:
    found = str(first_difference(traces(tmp_path, Early(str, int), Late(str, int))))
    assert "_items = …'key-1': 1}\n" in found
    assert "_items = …'key-1': 1, 'bonus': 1}\n" in found


def test_the_first_answer_that_differs_is_named(tmp_path: Path) -> None:
    found = first_difference(traces(tmp_path, Map(str, int), Map(str, int), Wrong(str, int)))
    assert found is not None
    assert found.index == 4
    assert "node-2 answered 'wrong'" in str(found)
    assert "node-1 answered None" in str(found)
    assert "the answers differ\n" in str(found)
    assert not found.parts


class ForgetfulBatches(Forgetful):
    def apply_batch(self, commands: Any) -> list[Any]:
        return [self.apply(command, context) for command, context in commands]


def test_where_within_a_batch_they_parted_is_not_claimed_to_be_known(tmp_path: Path) -> None:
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
    # One at a time, the second one knows more; what they parted at is seen when the first one knows it too.
    assert [record.state is not None for record in found["node-0"].values()] == [
        *(True, False, False, True)
    ]
    difference = first_difference(found)
    assert difference is not None
    assert difference.index == 4
    assert "they may have parted since entry 2" in str(difference)


def test_one_that_is_behind_does_not_differ(tmp_path: Path) -> None:
    both = traces(tmp_path, Map(str, int), Map(str, int))
    del both["node-1"][5]
    assert first_difference(both) is None
