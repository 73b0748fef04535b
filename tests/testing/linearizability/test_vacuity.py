"""A history that shows nothing is refused, and a stale read put into a good one is found."""

from __future__ import annotations

import copy
import pickle
from typing import Any

import pytest

from mosaik.testing.linearizability import (
    ABSENT,
    ILLEGAL,
    UNKNOWN,
    CompareExchange,
    Operation,
    Read,
    Register,
    Vacuous,
    Write,
    assert_linearizable,
    assert_not_vacuous,
    check_linearizable,
    with_stale_read,
)


def is_read(each: Operation) -> bool:
    return isinstance(each.input, Read)


def is_exchange(each: Operation) -> bool:
    return isinstance(each.input, CompareExchange)


def written(each: Operation) -> object | None:
    return each.input.value if isinstance(each.input, Write) and each.ended is not None else None


def op(input_: Any, output: Any, call: float, ended: float | None) -> Operation:
    return Operation("k", input_, output, call, ended)


#: Two clients, and an exchange that is under way while the leader changes.
GOOD = [
    op(Write(1), None, 1, 4),
    op(Read(), 1, 2, 5),
    op(Write(2), None, 6, 8),
    op(CompareExchange(2, 3), True, 9, 14),
    op(Read(), 3, 10, 16),
    op(Read(), 3, 15, 17),
]
CHANGES = [(11.0, 13.0)]


def test_a_good_one_is_telling_and_its_stale_copy_is_not_accepted() -> None:
    assert_not_vacuous(GOOD, CHANGES, is_read=is_read, is_exchange=is_exchange)
    assert_linearizable(GOOD, Register())
    stale = with_stale_read(GOOD, is_read=is_read, written=written)
    assert sum(one != other for one, other in zip(GOOD, stale, strict=True)) == 1
    assert stale[-1].output == 1
    assert check_linearizable(stale, Register())


@pytest.mark.parametrize(
    ("operations", "why"),
    [
        ([], "0 of 0 operations are reads"),
        ([each for each in GOOD if not is_read(each)] * 20, "0 of 60 operations are reads"),
        ([each for each in GOOD if not is_exchange(each)], "0 of 5 operations are exchanges"),
        (
            [each._replace(output=False) if is_exchange(each) else each for each in GOOD],
            "no exchange found what it expected",
        ),
        (
            [
                each._replace(call=number * 2, ended=number * 2 + 1)
                for number, each in enumerate(GOOD)
            ],
            "one at a time",
        ),
        (
            [each._replace(key=number) for number, each in enumerate(GOOD)],
            "0 of 6 began during the one before on their key",
        ),
        (
            [each._replace(output=UNKNOWN, ended=None) if is_read(each) else each for each in GOOD],
            "0 of 3 operations are reads",
        ),
    ],
)
def test_too_little_of_something_is_vacuous(operations: list[Operation], why: str) -> None:
    with pytest.raises(Vacuous, match=why):
        assert_not_vacuous(operations, CHANGES, is_read=is_read, is_exchange=is_exchange)


def padded(length: int, input_: Any, *, beside: bool) -> list[Operation]:
    """The good one after others, so many in all; these are on keys of their own, and run at the same time."""
    others = length - len(GOOD)
    ran = 30 if beside else 10
    return [
        Operation(number, input_, None, -20 * number, -20 * number + ran)
        for number in range(others, 0, -1)
    ] + GOOD


@pytest.mark.parametrize(
    ("enough", "other", "beside", "exchanges", "why"),
    [
        pytest.param(60, Write(0), True, None, "3 of 61 operations are reads", id="reads"),
        pytest.param(20, Read(), True, is_exchange, "1 of 21 operations are exc", id="exchanges"),
        pytest.param(30, Read(), False, None, "3 of 31 began during the one", id="at once"),
        pytest.param(300, Read(), True, None, "3 of 301 began .* on their key", id="on one key"),
    ],
)
def test_each_share_is_just_enough_or_just_too_little(
    enough: int, other: Any, beside: bool, exchanges: Any, why: str
) -> None:
    just, more = (padded(length, other, beside=beside) for length in (enough, enough + 1))
    assert_not_vacuous(just, CHANGES, is_read=is_read, is_exchange=exchanges)
    with pytest.raises(Vacuous, match=why):
        assert_not_vacuous(more, CHANGES, is_read=is_read, is_exchange=exchanges)


