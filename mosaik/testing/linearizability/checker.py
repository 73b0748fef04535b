"""Decide whether a history is linearizable (Herlihy and Wing, 1990).

Theory of operation
-------------------
A history is linearizable if each operation can be assigned an instant between its call and its
return, such that running the operations sequentially in that order gives the recorded outputs. Each
key is checked separately, because a history is linearizable exactly if its restriction to every key
is (ibid., theorem 1).

The search is that of Wing and Gong (1993) with the memoization of Lowe (2017). All calls and
returns are in one list, sorted by time. Any operation that is called before the first return may be
linearized next. The search picks one that the model allows, removes it from the list, and restarts
at the head. When it reaches a return whose operation is still in the list, it backtracks. It never
revisits a combination of linearized operations and model state.

An open operation is one with an unknown outcome. It never blocks the search, and the search
succeeds when only open operations remain: they took effect later, or never. Twenty of them have a
million subsets, so three rules prune them:

- An open operation is tried only when no completed operation fits. It is kept only if it changes
  whether the next operation is legal, or the state after it.
- A state is skipped if it was already reached with the same completed operations and a subset of
  the open ones.
- Of open operations with equal input, the earliest is used first. It fits wherever a later one
  does.

Commands with a known log index are linearized in log order. Otherwise a lost write could hide
behind a concurrent one.

The search is still exponential in the worst case. An example is many deposits of different amounts
with unknown outcomes, and a balance that no subset explains. The search therefore has a step limit,
and raises `Undecided` when it reaches that limit.

One hard key must not delay the refutation of another, so the keys are searched in rounds. Each
undecided key gets a small step budget, then ten times as much, and so on. The check stops at the
first refuted key. Each round restarts the search, which repeats a ninth of the steps but keeps only
one key's search in memory.
"""

from collections import defaultdict
from collections.abc import Hashable, Iterable, Iterator, Sequence
from itertools import pairwise
from typing import Any, Final, NamedTuple

from mosaik.testing.linearizability.history import UNKNOWN, Operation, Scope
from mosaik.testing.linearizability.model import ILLEGAL, MapModel, Model

#: The maximum number of operations in each list of a failure message.
_MAX_SHOWN = 5
#: The maximum number of search steps for one key. That takes about half a minute.
_MAX_STEPS = 10_000_000
#: The step budget of a key in the first round, and its growth factor per round.
_FIRST_STEPS = 1_000
_GROWTH = 10
#: This many comparisons in the memo table count as one step.
_COMPARISONS_PER_STEP = 8
#: The default model. It matches the state machine that `mosaik.testing.Cluster` runs.
_MAP: Final = MapModel()


class Failure(NamedTuple):
    """A counterexample: the operations on one key have no valid order.

    Attributes:
        key: The key.
        ordered: The longest valid order that the search reached.
        state: The model state after `ordered`.
        blocked: An operation that must be linearized next but is not legal in that state.
        concurrent: The other operations that could have come first. None of them helps.
    """

    key: Hashable
    ordered: Sequence[Operation]
    state: Any
    blocked: Operation
    concurrent: Sequence[Operation]

    def __str__(self) -> str:
        lines = [
            f"the operations on {self.key!r} are not linearizable: after "
            f"{len(self.ordered)} of them the state is {self.state!r}, in which this "
            "operation is illegal:",
            f"    {self.blocked}",
        ]
        if self.concurrent:
            lines.append("none of these concurrent operations helps if it comes first:")
            lines += [f"    {each}" for each in self.concurrent[:_MAX_SHOWN]]
        if self.ordered:
            lines.append("the last operations that were linearized:")
            lines += [f"    {each}" for each in self.ordered[-_MAX_SHOWN:]]
        return "\n".join(lines)


class NotLinearizable(AssertionError):
    """The history is not linearizable.

    Attributes:
        failures: The counterexample for the first key that was refuted.
    """

    def __init__(self, failures: Sequence[Failure]) -> None:
        super().__init__("\n\n".join(map(str, failures)))
        self.failures = failures

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.failures,), self.__dict__


