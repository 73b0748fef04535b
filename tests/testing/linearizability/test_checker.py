"""The checker on hand-written histories, and on random ones against a brute-force oracle."""

from itertools import permutations
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from mosaik.testing.linearizability import (
    ILLEGAL,
    UNKNOWN,
    History,
    NotLinearizable,
    Operation,
    Undecided,
    Vacuous,
    assert_linearizable,
    check_linearizable,
    checker,
)
from tests.testing.linearizability.register import ABSENT, CompareExchange, Read, Register, Write

K = "k"


def op(input_: Any, output: Any, call: float, ended: float | None, key: str = K) -> Operation:
    return Operation(key, input_, output, call, ended)


def test_checker_accepts_sequential_history() -> None:
    assert_linearizable(
        [
            op(Read(), ABSENT, 0, 1),
            op(Write(1), None, 2, 3),
            op(Read(), 1, 4, 5),
            op(CompareExchange(1, 2), True, 6, 7),
            op(CompareExchange(1, 3), False, 8, 9),
            op(Read(), 2, 10, 11),
        ],
        Register(),
    )


def test_checker_reports_stale_read() -> None:
    history = [op(Write(1), None, 0, 1), op(Write(2), None, 2, 3), op(Read(), 1, 4, 5)]
    with pytest.raises(
        NotLinearizable, match=r"the state is 2, in which this operation is illegal"
    ) as raised:
        assert_linearizable(history, Register())
    (failure,) = raised.value.failures
    assert (failure.key, failure.blocked, failure.state) == (K, history[2], 2)
    assert list(failure.ordered) == history[:2]
    assert "[4-5] 'k' Read() -> 1" in str(failure)


def test_checker_allows_any_order_of_concurrent_operations() -> None:
    write = op(Write(1), None, 0, 9)
    assert_linearizable([write, op(Read(), ABSENT, 1, 2), op(Read(), 1, 3, 4)], Register())
    backwards = [write, op(Read(), 1, 1, 2), op(Read(), ABSENT, 3, 4)]
    assert check_linearizable(backwards, Register())


def test_checker_treats_call_and_return_at_same_time_as_concurrent() -> None:
    assert_linearizable([op(Write(1), None, 0, 5), op(Read(), ABSENT, 5, 6)], Register())


def test_checker_orders_concurrent_commands_by_log_index() -> None:
    """Otherwise a lost second write could be explained as overwritten by the first."""
    one, other = op(Write(1), None, 0, 9), op(Write(2), None, 1, 8)
    seen = op(Read(), 1, 10, 11)
    assert_linearizable([one, other, seen], Register())
    assert_linearizable([one._replace(entry=34), other, seen], Register())
    assert_linearizable([one._replace(entry=35), other._replace(entry=34), seen], Register())
    with pytest.raises(NotLinearizable, match=r"Write\(value=2\) -> None \(entry 35\)"):
        assert_linearizable([one._replace(entry=34), other._replace(entry=35), seen], Register())


def test_unknown_outcome_may_take_effect_late_or_never() -> None:
    lost = op(Write(1), UNKNOWN, 0, None)
    for later in (ABSENT, 1):
        assert_linearizable([lost, op(Read(), ABSENT, 1, 2), op(Read(), later, 5, 6)], Register())
    assert check_linearizable([lost, op(Read(), 1, 1, 2), op(Read(), ABSENT, 5, 6)], Register())
    assert check_linearizable(
        [op(Read(), 1, 1, 2)], Register()
    )  # without the open write, nothing explains the read


def test_checker_ignores_output_of_open_operation() -> None:
    """A converter for another log format may put None there."""
    lost = op(Write(1), None, 0, None)
    for seen in (Register().initial("k"), 1):
        assert check_linearizable([lost, op(Read(), seen, 1, 2)], Register()) == []


def test_checker_treats_keys_independently() -> None:
    history = [
        op(Write(1), None, 0, 1, "a"),
        op(Read(), ABSENT, 2, 3, "b"),
        op(Read(), ABSENT, 2, 3, "a"),
    ]
    (failure,) = check_linearizable(history, Register())
    assert failure.key == "a"


