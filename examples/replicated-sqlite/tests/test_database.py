"""The database on three real processes, and its snapshots."""

import asyncio
import itertools
from pathlib import Path

import pytest
from observed import Observed
from replicated_sqlite import Result, Sql

from mosaik import Cursor, Operator
from mosaik.machines import ApplyContext
from mosaik.testing import Cluster, ClusterNode, assert_replicas_agree, assert_snapshot_equivalent

CREATE = Sql("CREATE TABLE notes (id INTEGER PRIMARY KEY, text TEXT)")
INSERT = Sql("INSERT INTO notes (text) VALUES (?)", ("hello",))
COUNT = Sql("SELECT count(*) FROM notes")


def calls(node: ClusterNode) -> list[str]:
    """Return the calls of a node's machine, in all its runs."""
    return node.data_dir.with_suffix(".calls").read_text().splitlines()


def changes(node: ClusterNode) -> list[str]:
    return [call for call in calls(node) if call != "snapshot"]


async def execute(cluster: Cluster, command: Sql, count: int = 1) -> int:
    """Repeat a command, wait until all running nodes have applied it, and return the last index."""
    leader = await cluster.leader()
    replies = await asyncio.gather(*(leader.execute(command) for _ in range(count)))
    index = max(index for index, _ in replies)
    for node in cluster.nodes:
        if node.is_running:
            await node.wait_applied(index)
    return index


async def prune(cluster: Cluster) -> None:
    """Return when the running nodes have pruned entries that follow the present ones."""
    running = [node for node in cluster.nodes if node.is_running]
    # Snapshots are taken one at a time. The second is new, and is complete when the third begins.
    wanted = {node: calls(node).count("snapshot") + 3 for node in running}
    while any(calls(node).count("snapshot") < count for node, count in wanted.items()):
        await execute(cluster, Sql("SELECT length(?)", ("x" * 2000,)), 10)


@pytest.mark.asyncio
@pytest.mark.mosaik(
    machine="observed:for_node",
    consensus={"bootstrap_delay": 0.2},
    snapshots={"entries": 20, "keep": 1},
)
async def test_killed_nodes_continue_without_replay(cluster: Cluster) -> None:
    async with cluster:
        await cluster.wait_online()
        await execute(cluster, CREATE)
        await prune(cluster)
        # Otherwise a snapshot could fall due at the restart, and be sent to the last node that starts.
        for node in cluster.nodes:
            async with Operator.from_config(node.data_dir.with_suffix(".toml")) as operator:
                await operator.snapshot(node.peer)
        await execute(cluster, INSERT, 3)

        await cluster.kill()
        before = {node: changes(node) for node in cluster.nodes}
        await cluster.start()
        await cluster.wait_online()
        index = await execute(cluster, INSERT)
        for node in cluster.nodes:
            assert await node.query(COUNT) == Result([(4,)])
            assert changes(node) == [*before[node], f"apply {index}"]

        # A node that misses pruned commands gets the database as a snapshot.
        leader = await cluster.leader()
        absent = next(node for node in cluster.nodes if node is not leader)
        await absent.kill()
        restores = calls(absent).count("restore")
        await execute(cluster, INSERT)
        await prune(cluster)
        await absent.start()
        await absent.wait_online()
        assert await absent.query(COUNT) == Result([(5,)])
        assert calls(absent).count("restore") > restores
        await assert_replicas_agree(cluster)


def test_snapshot_is_isolated_from_later_commands(tmp_path: Path) -> None:
    paths = (tmp_path / f"{number}.db" for number in itertools.count())
    commands = [CREATE, INSERT, INSERT, Sql("DELETE FROM notes WHERE id = 1"), Sql("nonsense")]
    assert_snapshot_equivalent(lambda: Observed(next(paths)), commands, [COUNT])


@pytest.mark.parametrize(
    "text",
    [
        "INSERT OR FAIL INTO notes VALUES (1, 'a'), (1, 'b')",
        "INSERT OR ROLLBACK INTO notes VALUES (1, 'a'), (1, 'b')",
        "INSERT INTO notes VALUES (1, random())",
        "CREATE TEMP TABLE scratch (id)",
        "DROP TABLE last_applied",
        "COMMIT",
        "SELECT ?",
        "SELECT 1; SELECT 2",
    ],
)
def test_failed_statement_changes_only_the_log_id(tmp_path: Path, text: str) -> None:
    database = Observed(tmp_path / "notes.db")
    database.apply(CREATE, ApplyContext(Cursor(1, 1), 0, b""))
    context = ApplyContext(Cursor(1, 2), 0, b"")
    assert database.apply(Sql(text), context).error
    assert database.last_applied() == context.log_id
    assert database.query(COUNT) == Result([(0,)])


@pytest.mark.parametrize("query", [INSERT, Sql("ANALYZE notes"), Sql("DROP TABLE notes")])
def test_query_that_would_write_returns_an_error(tmp_path: Path, query: Sql) -> None:
    database = Observed(tmp_path / "notes.db")
    database.apply(CREATE, ApplyContext(Cursor(1, 1), 0, b""))
    assert "readonly" in str(database.query(query).error)
    assert database.query(COUNT) == Result([(0,)])
