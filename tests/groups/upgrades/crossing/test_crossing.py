"""No edit changes a value in any role, and the edits that the documentation allows are accepted.

``MOSAIK_CROSSING=1`` selects another seed, which draws other kinds of class, shapes and groups.

Groups run in the simulator, so that a seed repeats a failure.
"""

import os
from collections import Counter
from collections.abc import Sequence
from typing import Final

import pytest

from mosaik.machines.machine.indexes.entries import _index_key
from mosaik.machines.machine.returned.classes import Gaps
from mosaik.machines.machine.returned.values import Returned
from mosaik.machines.schema.compare import Kind, _Arguments, _Comparison
from tests.groups.upgrades.crossing.crossing import draw_case, run_case
from tests.groups.upgrades.crossing.edits import EDITS
from tests.groups.upgrades.crossing.roles import COMBINATIONS
from tests.planting import Change, replaces, returns, skips, wraps

SEED: Final = int(os.environ.get("MOSAIK_CROSSING", "0"))


def cross(edit: str, combinations: Sequence[Sequence[str]], seed: int = SEED) -> Counter[str]:
    """Run the cases of an edit, and count what they have exercised."""
    counts = Counter[str]()
    for roles in combinations:
        if (case := draw_case(EDITS[edit], roles, seed)) is not None:
            print(f"--- {case}")
            counts += run_case(case, seed)
    return counts


@pytest.mark.slow
def test_added_member_of_a_key_is_recorded() -> None:
    assert cross("add a member", [("table_key",)])["recorded release"]


def test_replaced_enum_is_refused_in_several_roles() -> None:
    assert cross("replace an enum", [("stored", "index", "timer")])["refused release"]


def test_renamed_field_of_a_result_is_refused() -> None:
    assert cross("rename a field without a mark", [("result",)])["refused release"]


#: All edits take about five minutes of CPU time. A landing passes a third of them, and a release all.
_EDITS: Final = [
    pytest.param(name, marks=[pytest.mark.campaign] if number % 3 else [])
    for number, name in enumerate(EDITS)
]


@pytest.mark.slow
@pytest.mark.parametrize("edit", _EDITS)
def test_edit_is_refused_or_keeps_its_values_in_every_role(edit: str) -> None:
    print(cross(edit, COMBINATIONS))


def refusing_additions(members):
    def refuse(*arguments):
        for each in members(*arguments):
            yield each._replace(kind=Kind.UNKNOWN) if each.kind is Kind.ADDED else each

    return refuse


#: Each bug, an edit and a role that reveal it, and what the failure must say.
BUGS: Final[dict[str, tuple[Change, str, str, str]]] = {
    "an argument may get another enum": (
        returns(_Arguments._meanings, ()),
        "replace an enum",
        "timer",
        "has changed",
    ),
    "an index goes by the class of a value": (
        replaces(_index_key, lambda _, parts: parts[0] if len(parts) == 1 else tuple(parts)),
        "reorder members",
        "index",
        "(misses rows|cannot read)",
    ),
    "a client reads a member by its value": (
        returns(Gaps.is_member_in_force, True),
        "replace a member",
        "rejection",
        "has changed",
    ),
    "a canary emits an event without a retired field": (
        skips(Returned.require_retirements),
        "retire a field",
        "event",
        "must work",
    ),
    "a new member of an enum is refused": (
        wraps(_Comparison._members, refusing_additions),
        "add a member",
        "set_item",
        "must be accepted",
    ),
}


@pytest.mark.campaign
@pytest.mark.parametrize("name", BUGS)
def test_crossing_detects_planted_bug(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    bug, edit, role, symptom = BUGS[name]
    bug.plant(monkeypatch)
    with pytest.raises(AssertionError, match=f"^.*{symptom}"):  # noqa: PT012
        for seed in range(10):  # A bug may need a certain kind of class.
            cross(edit, [(role,)], seed)
