"""Checks that a `Machine` behaves the same if its dict attributes are real dicts.

Normally they are views: objects that look like a dict, and read and write the machine's rows. An encoder that
is written in C does not accept a view as a dict. If the encoder has a fallback, it calls that instead of
raising, and the view cannot tell this from any other use. Sets and deques get the fallback anyway.
"""

from collections.abc import Callable, Generator
from contextlib import contextmanager
from typing import Any, Final

from mosaik.machines.machine.base import runner_of
from mosaik.machines.machine.evaluation.budget import Budget
from mosaik.machines.machine.evaluation.runner import Runner
from mosaik.machines.machine.views.checked import CheckedElements
from mosaik.machines.machine.views.mappings import DictView
from mosaik.machines.machine.views.view import elements_of
from mosaik.state_machine.protocol.calls import preview
from mosaik.testing.machines.leaves import leaves_of, unordered_leaves

#: How often a difference must repeat. A tossed coin would pass for one in a million tries.
ROUNDS: Final = 10
REMEDY: Final = (
    "A library has not recognized a view of rows as a dict, as happens to an encoder with a "
    "fallback. Pass it the attribute's copy()"
)


@contextmanager
def real_dicts(runner: Runner) -> Generator[None]:
    """Within the block, make a `Machine`'s dict attributes real dicts instead of views of its rows."""
    get = runner.get
    copies: dict[int, tuple[Any, Any]] = {}

    def get_real(name: str) -> Any:
        view, transaction = get(name), runner.current.transaction
        if transaction is None or not isinstance(view, DictView):
            return view
        if isinstance(elements_of(view), CheckedElements):
            return view  # A copy would fail at a row that this call may not read at all.
        if id(view) not in copies:
            copies[id(view)] = view, view.copy()
        if not transaction.access.is_query:
            runner.set(name, copies[id(view)][1])
        return copies[id(view)][1]

    vars(runner)["get"] = get_real
    try:
        yield
    finally:
        del vars(runner)["get"]


def require_same_answer(
    runner: Runner, twin: Any, query: Any, answer: Any, isolated: Callable[..., Any]
) -> None:
    """Raise `AssertionError` if a query's answer changes when the machine's dicts are real dicts.

    Only an answer that contains text is checked. The query is repeated on `twin`, a second instance of the
    machine, which gets a copy of the rows of `runner`.
    """
    if not any(isinstance(leaf, str | bytes) for _, leaf in leaves_of(answer)):
        return
    other = runner_of(twin)
    assert other is not None
    assert runner.query_context is not None
    other.join(runner.query_context, Budget)
    other.rows = runner.rows.fork()
    if other.spec is not runner.spec:
        other.enforce(runner.spec)

    def ask() -> Any:
        try:
            return isolated(twin.query, query)
        except Exception as error:  # noqa: BLE001 - it is the other answer
            return f"raises {error!r}"

    def ask_with_real_dicts() -> Any:
        with real_dicts(other):
            return ask()

    real = ask_with_real_dicts()
    seen, expected = unordered_leaves(answer), unordered_leaves(real)
    if seen != expected and all(
        unordered_leaves(ask()) == seen and unordered_leaves(ask_with_real_dicts()) == expected
        for _ in range(ROUNDS)
    ):
        raise AssertionError(
            f"{preview(query)} returns {preview(answer)}, but {preview(real)} with real dicts. {REMEDY}"
        )