@pytest.mark.slow
def test_checker_handles_ten_thousand_operations_on_hundred_keys() -> None:
    """Five operations at a time run on one key. The second check makes one read wrong."""
    history = History()
    running: list[tuple[int, Any]] = []
    for number in range(10_000):
        key = number // 5 % 100
        input_ = Read() if number % 3 == 0 else Write(number)
        running.append((history.begin(key, input_), None))
        if len(running) == 20:
            done, _ = running.pop(0)
            history.end(done, None)
    operations = history.operations()
    values: dict[Any, Any] = {}
    answered: list[Operation] = []
    # In each group of five the last takes effect first, so the call order is not a valid order.
    for each in (one for at in range(0, 10_000, 5) for one in reversed(operations[at : at + 5])):
        values[each.key] = (
            each.input.value if isinstance(each.input, Write) else values.get(each.key, ABSENT)
        )
        answered.append(each._replace(output=values[each.key]))
    assert check_linearizable(answered, Register()) == []
    at = next(n for n in range(9_000, 10_000) if isinstance(answered[n].input, Read))
    answered[at] = answered[at]._replace(output=-1, ended=answered[at].call + 1)
    (failure,) = check_linearizable(answered, Register())
    assert failure.blocked.output == -1


# -- comparison with a brute-force oracle ----------------------------------------------------------


def oracle(history: list[Operation]) -> bool:
    """Apply Herlihy and Wing's definition literally, by trying every order."""
    completed = [each for each in history if each.ended is not None]
    still_open = [each for each in history if each.ended is None]
    model = Register()
    for count in range(len(still_open) + 1):
        for chosen in permutations(still_open, count):
            for order in permutations([*completed, *chosen]):
                if _in_time(order) and _fits(order, model):
                    return True
    return False


def _in_time(order: tuple[Operation, ...]) -> bool:
    indexes = [each.entry for each in order if each.entry is not None]
    return indexes == sorted(indexes) and not any(
        later.ended is not None and later.ended < earlier.call
        for at, earlier in enumerate(order)
        for later in order[at + 1 :]
    )


def _fits(order: tuple[Operation, ...], model: Register) -> bool:
    state = model.initial(K)
    for each in order:
        state = model.step(state, each.input, each.output)
        if state is ILLEGAL:
            return False
    return True


values = st.integers(0, 2)


@st.composite
def operations(draw: st.DrawFn, open_sixths: int = 1) -> Operation:
    """Draw an operation. It is open with a probability of `open_sixths` in six."""
    input_ = draw(
        st.one_of(
            st.just(Read()),
            st.builds(Write, values),
            st.builds(CompareExchange, values, values),
        )
    )
    call = draw(st.integers(0, 12))
    if draw(st.integers(0, 5)) < open_sixths:
        return op(input_, UNKNOWN, call, None)
    outputs = {
        Read: st.one_of(values, st.just(ABSENT)),
        Write: st.none(),
        CompareExchange: st.booleans(),
    }
    return op(input_, draw(outputs[type(input_)]), call, call + draw(st.integers(1, 6)))


histories = st.lists(operations(), max_size=6)


@pytest.mark.slow
@settings(max_examples=600, deadline=None)
@given(histories)
def test_checker_agrees_with_oracle(history: list[Operation]) -> None:
    assert (check_linearizable(history, Register()) == []) == oracle(history)


@pytest.mark.campaign
@settings(max_examples=600, deadline=None)
@given(st.lists(operations(open_sixths=3), max_size=6))
def test_checker_agrees_with_oracle_on_many_unknown_outcomes(history: list[Operation]) -> None:
    assert (check_linearizable(history, Register()) == []) == oracle(history)


@pytest.mark.slow
@settings(max_examples=600, deadline=None)
@given(st.lists(operations(open_sixths=2), max_size=6), st.permutations([1, 2, 3, 4, None, None]))
def test_checker_agrees_with_oracle_on_known_log_indexes(
    history: list[Operation], indexes: list[int | None]
) -> None:
    indexed = [
        each if each.ended is None or isinstance(each.input, Read) else each._replace(entry=index)
        for each, index in zip(history, indexes, strict=False)
    ]
    assert not disagrees(indexed)