class Undecided(AssertionError):
    """The search reached its step limit. The history may or may not be linearizable."""


class Vacuous(AssertionError):
    """The history has too few completed operations for the check to prove anything."""


def assert_linearizable(history: Iterable[Operation], model: Model[Any] = _MAP) -> None:
    """Assert that a history is linearizable. See `check_linearizable` for the arguments.

    Raises:
        NotLinearizable: The history is not linearizable. The message shows a counterexample.
        Vacuous: No operation in the history completed.
        Undecided: The search reached its step limit.
        ValueError: An operation ended before it began, or a `Recorder` found a key in only some operations.
        TypeError: The model breaks the contract of `Model`.
    """
    operations = list(history)
    if all(each.ended is None for each in operations):
        raise Vacuous("the history is empty: no operation completed")
    failures = check_linearizable(operations, model)
    if failures:
        raise NotLinearizable(failures)


def check_linearizable(history: Iterable[Operation], model: Model[Any] = _MAP) -> list[Failure]:
    """Check whether a history is linearizable.

    The time is linear in the number of operations while few of them are concurrent. In the worst
    case it is exponential in the number of concurrent operations.

    Args:
        history: The operations, in any order. A `History` can be passed directly.
        model: The sequential specification of one key. The default describes `mosaik.machines.Map`.

    Returns:
        An empty list if the history is linearizable. Otherwise a list with the counterexample for
        the first key that was refuted.

    Raises:
        Undecided: The search reached its step limit for some key, and no other key was refuted.
        ValueError: An operation ended before it began, or a `Recorder` found a key in only some operations.
        TypeError: The model rejects the output `UNKNOWN`, or its states are not hashable.
    """
    by_key: defaultdict[Hashable, list[Operation]] = defaultdict(list)
    for operation in history:
        if operation.ended is not None and operation.ended < operation.call:
            raise ValueError(f"this operation ended before it began: {operation}")
        if operation.ended is None:
            operation = operation._replace(output=UNKNOWN)  # noqa: PLW2901  # an open operation has no output
        by_key[operation.key].append(operation)
    if Scope.WHOLE_MACHINE in by_key and len(by_key) > 1:
        keyless = by_key.pop(Scope.WHOLE_MACHINE)[0]
        keyed = next(iter(by_key.values()))[0]
        raise ValueError(
            f"{keyed.input} has a key and {keyless.input} has none, so the operations cannot be "
            "checked per key. Create the Recorder with key_of=, a function that returns the key of "
            "each operation. To check the machine as a whole, pass key_of=lambda _: None"
        )
    for budget in _budgets():
        for key, operations in list(by_key.items()):
            try:
                failure = _check(key, operations, model, budget)
            except _OutOfSteps:
                continue
            del by_key[key]
            if failure is not None:
                return [failure]
    if by_key:
        raise _undecided(*next(iter(by_key.items())))
    return []


def _budgets() -> Iterator[int]:
    budget = _FIRST_STEPS
    while budget < _MAX_STEPS:
        yield budget
        budget *= _GROWTH
    yield _MAX_STEPS


class _OutOfSteps(Exception):
    """The search for one key has reached this round's step limit without a result."""


class _Event:
    """A call or a return, as a node of a doubly linked list."""

    __slots__ = ("after", "bit", "end", "next", "operation", "previous")

    def __init__(
        self, operation: Operation | None, bit: int, end: _Event | None, after: int = 0
    ) -> None:
        self.operation = operation
        self.bit = bit
        #: For a call: the bit of the operation that precedes it in the log, or 0.
        self.after = after
        #: For a call: its return. For a return this is None, and `bit` is 0.
        self.end = end
        self.previous: _Event = self
        self.next: _Event | None = None

    def lift(self) -> None:
        """Remove a call and its return from the list."""
        self._unlink()
        if self.end is not None:
            self.end._unlink()

    def unlift(self) -> None:
        """Undo `lift`."""
        if self.end is not None:
            self.end._link()
        self._link()

    def _unlink(self) -> None:
        self.previous.next = self.next
        if self.next is not None:
            self.next.previous = self.previous

    def _link(self) -> None:
        self.previous.next = self
        if self.next is not None:
            self.next.previous = self


