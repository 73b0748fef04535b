"""A write through a second name is saved or refused, but never lost."""

import json
from collections import deque
from typing import Any

import pytest

from mosaik import Table
from tests.machines.machine.evaluation.replicas import Replicas


@pytest.mark.parametrize(
    ("row", "statement", "expected"),
    [
        ({1, 2}, "row -= self.items", {1}),
        ({1, 2}, "row &= self.items", {2}),
        ({1, 2}, "row |= self.items", {1, 2, 3}),
        ({1, 2}, "row ^= self.items", {1, 3}),
        ({1, 2}, "row = row - self.items", {1, 2}),
        (frozenset({1}), "row |= self.items", {1}),
        (deque([1]), "row += self.queue", deque([1, 4])),
        (deque([1]), "row = row + self.queue", deque([1])),
        ([1], "row += self.queue", [1, 4]),
    ],
)
def test_operator_with_a_view_on_its_right_modifies_the_left_as_in_python(
    row: Any, statement: str, expected: Any
) -> None:
    replicas = Replicas(row=(Any, row), items=(set[int], {2, 3}), queue=(deque[int], deque([4])))
    replicas.changes(f"row = self.row; {statement}")
    assert replicas.machine.row == expected


@pytest.mark.parametrize(("of", "empty"), [(set[int], set[int]()), (Table[int, int], {})])
def test_write_to_a_container_that_was_copied_by_its_assignment_fails(of: Any, empty: Any) -> None:
    replicas = Replicas(it=(of, empty))
    body = f"self.it = new = {empty}; new.update({{1: 1}})"
    assert "modify the attribute" in str(replicas.run(body).error)
    replicas.changes(f"{body}; self.it = new; self.it.update({{2: 2}})")
    assert sorted(replicas.machine.it) == [1, 2]


def test_json_with_str_as_its_default_refuses_a_dict_instead_of_quoting_it() -> None:
    replicas = Replicas(it=(dict[str, int], {"a": 1}))
    assert replicas.read(lambda self: str(self.it)) == "{'a': 1}"
    with pytest.raises(TypeError, match=r"copy\(\)"):
        replicas.read(lambda self: json.dumps(self.it, default=str))