@pytest.mark.slow
def test_checker_is_fast_with_many_unknown_outcomes() -> None:
    """Thirty open operations have a billion subsets."""
    lost = [op(Write(1000 + n), UNKNOWN, n, None) for n in range(30)]
    seen = [op(Read(), 1000 + n, 100 + 2 * n, 101 + 2 * n) for n in range(0, 30, 3)]
    written = [op(Write(n), None, 200 + 2 * n, 201 + 2 * n) for n in range(200)]
    assert check_linearizable([*lost, *seen, *written], Register()) == []
    never_needed = op(Read(), 77, 700, 701)
    assert check_linearizable([*lost, *seen, *written, never_needed], Register()) != []


class Sum:
    """A model of a counter to which writes add. It does not accept a read with an unknown output."""

    def initial(self, key: object) -> int:
        return 0

    def step(self, state: int, input: Any, output: Any) -> Any:
        if isinstance(input, Read):
            return state if output == state else ILLEGAL
        return state + input.value if output in (None, UNKNOWN) else ILLEGAL


def test_checker_is_fast_with_many_identical_unknown_outcomes() -> None:
    """Every order of forty equal deposits gives the same state, and none explains a balance of 41."""
    lost = [op(Write(1), UNKNOWN, n, None) for n in range(40)]
    assert check_linearizable([*lost, op(Read(), 40, 50, 51)], Sum()) == []
    assert check_linearizable([*lost, op(Read(), 41, 50, 51)], Sum())