def _build_event_list(operations: Sequence[Operation]) -> _Event:
    """Return the head of a list of the calls and returns of completed operations, sorted by time."""
    timed: list[tuple[float, int, _Event]] = []
    after = _log_predecessor_bits(operations)
    for number, operation in enumerate(operations):
        assert operation.ended is not None
        end = _Event(operation, 0, None)
        # At equal times calls sort first, so such operations count as concurrent.
        timed.append((operation.call, 0, _Event(operation, 1 << number, end, after[number])))
        timed.append((operation.ended, 1, end))
    timed.sort(key=lambda each: each[:2])
    head = last = _Event(None, 0, None)
    for _, _, event in timed:
        last.next, event.previous = event, last
        last = event
    return head


def _log_predecessor_bits(operations: Sequence[Operation]) -> list[int]:
    """Return, for each operation, a bit mask of the operation before it in log order, or 0 if none.

    Bit ``n`` stands for ``operations[n]``.
    """
    indexed = sorted(
        (operation.entry, number)
        for number, operation in enumerate(operations)
        if operation.entry is not None
    )
    after = [0] * len(operations)
    for (_, earlier), (_, later) in pairwise(indexed):
        after[later] = 1 << earlier
    return after


class _Memo:
    """The table of search states that were already visited, so that none is searched twice.

    The key is the set of completed operations that are linearized, and the model state. The value lists the
    minimal sets of open operations (those with an unknown outcome) with which that key was reached. Sets are
    bit masks.
    """

    def __init__(self) -> None:
        self.compared = 0
        self._reached: dict[tuple[int, Any], list[int]] = {}

    def is_new(self, done: int, state: Any, used: int) -> bool:
        """Record a search state, and return False if it was already reached with a subset of `used`.

        `done` and `used` are bit masks of the linearized operations with a known and an unknown outcome.
        """
        try:
            minimal = self._reached.setdefault((done, state), [])
        except TypeError as error:
            raise TypeError(
                f"the model's state {state!r} cannot be hashed; use a tuple or a frozenset"
            ) from error
        self.compared += len(minimal)
        if any(before & used == before for before in minimal):
            return False
        minimal[:] = [before for before in minimal if before & used != used]
        minimal.append(used)
        return True


class _Choice(NamedTuple):
    """One operation that the search has linearized, with the model state before it, for backtracking.

    `event` is the call of a completed operation. If it is None, the operation has an unknown outcome, and
    `number` is its position among those.
    """

    event: _Event | None
    number: int
    state: Any

    def is_needed(self, operation: Operation, after: Any, model: Model[Any]) -> bool:
        """Return False if this choice was pointless, given that `operation` follows and leads to `after`.

        It is pointless if its outcome is unknown, and `operation` leads to the same state without it.
        """
        if self.event is not None:
            return True
        return bool(model.step(self.state, operation.input, operation.output) != after)


