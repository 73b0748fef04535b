"""Twenty kills under load lose no acknowledged command, and the clients' history is linearizable."""

from pathlib import Path
from typing import Any

import pytest

from mosaik.errors import StorageMismatch
from mosaik.storage import list_backends
from mosaik.testing import ClusterNode, read_log
from mosaik.testing.linearizability import NotLinearizable
from tests.campaigns.runner import run
from tests.campaigns.workloads.kills import Kills

#: Kills per backend, twenty in total.
KILLS = {"sqlite": 7, "lmdb": 7, "rocksdb": 6}


@pytest.mark.slow
@pytest.mark.parametrize("backend", KILLS)
async def test_kills_lose_nothing_and_history_is_linearizable(backend: str, tmp_path: Path) -> None:
    row = next(each for each in list_backends() if each.scheme == backend)
    if not row.importable:
        pytest.skip(row.problem)
    result = await run(tmp_path, Kills(KILLS[backend]), seed=1, storage=backend)
    print(result)
    assert result["kills"] == KILLS[backend]
    assert result["leaders killed"] > 0
    assert result["acknowledged"] >= 20 * KILLS[backend]


@pytest.mark.slow
async def test_kills_with_frequent_snapshots_keep_history_linearizable(tmp_path: Path) -> None:
    result = await run(tmp_path, Kills(5, snapshots=True), seed=1, storage="lmdb")
    assert result["pruned"] > 0


@pytest.mark.slow
async def test_kills_of_encrypted_nodes_keep_history_linearizable(tmp_path: Path) -> None:
    await run(tmp_path, Kills(2, snapshots=True, encrypted=True), seed=1, storage="lmdb")
    with pytest.raises(StorageMismatch, match="no key was given"):
        read_log("lmdb", data_dir=next(tmp_path.rglob("lmdb")).parent)


@pytest.mark.slow
async def test_planted_weak_reads_fail_linearizability_check(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each node serves reads from its local state, without a read index."""

    async def weak(node: ClusterNode, query: Any, **options: Any) -> Any:
        return await query_(node, query, **{**options, "strong": False})

    query_ = ClusterNode.query
    monkeypatch.setattr(ClusterNode, "query", weak)

    async def run_rounds() -> None:
        # A weak read is stale only if it overtakes replication, which one short round can miss.
        for seed in range(2, 8):
            await run(tmp_path / str(seed), Kills(2), seed=seed, storage="lmdb")

    with pytest.raises(NotLinearizable):
        await run_rounds()


@pytest.mark.slow
async def test_node_that_exited_on_its_own_is_not_counted_as_killed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ClusterNode, "kill", ClusterNode.stop)
    with pytest.raises(AssertionError, match="exited on its own"):
        await run(tmp_path, Kills(1), seed=1, storage="lmdb")
