"""The storage benchmark runs with the registered backends."""

from __future__ import annotations

import pytest

from bench import storage
from mosaik.storage import list_backends


def test_benchmark_has_a_row_for_each_local_backend_and_none_for_wrappers(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(storage, "SIZES", {1: 2})
    rows = [line.split("|")[1].strip() for line in storage.run(runs=1).splitlines()[2:]]
    assert rows[0] == storage.BASELINE
    assert set(rows[1:]) == {
        each.scheme for each in list_backends() if not (each.wraps or each.remote or each.delegates)
    }