def test_checker_is_undecided_at_step_limit_unless_another_key_fails(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(checker, "_MAX_STEPS", 10_000)
    sums = [op(Write(2**n), UNKNOWN, n, None) for n in range(40)]
    sums.append(op(Read(), -1, 50, 51))
    with pytest.raises(Undecided, match="the 41 operations on 'k' are linearizable; 40 of them"):
        assert_linearizable(sums, Sum())
    (failure,) = check_linearizable([*sums, op(Read(), 7, 1, 2, "other")], Sum())
    assert failure.key == "other"


class CountingSum(Sum):
    steps = 0

    def step(self, state: int, input: Any, output: Any) -> Any:
        self.steps += 1
        assert self.steps < 100_000, "a hard key was searched before an easier one was refuted"
        return super().step(state, input, output)


@pytest.mark.slow_variants
@pytest.mark.parametrize("writes", [0, 2_000])
def test_checker_refutes_an_easy_key_between_hard_ones_quickly(writes: int) -> None:
    def hard(key: str) -> list[Operation]:
        lost = [op(Write(2**n), UNKNOWN, n, None, key) for n in range(40)]
        return [*lost, op(Read(), -1, 50, 51, key)]

    easy = [op(Write(1), None, 2 * n, 2 * n + 1, "easy") for n in range(writes)]
    easy.append(op(Read(), -1, 2 * writes, 2 * writes + 1, "easy"))
    (failure,) = check_linearizable([*hard("before"), *easy, *hard("after")], CountingSum())
    assert failure.key == "easy"


def test_checker_stops_at_the_first_refuted_key() -> None:
    (failure,) = check_linearizable([op(Read(), 7, 0, 1, key) for key in "abc"], Sum())
    assert failure.key == "a"


@pytest.mark.slow
def test_memo_comparisons_count_toward_step_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    """Many subsets of the deposits have the same sum, and each new one is compared with all of them."""
    monkeypatch.setattr(checker, "_MAX_STEPS", 200_000)
    sums = [op(Write(n), UNKNOWN, n, None) for n in range(1, 14)]
    with pytest.raises(Undecided):
        check_linearizable([*sums, op(Read(), -1, 50, 51)], Sum())


def test_checker_explains_invalid_model() -> None:
    lost, seen = op(Write(1), UNKNOWN, 0, None), op(Read(), 1, 1, 2)

    class Strict(Sum):
        def step(self, state: int, input: Any, output: Any) -> Any:
            return ILLEGAL if output is UNKNOWN else super().step(state, input, output)

    with pytest.raises(
        TypeError, match=r"Strict.step rejects Write\(value=1\) with the output UNKN"
    ):
        check_linearizable([lost, seen], Strict())

    class Listing(Register):
        def initial(self, key: object) -> Any:
            return [key]

    with pytest.raises(TypeError, match=r"the model's state \['k'\] cannot be hashed"):
        check_linearizable([seen], Listing())


def test_checker_rejects_malformed_and_empty_history() -> None:
    with pytest.raises(ValueError, match=r"ended before it began: \[5-1\] 'k' Write"):
        check_linearizable([op(Write(1), None, 5, 1)], Register())
    with pytest.raises(Vacuous, match="no operation completed"):
        assert_linearizable([op(Write(1), UNKNOWN, 0, None)], Register())


def disagrees(history: list[Operation]) -> bool:
    return (check_linearizable(history, Register()) == []) != oracle(history)


def test_oracle_detects_planted_checker_bugs(monkeypatch: pytest.MonkeyPatch) -> None:
    """The bugs drop or never use open operations, ignore which were used, sort returns before calls at
    equal times, and skip the undo when backtracking.
    """
    seen_later = [op(Write(1), UNKNOWN, 0, None), op(Read(), 1, 1, 2)]
    touching = [op(Write(1), None, 0, 5), op(Read(), ABSENT, 5, 6)]
    used_up = [
        op(Write(0), UNKNOWN, 1, None),
        op(CompareExchange(0, 1), UNKNOWN, 1, None),
        op(Write(1), UNKNOWN, 3, None),
        op(Read(), 1, 2, 3),
        op(Read(), 0, 6, 9),
    ]
    wrong_first = [
        op(Write(1), None, 0, 9),
        op(Write(2), None, 0, 9),
        op(Read(), 2, 10, 11),
    ]
    for history in (
        seen_later,
        used_up,
        touching,
        wrong_first,
        wrong_first[1::-1] + wrong_first[2:],
    ):
        assert not disagrees(history)
    linked, check, is_new = checker._build_event_list, checker._check, checker._Memo.is_new

    def drop_open(key: Any, history: Any, model: Any, budget: int) -> Any:
        return check(key, [each for each in history if each.ended is not None], model, budget)

    with monkeypatch.context() as patch:
        patch.setattr(checker, "_check", drop_open)
        assert disagrees(seen_later)

    def ignore_used(memory: Any, done: int, state: Any, used: int) -> bool:
        del used
        return is_new(memory, done, state, 0)

    with monkeypatch.context() as patch:
        patch.setattr(checker._Memo, "is_new", ignore_used)
        assert disagrees(used_up)

    def never_needed(taken: Any, operation: Any, after: Any, model: Any) -> bool:
        del operation, after, model
        return taken.event is not None

    with monkeypatch.context() as patch:
        patch.setattr(checker._Choice, "is_needed", never_needed)
        assert disagrees(seen_later)

    def skip_unlift(_: object) -> None:
        """Do not put the event back into the list."""

    def end_early(history: Any) -> Any:
        return linked([each._replace(ended=each.ended - 0.5) for each in history])

    with monkeypatch.context() as patch:
        patch.setattr(checker, "_build_event_list", end_early)
        assert disagrees(touching)
    with monkeypatch.context() as patch:
        patch.setattr(checker._Event, "unlift", skip_unlift)
        assert any(disagrees(h) for h in (wrong_first, wrong_first[1::-1] + wrong_first[2:]))


# -- recording --------------------------------------------------------------------------------------------


def test_history_keeps_unfinished_operations_open() -> None:
    history = History()
    done, lost, undone, running = (history.begin(K, Write(n), client=n) for n in range(4))
    history.end(done, None)
    history.mark_unknown(lost)
    history.discard(undone)
    recorded = history.operations()
    assert [(each.input.value, each.ended is None, each.output) for each in recorded] == [
        (0, False, None),
        (1, True, UNKNOWN),
        (3, True, UNKNOWN),
    ]
    assert list(history) == recorded
    assert len(history) == 3
    history.end(running, None)
    assert history.operations()[-1].ended is not None
