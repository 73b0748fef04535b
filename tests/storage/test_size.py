"""The size of a store: its own answer, or else that of its files."""

from decimal import Decimal
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from mosaik.storage import open_storage
from mosaik.storage.adapter import size
from mosaik.storage.backends.sql.size import SizeEstimate, estimate_log_size
from mosaik.storage.framework import file_sizes
from tests.storage.adapter.stores import DictStore, NeverSyncs
from tests.storage.support import PEER, entries, identity


def size_with_a_megabyte(storage: Any, directory: Path) -> int | None:
    with open_storage(storage, peer=PEER, data_dir=directory) as store:
        log = store.log(identity())
        for _ in range(4):
            store.shared.size()
            log.append(entries(25, log.last_id, size=10_000))
        return store.shared.size()


def test_size_of_a_backend_counts_only_its_files(backend: str, tmp_path: Path) -> None:
    (tmp_path / "sqlite.db.backup").write_bytes(bytes(3_000_000))
    assert 1_000_000 < (size_with_a_megabyte(backend, tmp_path) or 0) < 3_000_000


@pytest.mark.slow
def test_size_on_a_server_counts_only_its_rows(url: str, tmp_path: Path) -> None:
    assert 1_000_000 < (size_with_a_megabyte(url, tmp_path) or 0) < 1_100_000


@pytest.mark.parametrize("rows", [0, 1, 15, 16, 17, 31, 100, 10_000])
def test_estimate_of_an_even_log_is_exact_after_few_reads(rows: int) -> None:
    log = [(1000 + 3 * number, 70) for number in range(rows)]
    reads: list[int] = []

    def lengths_from(index: int) -> list[tuple[int, int]]:
        reads.append(index)
        return log[max(0, min((index - 1000) // 3, rows - 1)) :][:16]

    assert estimate_log_size(lengths_from, 16, 1 << 62) == 70 * rows
    assert len(reads) <= 7


def test_estimate_of_many_logs_measures_a_few_at_a_time() -> None:
    sizes = {bytes([number]): 10 for number in range(80)}
    estimate, size_of = SizeEstimate(), Mock(side_effect=sizes.get)
    assert estimate.update([*sizes], size_of) == 800
    assert size_of.call_count == 8
    del sizes[b"\0"]
    sizes[b"\1"] = 1000
    totals = [estimate.update([*sizes], size_of) for _ in range(10)]
    assert totals[-1] == sum(sizes.values())


@pytest.mark.parametrize(
    ("answer", "expected"), [(7, 7), (Decimal(7), 7), (-1, None), (1 << 70, None), ("big", None)]
)
def test_answer_of_a_plugin_counts_only_if_it_is_a_size(
    tmp_path: Path, answer: object, expected: int | None
) -> None:
    class Sized(DictStore):
        def size(self) -> object:
            return answer

    assert size_with_a_megabyte(Sized(), tmp_path) == expected


def fail(_: object) -> int:
    raise SystemExit("no size")


@pytest.mark.parametrize("member", [7, property(fail), fail], ids=["value", "property", "raises"])
def test_plugin_with_an_unusable_size_is_measured_by_its_files(
    tmp_path: Path, member: object
) -> None:
    store = type("Old", (NeverSyncs,), {"size": member})(str(tmp_path / "journal"))
    assert 1_000_000 < (size_with_a_megabyte(store, tmp_path) or 0) < 2_000_000


def test_slow_size_is_called_only_twice(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    class Slow(DictStore):
        def size(self) -> int:
            self.calls.append("size")
            return 7

    monkeypatch.setattr(size, "_SLOW", 0)
    store = Slow()
    assert size_with_a_megabyte(store, tmp_path) is None
    assert store.calls.count("size") == 2
    assert caplog.text.count("size() is no longer called") == 1


def test_size_of_too_many_files_is_unknown(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "inner").mkdir()
    for name in ("a", "inner/b"):
        (tmp_path / name).write_bytes(b"abc")
    assert file_sizes.total_size([tmp_path]) == 6
    monkeypatch.setattr(file_sizes, "MAX_FILES", 1)
    assert file_sizes.total_size([tmp_path]) is None