def _check(
    key: Hashable, operations: Sequence[Operation], model: Model[Any], budget: int
) -> Failure | None:
    head = _build_event_list([each for each in operations if each.ended is not None])
    open_operations = sorted(
        (each for each in operations if each.ended is None), key=lambda each: each.call
    )
    duplicates = _duplicate_bits(open_operations)
    remaining = len(operations) - len(open_operations)
    state, done, used = model.initial(key), 0, 0
    memo = _Memo()
    memo.is_new(done, state, used)
    choices: list[_Choice] = []
    best: tuple[list[Operation], Any, _Event] | None = None
    event, number, steps = head.next, 0, 0

    def is_useful(operation: Operation, after: Any) -> bool:
        return after is not ILLEGAL and (
            not choices or choices[-1].is_needed(operation, after, model)
        )

    while remaining and event is not None:
        steps += 1
        if steps + memo.compared // _COMPARISONS_PER_STEP > budget:
            raise _OutOfSteps
        operation = _operation_of(event)
        if event.bit:
            allowed = done & event.after == event.after
            after = model.step(state, operation.input, operation.output) if allowed else ILLEGAL
            if not is_useful(operation, after) or not memo.is_new(done | event.bit, after, used):
                event = event.next
                continue
            choices.append(_Choice(event, 0, state))
            state, done = after, done | event.bit
            remaining -= 1
            event.lift()
            event, number = head.next, 0
            continue
        # This is a return, so no later completed operation can come first. Try the open operations
        # that were called by now.
        assert operation.ended is not None
        if number < len(open_operations) and open_operations[number].call <= operation.ended:
            bit, other = 1 << number, open_operations[number]
            allowed = not used & bit and used & duplicates[number] == duplicates[number]
            after = _step_open(state, other, model) if allowed else ILLEGAL
            if not is_useful(other, after) or not memo.is_new(done, after, used | bit):
                number += 1
                continue
            choices.append(_Choice(None, number, state))
            state, used = after, used | bit
            event, number = head.next, 0
            continue
        if best is None or len(choices) > len(best[0]):
            best = ([_chosen_operation(each, open_operations) for each in choices], state, event)
        if not choices:
            return _failure(key, best, operations)
        undone, number, state = choices.pop()
        if undone is None:
            used &= ~(1 << number)
            number += 1
            event = _first_return(head)
        else:
            done &= ~undone.bit
            remaining += 1
            undone.unlift()
            event, number = undone.next, 0
    return None


def _duplicate_bits(open_operations: Sequence[Operation]) -> list[int]:
    """Return, for each operation of unknown outcome, a bit mask of the previous one with equal input, or 0.

    Bit ``n`` stands for ``open_operations[n]``.
    """
    duplicates: list[int] = []
    for number, one in enumerate(open_operations):
        before = (
            1 << earlier
            for earlier in range(number - 1, -1, -1)
            if _has_equal_input(one, open_operations[earlier])
        )
        duplicates.append(next(before, 0))
    return duplicates


def _has_equal_input(one: Operation, other: Operation) -> bool:
    # Named tuples of different classes can compare equal.
    return type(one.input) is type(other.input) and bool(one.input == other.input)


def _step_open(state: Any, operation: Operation, model: Model[Any]) -> Any:
    """Return the model state after an operation whose outcome is unknown."""
    after = model.step(state, operation.input, operation.output)
    if after is ILLEGAL:
        raise TypeError(
            f"{type(model).__name__}.step rejects {operation.input!r} with the output "
            f"UNKNOWN in the state {state!r}; for UNKNOWN it must return the state after "
            "the operation"
        )
    return after


def _undecided(key: Hashable, operations: Sequence[Operation]) -> Undecided:
    unknown = sum(each.ended is None for each in operations)
    advice = (
        f"{unknown} of them have an unknown outcome: record fewer of these"
        if unknown
        else "too many of them are concurrent: use fewer clients"
    )
    return Undecided(
        f"{_MAX_STEPS} steps did not decide whether the {len(operations)} operations on "
        f"{key!r} are linearizable; {advice}, or spread them over more keys"
    )


def _first_return(head: _Event) -> _Event | None:
    event = head.next
    while event is not None and event.bit:
        event = event.next
    return event


def _chosen_operation(choice: _Choice, open_operations: Sequence[Operation]) -> Operation:
    return open_operations[choice.number] if choice.event is None else _operation_of(choice.event)


def _operation_of(event: _Event) -> Operation:
    assert event.operation is not None  # only the head of the list has none
    return event.operation


def _failure(
    key: Hashable, best: tuple[list[Operation], Any, _Event], operations: Sequence[Operation]
) -> Failure:
    ordered, state, event = best
    blocked = _operation_of(event)
    assert blocked.ended is not None  # only a completed operation can block
    placed = set(map(id, ordered))
    concurrent = [
        each
        for each in operations
        if id(each) not in placed and each is not blocked and each.call <= blocked.ended
    ]
    return Failure(key, ordered, state, blocked, concurrent)
