"""The detection of vacuous histories, and the injection of a stale read."""

import copy
import pickle
from typing import Any

import pytest

from mosaik.testing.linearizability import (
    ILLEGAL,
    UNKNOWN,
    Operation,
    Vacuous,
    assert_linearizable,
    check_linearizable,
)
from tests.testing.linearizability.register import ABSENT, CompareExchange, Read, Register, Write
from tests.testing.linearizability.stale import with_stale_read
from tests.testing.linearizability.vacuity import assert_not_vacuous


def is_read(each: Operation) -> bool:
    return isinstance(each.input, Read)


def is_exchange(each: Operation) -> bool:
    return isinstance(each.input, CompareExchange)


def written(each: Operation) -> object | None:
    return each.input.value if isinstance(each.input, Write) and each.ended is not None else None


def op(input_: Any, output: Any, call: float, ended: float | None) -> Operation:
    return Operation("k", input_, output, call, ended)


#: Two clients, with an exchange that is in flight during the leader change.
GOOD = [
    op(Write(1), None, 1, 4),
    op(Read(), 1, 2, 5),
    op(Write(2), None, 6, 8),
    op(CompareExchange(2, 3), True, 9, 14),
    op(Read(), 3, 10, 16),
    op(Read(), 3, 15, 17),
]
CHANGES = [(11.0, 13.0)]


def test_good_history_is_accepted_and_its_stale_copy_is_rejected() -> None:
    assert_not_vacuous(GOOD, CHANGES, is_read=is_read, is_exchange=is_exchange)
    assert_linearizable(GOOD, Register())
    stale = with_stale_read(GOOD, is_read=is_read, written=written)
    assert sum(one != other for one, other in zip(GOOD, stale, strict=True)) == 1
    assert stale[-1].output == 1
    assert check_linearizable(stale, Register())


@pytest.mark.parametrize(
    ("operations", "message"),
    [
        ([], "0 of 0 operations are reads"),
        ([each for each in GOOD if not is_read(each)] * 20, "0 of 60 operations are reads"),
        ([each for each in GOOD if not is_exchange(each)], "0 of 5 operations are exchanges"),
        (
            [each._replace(output=False) if is_exchange(each) else each for each in GOOD],
            "no exchange succeeded",
        ),
        (
            [
                each._replace(call=number * 2, ended=number * 2 + 1)
                for number, each in enumerate(GOOD)
            ],
            "use more concurrent clients",
        ),
        (
            [each._replace(key=number) for number, each in enumerate(GOOD)],
            "0 of 6 operations overlap the previous one on the same key",
        ),
        (
            [each._replace(output=UNKNOWN, ended=None) if is_read(each) else each for each in GOOD],
            "0 of 3 operations are reads",
        ),
    ],
)
def test_history_is_vacuous_if_a_condition_is_not_met(
    operations: list[Operation], message: str
) -> None:
    with pytest.raises(Vacuous, match=message):
        assert_not_vacuous(operations, CHANGES, is_read=is_read, is_exchange=is_exchange)


def padded(length: int, input_: Any, *, concurrent: bool) -> list[Operation]:
    """Return `GOOD`, preceded by operations on other keys so that there are `length` in total."""
    others = length - len(GOOD)
    duration = 30 if concurrent else 10
    return [
        Operation(number, input_, None, -20 * number, -20 * number + duration)
        for number in range(others, 0, -1)
    ] + GOOD


@pytest.mark.parametrize(
    ("enough", "other", "concurrent", "exchanges", "message"),
    [
        pytest.param(60, Write(0), True, None, "3 of 61 operations are reads", id="reads"),
        pytest.param(20, Read(), True, is_exchange, "1 of 21 operations are exc", id="exchanges"),
        pytest.param(30, Read(), False, None, "3 of 31 operations overlap", id="concurrent"),
        pytest.param(
            300, Read(), True, None, "3 of 301 operations overlap .* on the same key", id="same key"
        ),
    ],
)
def test_each_minimum_fraction_is_exact(
    enough: int, other: Any, concurrent: bool, exchanges: Any, message: str
) -> None:
    just, more = (padded(length, other, concurrent=concurrent) for length in (enough, enough + 1))
    assert_not_vacuous(just, CHANGES, is_read=is_read, is_exchange=exchanges)
    with pytest.raises(Vacuous, match=message):
        assert_not_vacuous(more, CHANGES, is_read=is_read, is_exchange=exchanges)


