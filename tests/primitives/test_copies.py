"""Results and errors can be copied and pickled."""

import copy
import pickle

import pytest

from mosaik.errors import (
    ApplyError,
    CorruptEntry,
    InvalidTicket,
    LinkClosed,
    MosaikError,
    Offline,
)
from mosaik.primitives.position import Applied, IndexRange
from mosaik.protocol.calls.results import AppliedRange


@pytest.mark.parametrize(
    "given", [Applied(5, "five"), AppliedRange(5, 6, [1, 2]), IndexRange(5, 9)]
)
def test_applied_index_keeps_its_results_when_copied(given: object) -> None:
    for made in (copy.copy(given), copy.deepcopy(given), pickle.loads(pickle.dumps(given))):
        assert type(made) is type(given)
        assert made == given
        assert getattr(made, "__dict__", None) == getattr(given, "__dict__", None)


def test_range_derived_from_applied_has_no_results() -> None:
    assert type(AppliedRange(5, 6, [1, 2])._replace(end=7)) is IndexRange
    assert IndexRange(5, 9)._replace(end=10) == IndexRange(5, 10)


@pytest.mark.parametrize(
    "error",
    [
        CorruptEntry(3, "a bit flipped", url="memory:"),
        ApplyError("raised", index=3),
        LinkClosed(204, "goodbye"),
        Offline("not done", ["a command"]),
        InvalidTicket("expired", retry_at=1.0),
    ],
)
def test_error_keeps_message_and_attributes_when_pickled(error: MosaikError) -> None:
    made = pickle.loads(pickle.dumps(error))
    assert type(made) is type(error)
    assert str(made) == str(error)
    assert made.__dict__ == error.__dict__
