"""``mosaik storage bench``: what it reports, what it refuses, and what it leaves behind."""

import json
import os
import signal
from collections.abc import Iterator
from contextlib import closing
from io import FileIO
from pathlib import Path
from typing import Any

import pytest

from mosaik.admin.bench import compare, workload
from mosaik.admin.bench.results import Measurement, Turn, advise
from mosaik.admin.bench.scratch import ScratchStore
from mosaik.cli import main
from mosaik.errors import ConfigError, StorageMismatch
from mosaik.storage import LogIdentity, open_storage
from mosaik.storage.engine import Layout
from mosaik.storage.registry import load_plugin
from tests.cli.storage.bench_stores import SERVERS, STATE, FixedPath, remote_url
from tests.cli.stores import make_store
from tests.storage.backends.sql.servers import KINDS, ServerUnderTest, find_or_skip
from tests.storage.support import PEER

Capture = pytest.CaptureFixture[str]
IDENTITY = LogIdentity(group=PEER, peer=PEER, key=PEER)


@pytest.fixture(autouse=True)
def isolated(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)  # pyright: ignore[reportUnknownMemberType]
    yield
    SERVERS.clear()


def bench(*arguments: str) -> int:
    return main(["storage", "bench", "--seconds", "0.01", *arguments])


def contents(directory: Path) -> dict[Path, bytes | None]:
    return {path: path.read_bytes() if path.is_file() else None for path in directory.rglob("*")}


def server_rows() -> dict[int, bytes]:
    return dict(SERVERS["python://server"])


