"""Tests of `KeyValueModel`."""

from typing import Any

import pytest

from mosaik.machines.key_value import Delete, Get, Item, Outcome, Put
from mosaik.testing.linearizability import ILLEGAL, UNKNOWN
from tests.testing.linearizability.key_value_model import KeyValueModel

swap = KeyValueModel.compare_and_swap


@pytest.mark.parametrize(
    ("state", "request_", "legal", "illegal", "after"),
    [
        (
            b"a",
            Get("k"),
            [b"a", Item("k", b"a", 1, 0, 1, 1)],
            [None, Item("k", b"b", 1, 0, 1, 1)],
            b"a",
        ),
        (None, Get("k"), [None], [b""], None),
        (b"a", Put("k", b"b"), [7], [], b"b"),
        (b"", Delete("k"), [True], [False], None),
        (None, Delete("k"), [False], [True], None),
        (b"a", swap("k", b"a", b"b"), [True], [False, None], b"b"),
        (b"c", swap("k", b"a", b"b"), [False, None], [True], b"c"),
        (
            None,
            swap("k", None, None),
            [True, Outcome(True, 1, ())],
            [False, Outcome(False, 1, ())],
            None,
        ),
    ],
)
def test_key_value_model_accepts_only_the_outputs_of_the_state(
    state: bytes | None, request_: Any, legal: list[Any], illegal: list[Any], after: bytes | None
) -> None:
    model = KeyValueModel()
    assert model.key_of(request_) == "k"
    for output in [*legal, UNKNOWN]:
        assert model.step(state, request_, output) == after
    for output in illegal:
        assert model.step(state, request_, output) is ILLEGAL


def test_key_value_model_refuses_a_key_that_expires() -> None:
    with pytest.raises(TypeError, match="TTL"):
        KeyValueModel().step(None, Put("k", b"", ttl=1), 1)
