"""Checks that a sequence of steps gives a `Machine` the same results under different conditions.

A step is a command, a query or a delay. A plain run is compared with a run in which the leader changes, and
with a run in which the machine's dict attributes are real dicts instead of mosaik's views of its rows.

Theory of operation
-------------------
A new leader has the rows, but nothing that commands left in the old leader's process. So each leader here is
a fork of this process, in which no command has run, and the second starts from the first one's snapshot.

A machine may use clocks and random values. Results and attributes are therefore compared leaf by leaf, where
a leaf is a scalar within a nested value. A leaf counts only if it has one value in every plain run, and
another in every run of the other kind. The two kinds alternate, so that a clock which ticks meanwhile changes
both.
"""

from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import Any, Final, NamedTuple

from mosaik._system.forks import call_in_fork
from mosaik.encoding.masking import declared, masked
from mosaik.machines.machine.evaluation.runner import Runner
from mosaik.state_machine.protocol.calls import Query
from mosaik.testing.harness import MachineHarness
from mosaik.testing.machines.leaves import leaves_of, unordered_leaves
from mosaik.testing.machines.real_dicts import REMEDY, ROUNDS, real_dicts

#: The wall time after which a fork is taken to hang, as on a lock that another thread held.
FORK_SECONDS: Final = 60.0
_OUTSIDE_STATE: Final = (
    "It depends on something that only the old leader's process has, such as a module's global "
    "or a Local attribute. Keep that in a declared attribute"
)


class Difference(NamedTuple):
    """A sequence of steps whose runs gave different results, and a description of the difference.

    In the report, ``problem`` follows the machine's name.
    """

    steps: list[Any]
    problem: str


class _Seen(NamedTuple):
    """A result or an attribute that a run has produced, in the forms that are needed to compare it.

    ``text`` is for the report. ``leaves`` has the scalars within the value by their position, and
    ``unordered`` has them sorted.
    """

    text: str
    leaves: dict[Any, Any]
    unordered: list[str]


#: What a run has seen, by its description.
type _Observations = dict[str, _Seen]


class _Handover(NamedTuple):
    snapshot: list[bytes]
    time_ms: int
    log_index: int


class _Leader(MachineHarness[Any]):
    """A harness that plays one leader: it runs steps, and returns their results or errors unchecked."""

    @property
    def runner(self) -> Runner:
        assert self._runner is not None
        return self._runner

    def take_over(self, handover: _Handover) -> None:
        self.machine.restore(iter(handover.snapshot))
        self._time_ms, self._index = handover.time_ms, handover.log_index

    def hand_over(self) -> _Handover:
        return _Handover([*self.machine.snapshot()], self.time_ms, self._index)

    def outcome_of(self, step: Any) -> Any:
        try:
            if isinstance(step, int | float):
                self.advance(step)
                return None
            if issubclass(step.__class__, Query):
                return self._isolated(self.machine.query, step)
            return self.execute(step)
        except TimeoutError:
            raise
        except Exception as error:  # noqa: BLE001 - the search proper judges it
            return f"raises {type(error).__name__}"


class Comparison:
    """Runs a sequence of steps on one machine under different conditions, and compares the results.

    `time_limit` returns a context manager that interrupts a step which takes too long.
    """

    def __init__(
        self, factory: Callable[[], Any], time_limit: Callable[[], AbstractContextManager[None]]
    ) -> None:
        self._factory, self._time_limit = factory, time_limit

    def find(self, steps: list[Any], changes: Iterable[int]) -> Difference | None:
        """Return a shortened sequence whose results depend on the conditions, or None if they do not.

        The conditions are a change of leader after each step number in `changes`, and real dicts in place of
        the views that a machine's dict attributes normally are.

        Raises:
            ChildProcessError: A run did not finish.
        """
        plain = self._run(steps)
        for change in (*changes, None):
            if problem := self._differs(steps, change, ROUNDS, plain):
                shorter, moved = self._shorten(steps, change)
                confirmed = self._differs(shorter, moved, ROUNDS)
                return Difference(shorter, confirmed) if confirmed else Difference(steps, problem)
        return None

    def _shorten(self, steps: list[Any], change: int | None) -> tuple[list[Any], int | None]:
        for size in (8, 2, 1):
            for start in reversed(range(0, len(steps), size)):
                shorter = steps[:start] + steps[start + size :]
                moved = None if change is None else min(change, max(start, change - size))
                if self._differs(shorter, moved, rounds=2):
                    steps, change = shorter, moved
        return steps, change

    def _differs(
        self, steps: list[Any], change: int | None, rounds: int, plain: _Observations | None = None
    ) -> str:
        """Describe the first difference from a plain run that occurs in all `rounds`, or return "".

        The other run changes its leader after step `change`. If `change` is None, it uses real dicts instead.
        """
        leaves = _by_path if change is not None else _unordered
        vary = partial(self._run, steps, change, has_real_dicts=change is None)
        plain, varied = plain or self._run(steps), vary()
        one, other = leaves(plain), leaves(varied)
        lasting: list[tuple[str, Any]] = [
            key for key in one if key in other and one[key] != other[key]
        ]
        for _ in range(rounds - 1):
            for run, first in (partial(self._run, steps), one), (vary, other):
                again = leaves(run()) if lasting else {}
                lasting = [key for key in lasting if again.get(key) == first[key]]
        if not lasting:
            return ""
        what = lasting[0][0]
        values = f"{what} is {varied[what].text}, and otherwise {plain[what].text}"
        if change is None:
            return f"behaves differently with real dicts: {values}. {REMEDY}"
        return f"differs if the leader changes after step {change}: {values}. {_OUTSIDE_STATE}"

    def _run(
        self, steps: list[Any], change: int | None = None, *, has_real_dicts: bool = False
    ) -> _Observations:
        numbered = [*enumerate(steps, 1)]
        seen: _Observations = {}
        handover = None
        for term in [numbered] if change is None else [numbered[:change], numbered[change:]]:
            lead = partial(self._lead, term, handover, has_real_dicts)
            observations, handover = call_in_fork(lead, FORK_SECONDS)
            seen |= observations
        return seen

    def _lead(
        self, steps: list[tuple[int, Any]], handover: _Handover | None, has_real_dicts: bool
    ) -> tuple[_Observations, _Handover]:
        leader = _Leader(self._factory)
        if handover is not None:
            leader.take_over(handover)
        seen: _Observations = {}
        for number, step in steps:
            with self._time_limit(), real_dicts(leader.runner) if has_real_dicts else nullcontext():
                seen[f"the result of step {number}"] = _observe(leader.outcome_of(step))
        for name in leader.runner.definition.stored_names:
            seen[f"the final value of {name}"] = _observe(getattr(leader.machine, name))
        return seen, leader.hand_over()


def _observe(value: Any) -> _Seen:
    leaves = {path: unordered_leaves(leaf) for path, leaf in leaves_of(value)}
    return _Seen(f"{masked(value, declared())!r:.300}", leaves, unordered_leaves(value))


def _by_path(run: _Observations) -> dict[tuple[str, Any], Any]:
    return {(what, path): it for what, seen in run.items() for path, it in seen.leaves.items()}


def _unordered(run: _Observations) -> dict[tuple[str, Any], Any]:
    """Return the scalars of each result and attribute of a run, sorted so that their order is ignored.

    A set that is made from the keys of a dict view may have another order than one from a real dict's keys.
    """
    return {(what, None): seen.unordered for what, seen in run.items()}