def test_bench_by_default_measures_file_backends_and_not_the_configured_store(
    capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("MOSAIK_STORAGE__URL", remote_url())
    assert bench("--json") == 0
    result = json.loads(capsys.readouterr().out)
    names = {each["name"] for each in result["stores"] + result["failures"]}
    assert names >= {"sqlite", "lmdb", "rocksdb"}
    assert not names & {"memory", "postgresql", "python", "switched"}
    for store in result["stores"]:
        assert store["bytes_per_entry"] > workload.COMMAND_BYTES
        assert len(store["turns"]) == len(result["bare_file"]["turns"])
    assert not SERVERS
    assert not os.listdir()


def test_bench_by_default_opens_no_plugin_without_files(
    capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(compare, "_file_backends", lambda: {remote_url(): "remote"})
    assert bench() == 1
    assert "remote: not measured: it has no files" in capsys.readouterr().out
    assert not server_rows()


def test_bench_reports_each_failure_in_one_line_and_removes_all_stores(
    tmp_path: Path, capsys: Capture
) -> None:
    fixed = f"{FixedPath.__module__}:FixedPath"
    assert bench("sqlit", fixed, remote_url("error"), f"sqlite://{tmp_path}/new/raft.db") == 0
    lines = capsys.readouterr().out.splitlines()
    misspelled, own_path, broken = (line for line in lines if "not measured" in line)
    assert "did you mean sqlite" in misspelled
    assert "chooses its own path" in own_path
    assert "the driver broke" in broken
    assert list(server_rows()) == [STATE]
    assert not os.listdir()


def test_bench_finishes_a_removal_despite_ctrl_c(monkeypatch: pytest.MonkeyPatch) -> None:
    remove = ScratchStore.remove

    def interrupted(store: ScratchStore) -> None:
        signal.raise_signal(signal.SIGINT)
        remove(store)

    monkeypatch.setattr(ScratchStore, "remove", interrupted)
    assert bench(remote_url()) == 130
    assert list(server_rows()) == [STATE]


def test_bench_removes_all_stores_after_ctrl_c() -> None:
    assert bench("sqlite", remote_url("interrupt")) == 130
    assert list(server_rows()) == [STATE]
    assert not os.listdir()
    with open_storage(remote_url(), peer=PEER, data_dir=".") as store:
        assert store.logs() == []


def test_bench_names_a_store_that_it_cannot_remove(capsys: Capture) -> None:
    assert bench("sqlite", remote_url("no-deletion")) == 1
    assert "the temporary store python://server" in capsys.readouterr().err
    assert not os.listdir()


@pytest.mark.parametrize("backend", ["sqlite", "lmdb"])
def test_bench_refuses_files_with_data(backend: str, tmp_path: Path, capsys: Capture) -> None:
    url = make_store(backend, tmp_path, 10)
    before = contents(tmp_path)
    assert bench("sqlite", url) == 1
    assert "holds data" in capsys.readouterr().err
    assert contents(tmp_path) == before


def test_bench_refuses_plugin_with_data_without_a_write(capsys: Capture) -> None:
    open_storage(remote_url(), peer=PEER).close()
    before = server_rows()
    assert bench(remote_url()) == 1
    assert "holds data" in capsys.readouterr().err
    assert server_rows() == before


def test_scratch_store_on_an_engine_without_probe_needs_a_random_name(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(load_plugin("sqlite"), "layout", Layout.NO_FILES)
    ScratchStore("sqlite://server/{name}").prepare(tmp_path, files_only=False)
    with pytest.raises(ConfigError, match="only opening the store"):
        ScratchStore("sqlite://server/raft").prepare(tmp_path, files_only=False)


def test_scratch_store_spares_a_store_that_a_node_claims_after_the_check(tmp_path: Path) -> None:
    store = ScratchStore(remote_url())
    store.prepare(tmp_path, files_only=False)
    open_storage(remote_url(), peer=PEER).close()
    before = server_rows()
    with pytest.raises(StorageMismatch):
        store.open()
    store.remove()
    assert server_rows() == before


@pytest.mark.slow
@pytest.mark.parametrize("name", ["postgres", "mariadb"])
def test_bench_on_a_server_leaves_all_rows_as_they_were(name: str, capsys: Capture) -> None:
    with closing(ServerUnderTest(KINDS[name], *find_or_skip(KINDS[name]))) as server:

        def rows() -> list[Any]:
            return [
                server.execute(f"SELECT * FROM mosaik_{it}") for it in ("stores", "meta", "rows")
            ]

        used = f"{server.base}&store=node"
        with open_storage(used, peer=PEER) as store:
            store.log(IDENTITY)
        before = rows()
        assert bench(used) == 1
        assert "holds data" in capsys.readouterr().err
        assert bench(server.base) == 0
        assert bench(server.base, remote_url("interrupt")) == 130
        assert rows() == before


def test_bare_file_syncs_after_each_write(monkeypatch: pytest.MonkeyPatch) -> None:
    sizes: list[int] = []

    def sync(descriptor: int) -> None:
        sizes.append(os.fstat(descriptor).st_size)

    monkeypatch.setattr(workload, "sync_data", sync)
    with FileIO("file", "x") as file:
        workload.FileWorkload(file).take_turn(0)
    single, with_batch = sizes
    assert 0 < single < with_batch == os.path.getsize("file")


def test_workload_prunes_a_long_log_after_measuring_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(workload, "_MAX_ENTRIES", 100)
    with open_storage("memory", peer=PEER) as store:
        running = workload.StoreWorkload("memory", store, PEER)
        for _ in range(3):
            running.take_turn(0)
        assert store.log(store.logs()[0]).last_pruned.index == 130
        assert (running.result().bytes_per_entry or 0) > workload.COMMAND_BYTES


def measured(name: str, times: list[float], rate: float = 1, *, safe: bool = True) -> Measurement:
    return Measurement(
        name=name,
        power_safe=safe,
        commit_p50_ms=0,
        commit_p99_ms=0,
        batched_per_second=rate,
        read_per_second=None,
        bytes_per_entry=None,
        turns=[Turn(each, rate, None) for each in times],
    )


@pytest.mark.parametrize(
    ("rival", "advice"),
    [
        (measured("lmdb", [0.5, 5] * 5), "For speed choose lmdb"),
        (measured("lmdb", [0.95, 9.5] * 5), "are noise, so choose sqlite"),
        (measured("lmdb", [0.1] * 6 + [20] * 4), "are noise, so choose sqlite"),
        (measured("lmdb", [2, 20] * 5, rate=2), "sqlite for the fastest single commits, and lmdb"),
        (measured("lmdb", [0.1] * 3), "too few turns"),
        (measured("memory", [0.1] * 10, safe=False), "Only sqlite"),
    ],
)
def test_advice_names_a_winner_only_beyond_the_noise(rival: Measurement, advice: str) -> None:
    under_changing_load = [1.0, 10.0] * 5
    assert advice in advise([measured("sqlite", under_changing_load[: len(rival.turns)]), rival])
