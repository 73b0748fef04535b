"""``mosaik storage bench``: its measurements, its recommendation and its cleanup."""

from __future__ import annotations

import os
import signal
from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from mosaik.cli import main
from mosaik.storage.store import pool
from mosaik.testing.storage.bench import AppendLatency, BareFile, _quantile, recommend
from tests.cli.stores import make_store, run_json
from tests.storage.stores import require

Capsys = pytest.CaptureFixture[str]


def test_bench_measures_every_durable_backend_and_bare_file(tmp_path: Path, capsys: Capsys) -> None:
    require("sqlite")
    require("lmdb")
    arguments = ["storage", "bench", "--directory", str(tmp_path), "--seconds", "0.02"]
    result = run_json(capsys, *arguments)
    rows = result["measurements"]
    stores = [each["store"] for each in rows if each["entries"] == 64]
    assert stores[0] == "bare file"
    assert {"sqlite", "lmdb"} <= set(stores)
    assert "memory" not in stores
    assert {each["entries"] for each in rows} == {1, 64, 1024}
    for each in rows:
        assert each["directory"] == str(tmp_path)
        assert each["appends"] >= 5
        assert 0 < each["p50_ms"] <= each["p99_ms"]
        assert each["power_safe"]
        assert (each["ratio"] == 1) is (each["store"] == "bare file")
    assert result["recommendation"].endswith(".")
    assert not list(tmp_path.iterdir())
    assert not pool._table, "every store is closed"


def test_bench_uses_url_options_and_leaves_store_untouched(tmp_path: Path, capsys: Capsys) -> None:
    url = make_store("sqlite", tmp_path)
    before = sorted((path, path.stat().st_mtime_ns) for path in tmp_path.iterdir())
    slow = f"slow+{url}delay=30ms&sync=os"
    result = run_json(capsys, "storage", "bench", slow, "--seconds", "0.01")
    (row,) = [r for r in result["measurements"] if r["store"] == slow and r["entries"] == 1]
    assert row["p50_ms"] > 30
    assert row["directory"] == str(tmp_path)
    assert not row["power_safe"]
    assert sorted((path, path.stat().st_mtime_ns) for path in tmp_path.iterdir()) == before


def test_bench_respects_time_limit(tmp_path: Path, capsys: Capsys) -> None:
    require("sqlite")
    url = f"slow+sqlite://{tmp_path}/x.db?delay=10ms"
    rows = run_json(capsys, "storage", "bench", url, "--seconds", "0.2")["measurements"]
    appends = {each["entries"]: each["appends"] for each in rows if each["store"] == url}
    assert 5 <= appends[1] <= 20 + 5  # each round may overrun by one append


def test_bench_table_fits_80_columns(tmp_path: Path, capsys: Capsys) -> None:
    require("lmdb")
    url = f"lmdb://{tmp_path}/{'deep' * 10}/store"
    here = ["--directory", str(tmp_path), "--seconds", "0.01"]
    assert main(["storage", "bench", url, "memory", *here]) == 0
    *table, empty, sentence = capsys.readouterr().out.splitlines()
    assert table[0].split()[:3] == ["STORE", "ENTRIES", "APPENDS"]
    assert len(table) == 1 + 3 * 3
    assert max(map(len, table)) <= 80
    assert empty == ""
    assert sentence.endswith(".")


def test_interrupted_bench_leaves_no_files(
    tmp_path: Path, capsys: Capsys, monkeypatch: pytest.MonkeyPatch
) -> None:
    require("sqlite")

    @contextmanager
    def interrupting(*_: object) -> Generator[Callable[[int], None]]:
        yield lambda _: signal.raise_signal(signal.SIGINT)

    monkeypatch.setattr("mosaik.cli.storage.bench.progress_bar", interrupting)
    arguments = ["storage", "bench", "sqlite", "--directory", str(tmp_path), "--seconds", "0.01"]
    assert main(arguments) == 130
    assert not list(tmp_path.iterdir())


def test_bench_explains_unusable_urls(tmp_path: Path, capsys: Capsys) -> None:
    assert main(["storage", "bench", "slqite"]) == 1
    assert "did you mean sqlite" in capsys.readouterr().err
    assert main(["storage", "bench", "lmdb://host/x"]) == 1
    assert "refers to a server" in capsys.readouterr().err
    assert main(["storage", "bench", "lmdb:///proc/self/x"]) == 1
    assert "cannot write to /proc/self" in capsys.readouterr().err


def test_the_bare_file_syncs_each_batch(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    done: list[str] = []
    write, sync = os.write, os.fdatasync

    def write_(descriptor: int, blob: bytes) -> int:
        done.append("write")
        return write(descriptor, blob)

    def sync_(descriptor: int) -> None:
        sync(descriptor)
        done.append("sync")

    monkeypatch.setattr(os, "write", write_)
    monkeypatch.setattr(os, "fdatasync", sync_)
    file = BareFile(tmp_path / "file")
    file.append(b"abc")
    file.append(b"def")
    file.close()
    assert done == ["write", "sync"] * 2
    assert (tmp_path / "file").read_bytes() == b"abcdef"


def test_quantile_uses_nearest_rank() -> None:
    values = [float(each) for each in range(100, 0, -1)]
    assert (_quantile(values, 0.5), _quantile(values, 0.99)) == (50, 99)
    assert (_quantile([3, 1, 2], 0.5), _quantile([3, 1, 2], 0.99), _quantile([7], 0.5)) == (2, 3, 7)


# -- the recommendation ----------------------------------------------------------------------------


def measured(store: str, times: Sequence[float], *, safe: bool = True, at: str = "/d") -> Any:
    return [
        AppendLatency(
            store=store,
            directory=at,
            entries=size,
            appends=100,
            p50_ms=each * 0.1,
            p99_ms=each,
            ratio=each,
            power_safe=safe,
        )
        for size, each in zip((1, 64, 1024), times, strict=True)
    ]


FILE = measured("bare file", (1, 1, 1))


def test_recommendation_names_fastest_backend() -> None:
    result = [*FILE, *measured("a", (4, 1, 2)), *measured("b", (3, 3, 3))]
    assert recommend(result) == (
        "a is fastest on this disk: 2.0x the latency of a bare file (b 3.0x)."
    )


def test_recommendation_names_tied_backends_together() -> None:
    result = [*FILE, *measured("a", (2, 2, 2)), *measured("b", (2.1, 2.1, 2.1))]
    assert recommend(result).startswith("a and b are fastest on this disk: 2.0x")


def test_recommendation_excludes_stores_that_are_not_power_safe() -> None:
    result = [*FILE, *measured("a", (1, 1, 1), safe=False), *measured("b", (3, 3, 3))]
    assert recommend(result).startswith("b is fastest")
    assert recommend([*FILE, *measured("a", (1, 1, 1), safe=False)]).startswith("None of these")


def test_recommendation_flags_implausibly_fast_sync() -> None:
    quick = measured("bare file", (0.01, 0.01, 0.01), at="/shm")
    assert "too fast for a disk" in recommend([*quick, *measured("a", (1, 1, 1), at="/shm")])
    result = [*quick, *FILE, *measured("a", (1, 1, 1), at="/shm"), *measured("b", (3, 3, 3))]
    assert recommend(result).startswith("b is fastest")