def test_custom_predicate_identifies_successful_exchange() -> None:
    answered = [each._replace(output=2) if is_exchange(each) else each for each in GOOD]
    with pytest.raises(Vacuous, match="pass succeeded= if a successful exchange"):
        assert_not_vacuous(answered, CHANGES, is_read=is_read, is_exchange=is_exchange)

    def succeeded(each: Operation) -> bool:
        return bool(each.output == each.input.expected)

    assert_not_vacuous(
        answered, CHANGES, is_read=is_read, is_exchange=is_exchange, succeeded=succeeded
    )


def test_exchanges_are_optional() -> None:
    without = [each for each in GOOD if not is_exchange(each)]
    assert_not_vacuous(without, CHANGES, is_read=is_read)
    with pytest.raises(Vacuous, match="0 of 2 operations are reads"):
        assert_not_vacuous(
            [each for each in without if not is_read(each)], CHANGES, is_read=is_read
        )


@pytest.mark.parametrize("changes", [[], [(5.2, 5.8)], [(18.0, 19.0)]])
def test_history_is_vacuous_if_no_operation_spans_leader_change(
    changes: list[tuple[float, float]],
) -> None:
    with pytest.raises(
        Vacuous,
        match=r"during any of .* rejected and failed operations do not count, so keep the clients",
    ):
        assert_not_vacuous(GOOD, changes, is_read=is_read, is_exchange=is_exchange)


def test_earlier_unknown_outcome_does_not_span_leader_change() -> None:
    long_ago = GOOD[0]._replace(ended=None, output=UNKNOWN)
    after = max(each.ended or 0 for each in GOOD) + 100
    with pytest.raises(Vacuous, match="during any of"):
        assert_not_vacuous(
            [long_ago, *GOOD[1:]], [(after, after + 1)], is_read=is_read, is_exchange=is_exchange
        )


def test_history_is_vacuous_if_new_leader_serves_only_new_keys() -> None:
    after = [each._replace(key="new") if each.call > CHANGES[0][1] else each for each in GOOD]
    with pytest.raises(Vacuous, match="written before the change"):
        assert_not_vacuous(after, CHANGES, is_read=is_read, is_exchange=is_exchange)


def test_read_after_leader_change_needs_completed_earlier_write() -> None:
    """The earliest completed write of the key counts. A failed exchange does not."""
    late = [
        op(Write(1), None, 1, 40)._replace(key="old"),
        op(Write(2), None, 2, 5)._replace(key="old"),
    ]
    read = op(Read(), 1, 60, 62)._replace(key="old")
    during = op(CompareExchange(0, 1), True, 20, 50)._replace(key="new")
    rest = [during, op(Read(), None, 21, 49)._replace(key="new"), read]
    assert_not_vacuous([*late, *rest], [(30.0, 45.0)], is_read=is_read, is_exchange=is_exchange)
    failed = op(CompareExchange(7, 8), False, 2, 5)._replace(key="old")
    with pytest.raises(Vacuous, match="written before the change"):
        assert_not_vacuous(
            [failed, *rest], [(30.0, 45.0)], is_read=is_read, is_exchange=is_exchange
        )


@pytest.mark.parametrize("sentinel", [UNKNOWN, ABSENT, ILLEGAL], ids=repr)
def test_sentinel_keeps_identity_after_pickle_and_copy(sentinel: object) -> None:
    assert pickle.loads(pickle.dumps(sentinel)) is sentinel
    assert copy.deepcopy(sentinel) is sentinel


def test_stale_read_does_not_use_write_with_unknown_outcome() -> None:
    lost = [op(Write(1), UNKNOWN, 1, None), op(Write(2), None, 2, 3), op(Read(), 2, 4, 5)]
    with pytest.raises(Vacuous, match="no read can be made stale"):
        with_stale_read(lost, is_read=is_read, written=written)
