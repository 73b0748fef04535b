"""No chain of edits changes an acknowledged value, and ``mosaik schema check`` predicts every outcome.

``MOSAIK_CHAINS=100:200`` selects other seeds, and ``-rP`` shows what each chain has exercised.

Groups run in the simulator, so that a seed repeats a failure.
"""

import os
from collections import Counter
from collections.abc import Callable, Sequence
from random import Random
from typing import Final

import pytest

from mosaik.machines.machine.declarations.state import DeclaredState
from mosaik.machines.machine.evaluation.commands_in_force import CommandsInForce
from mosaik.machines.machine.evaluation.guard import SchemaGuard
from mosaik.machines.machine.evaluation.transition import Transition
from mosaik.machines.machine.replication.code import RowsCode
from mosaik.machines.schema import verdicts
from mosaik.replica.apply.versions.rollout import Rollout
from tests.groups.upgrades.chains.chain import run_chain
from tests.groups.upgrades.chains.editor import KINDS, Editor
from tests.groups.upgrades.chains.harness_chain import run_harness_chain
from tests.groups.upgrades.chains.rules import refusals
from tests.planting import Change, replaces, returns, skips, wraps

Run = Callable[[int, int], Counter[str]]


def _seeds(*default: int) -> Sequence[int]:
    chosen = os.environ.get("MOSAIK_CHAINS")
    return range(*map(int, chosen.split(":"))) if chosen else default


@pytest.mark.slow
def test_short_chain_keeps_its_values_in_a_group() -> None:
    assert run_chain(0, 1)["call to mixed members"]


def test_short_chain_keeps_its_values_in_a_harness() -> None:
    assert run_harness_chain(0, 3)["upgrade()"]


@pytest.mark.slow
@pytest.mark.parametrize("seed", _seeds(18, 22, 23))
def test_chain_keeps_its_values_in_a_group(seed: int) -> None:
    print(run_chain(seed, 2))


@pytest.mark.slow
@pytest.mark.parametrize("seed", _seeds(1, 2))
def test_chain_keeps_its_values_in_a_harness(seed: int) -> None:
    print(run_harness_chain(seed, 6))


@pytest.mark.slow
def test_every_kind_of_edit_is_drawn() -> None:
    editor, drawn = Editor(Random(0)), set[str]()
    for _ in range(60):
        old = editor.first()
        for _ in range(6):
            new = editor.next(old, is_in_force=True)
            drawn.update(new.edits)
            old = old if any(refusals(old, new)) else new
    assert drawn == set(KINDS)


def keeping_the_way_back(rule):
    return lambda *arguments, **options: rule(*arguments, **options)._replace(ends_rollback=False)


#: Each bug, the kind of chain and the first seed that are tried, and what the failure must say.
BUGS: Final[dict[str, tuple[Change, Run, int, str]]] = {
    "a timer has the default of the code": (
        returns(CommandsInForce._other_defaults, {}),
        run_harness_chain,
        407,
        "has changed",
    ),
    "a canary stores what is not in force": (
        skips(SchemaGuard.require_storable),
        run_harness_chain,
        31,
        "has changed|too early",
    ),
    "a narrower type is recorded without a look at the rows": (
        skips(Transition._require_fit),
        run_harness_chain,
        31,
        "despite the data",
    ),
    "a container keeps its old options": (
        skips(Transition._convert_containers),
        run_harness_chain,
        51,
        "has the wrong|despite the data",
    ),
    "an addition is recorded before every member has it": (
        returns(Rollout.is_unanimous, True),
        run_chain,
        32,
        "too early|has stopped",
    ),
    "an attribute has the default of the code": (
        replaces(DeclaredState.attributes_with, lambda state, _: dict(state.attributes)),
        run_harness_chain,
        0,
        "has changed",
    ),
    "check says that no addition ends the way back": (
        wraps(verdicts._rule, keeping_the_way_back),
        run_harness_chain,
        39,
        "promises a way back",
    ),
    "a timer's command may be removed": (
        skips(RowsCode.require_state),
        run_harness_chain,
        1,
        "not refused",
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", BUGS)
def test_chains_detect_planted_bug(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    bug, run, first_seed, symptom = BUGS[name]
    bug.plant(monkeypatch)
    with pytest.raises(AssertionError, match=f"^.*({symptom})"):  # noqa: PT012
        for seed in range(first_seed, first_seed + 60):
            run(seed, 2)
