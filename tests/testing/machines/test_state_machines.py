"""`check_machine` finds each planted bug of a `StateMachine`, and passes correct ones."""

import os
import subprocess
import sys
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest

from mosaik import ConfigError
from mosaik.cli.schema.check import compare_with_file
from mosaik.cli.schema.file import describe_machine
from mosaik.machines import Counter
from mosaik.replica.apply.kind_choice import kind_of
from mosaik.state_machine.protocol.schema_change import describe_refusals
from mosaik.testing import check_machine
from mosaik.testing.machines import hash_seeds, search
from mosaik.testing.machines.steps import Step, StepTypes
from tests.testing import books
from tests.testing.books import Clear, Depth, Place, Side
from tests.testing.machines.reports import code_in, report_of

ORDERS = [Place(trader, Side.BID, Decimal(1)) for trader in ("ann", "ben", "eve")]
STEPS = [*ORDERS, Depth(Side.BID, Decimal(1)), 60, Clear(Side.BID)]


@pytest.fixture
def one_process(monkeypatch: pytest.MonkeyPatch) -> None:
    """Leave out the other processes, which cost most of a short check."""

    def agree(*_: object) -> None:
        pass

    monkeypatch.setattr(hash_seeds.HashSeeds, "require_agreement", agree)


@pytest.mark.campaign
@pytest.mark.parametrize(
    ("factory", "problem"),
    [
        (books.Forgets, r"restore\(\)"),
        (books.ReversesQueues, r"restore\(\)"),
        (books.ReadsLiveState, r"snapshot\(\) does not copy the state"),
        (books.IteratesSet, r"apply\(\) is not deterministic. With PYTHONHASHSEED"),
        (books.ChangesInQuery, "is a query, but changed traders"),
        (books.Total, "ZeroDivisionError"),
    ],
    ids=lambda value: getattr(value, "__name__", ""),
)
def test_search_finds_bug_and_reports_code_that_reproduces_it(
    factory: Any, problem: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(search, "_SHRINK_RUNS", 0)  # Simpler values cost most of the time.
    code = code_in(report_of(factory))
    assert sum(line.startswith("    ") for line in code.splitlines()) <= 4
    with pytest.raises(AssertionError, match=problem):
        exec(code, {})


@pytest.mark.campaign
@pytest.mark.parametrize("factory", [books.PlainBook, books.Book, books.Versioned, Counter])
def test_search_passes_a_correct_machine(factory: Any) -> None:
    check_machine(factory, examples=20)


@pytest.mark.usefixtures("one_process")
def test_given_steps_pass_a_correct_machine_and_find_a_live_snapshot() -> None:
    check_machine(books.Book, examples=STEPS)
    assert "does not copy the state" in report_of(books.ReadsLiveState, examples=STEPS)


@pytest.mark.usefixtures("one_process")
def test_invariant_gets_the_state_machine() -> None:
    def is_small(book: books.Book) -> bool:
        return len(book.traders) < 2

    assert "invariant does not hold" in report_of(books.Book, invariant=is_small, examples=STEPS)


@pytest.mark.parametrize(
    ("step", "needs_action"),
    [(Step("execute", 1), False), (Step("query", 1), True), (Step("advance", 1), True)],
)
def test_step_names_its_action_only_if_its_type_is_ambiguous(
    step: Step, needs_action: bool
) -> None:
    types = StepTypes(books.Total())
    assert types.needs_action(step) is needs_action
    assert types.read(tuple(step) if needs_action else step.value) == step


@pytest.mark.slow
def test_machine_from_a_lambda_is_run_under_other_hash_seeds() -> None:
    assert "PYTHONHASHSEED" in report_of(lambda: books.IteratesSet(), examples=STEPS)


def test_machine_that_no_other_process_can_import_gets_a_warning() -> None:
    class Local(books.Book):
        pass

    with pytest.warns(UserWarning, match="could not try other hash seeds.*top level of a module"):
        check_machine(Local, examples=STEPS)


SCRIPT = """
from mosaik.testing import check_machine
from tests.testing.books import *

class Mine(IteratesSet):
    pass

if {condition}:
    steps = [Place(trader, Side.BID, Decimal(1)) for trader in "abcd"]
    check_machine(Mine, examples=[*steps, Clear(Side.BID)])
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("condition", "message"),
    [("__name__ == '__main__'", "PYTHONHASHSEED"), ("True", "move that call into a test")],
)
def test_machine_in_a_script_is_checked_if_the_call_is_guarded(
    tmp_path: Path, condition: str, message: str
) -> None:
    (tmp_path / "script.py").write_text(SCRIPT.format(condition=condition))
    done = subprocess.run(
        [sys.executable, str(tmp_path / "script.py")],
        env={**os.environ, "PYTHONPATH": str(Path(__file__).parents[3])},
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )
    assert message in done.stderr


def test_mark_above_the_version_fails_the_checks():
    remedy = "Set `version = 2`"
    with pytest.raises(ConfigError, match=remedy):
        check_machine(books.ForgetsVersion)
    kind = kind_of(books.ForgetsVersion())
    (change,) = compare_with_file(kind, describe_machine(kind))
    assert remedy in describe_refusals([change])
