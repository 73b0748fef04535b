"""The generative test of declared state, and the planted bugs that it must find."""

from __future__ import annotations

from collections import Counter
from typing import Final

import pytest

from mosaik.state_machine.values import copying, shapes, stream
from tests.planting import Change, edits
from tests.state_machine.values.generative import check_example

EXAMPLES: Final = 100

# pyright: reportPrivateUsage=false
BUGS: Final[dict[str, Change]] = {
    "a restore runs __post_init__": edits(
        stream.Reader._build,
        "return value",
        "return (shape.cls.__name__ == 'Stock' and value.__post_init__(1)) or value",
    ),
    "a result is copied through its initializer": edits(
        copying.copy_value,
        "done.append(copy)",
        "done.append((type(copy).__name__ == 'Ticket' and copy.__post_init__()) or copy)",
    ),
    "the keys of an OrderedDict are in insertion order": edits(
        shapes._Dict.split,
        "columns_of(value)",
        "columns_of(dict(dict.items(value)) if type(value) is OrderedDict else value)",
    ),
    "a list in two places is restored as two": edits(
        stream.Writer._start, "if number < self._count:", "if number < self._count and value != []:"
    ),
}


@pytest.mark.slow
def test_commands_on_rows_agree_with_plain_calls_on_real_objects() -> None:
    counts = sum(map(check_example, range(EXAMPLES)), Counter[str]())
    assert counts["results with shared objects"] > EXAMPLES // 2


@pytest.mark.slow
@pytest.mark.parametrize("bug", BUGS)
def test_generative_test_finds_a_planted_bug(bug: str, monkeypatch: pytest.MonkeyPatch) -> None:
    BUGS[bug].plant(monkeypatch)
    with pytest.raises(AssertionError, match=r"seed \d+: "):
        list(map(check_example, range(EXAMPLES)))
