"""The comparison of the replicas' states, and its report."""

import pickle
from typing import Any

from mosaik.machines import Counter
from mosaik.testing import ReplicasDiffer
from mosaik.testing.checks.agreement import describe_state, find_difference
from tests.testing.processes.shop import Stock, StockV2


def counter(**attributes: Any) -> Counter:
    machine = Counter()
    vars(machine).update(attributes)
    return machine


def compare(*machines: Any) -> ReplicasDiffer | None:
    return find_difference(
        {f"node-{number}": describe_state(each, 7) for number, each in enumerate(machines, 1)}
    )


def test_equal_states_have_no_difference() -> None:
    assert compare(counter(items={"a": 1}), counter(items={"a": 1})) is None


def test_difference_shows_only_the_differing_parts_of_each_node() -> None:
    found = compare(counter(same=1, items=[1]), counter(same=1, items=[2]), counter(same=1))
    assert found is not None
    assert (found.index, found.parts) == (7, ["items"])
    assert str(found).splitlines()[:-1] == [
        "after entry 7, the replicas differ in items",
        "  node-1: items = [1]",
        "  node-2: items = [2]",
        "  node-3: items = missing",
    ]
    assert str(pickle.loads(pickle.dumps(found))) == str(found)


def test_long_state_is_shown_from_the_differing_item() -> None:
    early = list(range(5000))
    found = str(compare(counter(items=[*early, "a"]), counter(items=[*early, "b", *early])))
    first, second = found.splitlines()[1:3]
    assert first == "  node-1: items = …'a']"
    assert second.startswith("  node-2: items = …'b', 0, 1, ")
    assert second.endswith("…")


class FailingRepr:
    def __init__(self, value: int) -> None:
        self.value = value

    def __repr__(self) -> str:
        raise RuntimeError("not now")


def test_state_with_failing_repr_is_still_compared() -> None:
    found = compare(counter(odd=FailingRepr(1)), counter(odd=FailingRepr(2)))
    assert "node-1: odd = <FailingRepr>" in str(found)


def test_states_are_compared_only_within_a_version() -> None:
    old, new, wrong = Stock(), StockV2(), StockV2()
    vars(old)["extra"] = vars(wrong)["extra"] = 1
    assert compare(old, new) is None
    found = compare(old, new, wrong)
    assert found is not None
    assert found.parts == ["extra"]