def test_an_exchange_may_answer_what_was_there() -> None:
    answered = [each._replace(output=2) if is_exchange(each) else each for each in GOOD]
    with pytest.raises(Vacuous, match="succeeded= tells those that did"):
        assert_not_vacuous(answered, CHANGES, is_read=is_read, is_exchange=is_exchange)

    def succeeded(each: Operation) -> bool:
        return bool(each.output == each.input.expected)

    assert_not_vacuous(
        answered, CHANGES, is_read=is_read, is_exchange=is_exchange, succeeded=succeeded
    )


def test_a_machine_without_exchanges_can_be_telling() -> None:
    without = [each for each in GOOD if not is_exchange(each)]
    assert_not_vacuous(without, CHANGES, is_read=is_read)
    with pytest.raises(Vacuous, match="0 of 2 operations are reads"):
        assert_not_vacuous(
            [each for each in without if not is_read(each)], CHANGES, is_read=is_read
        )


@pytest.mark.parametrize("changes", [[], [(5.2, 5.8)], [(18.0, 19.0)]])
def test_a_change_of_leaders_that_nothing_met_does_not_count(
    changes: list[tuple[float, float]],
) -> None:
    with pytest.raises(
        Vacuous, match=r"during any of .* refused or failed do not count, so let clients"
    ):
        assert_not_vacuous(GOOD, changes, is_read=is_read, is_exchange=is_exchange)


def test_what_was_lost_long_before_a_change_did_not_meet_it() -> None:
    long_ago = GOOD[0]._replace(ended=None, output=UNKNOWN)
    after = max(each.ended or 0 for each in GOOD) + 100
    with pytest.raises(Vacuous, match="during any of"):
        assert_not_vacuous(
            [long_ago, *GOOD[1:]], [(after, after + 1)], is_read=is_read, is_exchange=is_exchange
        )


def test_a_new_leader_that_is_asked_for_new_keys_only_could_have_forgotten_all() -> None:
    after = [each._replace(key="new") if each.call > CHANGES[0][1] else each for each in GOOD]
    with pytest.raises(Vacuous, match="before it led"):
        assert_not_vacuous(after, CHANGES, is_read=is_read, is_exchange=is_exchange)


def test_a_new_leader_is_asked_for_what_was_certainly_written_before() -> None:
    """The key was written twice: first by what ended last, or by an exchange that wrote nothing."""
    late = [
        op(Write(1), None, 1, 40)._replace(key="old"),
        op(Write(2), None, 2, 5)._replace(key="old"),
    ]
    asked = op(Read(), 1, 60, 62)._replace(key="old")
    during = op(CompareExchange(0, 1), True, 20, 50)._replace(key="new")
    rest = [during, op(Read(), None, 21, 49)._replace(key="new"), asked]
    assert_not_vacuous([*late, *rest], [(30.0, 45.0)], is_read=is_read, is_exchange=is_exchange)
    failed = op(CompareExchange(7, 8), False, 2, 5)._replace(key="old")
    with pytest.raises(Vacuous, match="before it led"):
        assert_not_vacuous(
            [failed, *rest], [(30.0, 45.0)], is_read=is_read, is_exchange=is_exchange
        )


@pytest.mark.parametrize("only", [UNKNOWN, ABSENT, ILLEGAL], ids=repr)
def test_what_there_is_one_of_is_still_one_after_a_journey(only: object) -> None:
    assert pickle.loads(pickle.dumps(only)) is only
    assert copy.deepcopy(only) is only


def test_what_nobody_knows_the_end_of_is_not_a_write_that_was_overwritten() -> None:
    lost = [op(Write(1), UNKNOWN, 1, None), op(Write(2), None, 2, 3), op(Read(), 2, 4, 5)]
    with pytest.raises(Vacuous, match="no read can be made stale"):
        with_stale_read(lost, is_read=is_read, written=written)
