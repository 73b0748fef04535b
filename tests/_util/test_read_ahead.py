"""`read_ahead` changes when items are taken, and nothing else."""

from collections.abc import Iterator
from itertools import count
from math import inf

import pytest

from mosaik._util import read_ahead as module
from mosaik._util.read_ahead import read_ahead


@pytest.mark.parametrize("seconds", [0, inf])
def test_exception_follows_all_earlier_items(
    seconds: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    def items() -> Iterator[int]:
        yield from range(3)
        raise KeyError

    monkeypatch.setattr(module, "_SECONDS", seconds)
    taken = read_ahead(items())
    assert [next(taken) for _ in range(3)] == [0, 1, 2]
    with pytest.raises(KeyError):
        next(taken)


def test_burst_ends_when_its_time_is_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "_SECONDS", 4)
    monkeypatch.setattr("time.perf_counter", count().__next__)
    source = iter(range(10))
    taken = read_ahead(source)
    assert (next(taken), next(source)) == (0, 4)
    assert [*taken] == [1, 2, 3, 5, 6, 7, 8, 9]
