"""A report has the size of each stored attribute, and none of its keys or values."""

from pathlib import Path

from mosaik.admin.state import StateReader
from tests.monitoring.endpoint import Vault
from tests.replica.snapshots.sole_voter import running


async def test_sizes_follow_writes_and_are_the_same_after_a_restore(tmp_path: Path) -> None:
    async with running(tmp_path, Vault()) as group:
        for number, length in ((1, 5000), (2, 300), (3, 7000), (1, 700), (3, 0)):
            await group.execute(Vault.store(f"secret{number}", length))
        await group.snapshot()
        report = await group.inspect()
        await group.backup(tmp_path / "backup")
    items, newest = report.attributes
    assert (items.name, items.rows, newest.name, newest.rows) == ("items", 2, "newest", 1)
    assert 1000 < items.size < 1050
    shown = StateReader(tmp_path / "backup").state().attributes()
    assert [each.size for each in shown] == [items.size, newest.size]
    assert "secret" not in repr(report)
    async with running(tmp_path, Vault()) as group:
        assert (await group.inspect()).attributes == report.attributes
