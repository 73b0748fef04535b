"""The groups of a node share a tenth of its volume."""

import shutil
from pathlib import Path
from unittest.mock import Mock

import pytest

from mosaik.replica.sessions.keys import result_budget
from mosaik.replica.sessions.keys.pages import MEMORY_BUDGET, PageStore
from mosaik.replica.sessions.keys.result_budget import ResultBudget
from tests.waiting import until


@pytest.fixture
def volume(monkeypatch: pytest.MonkeyPatch) -> Mock:
    usage = Mock(return_value=Mock(total=10_000))
    monkeypatch.setattr(shutil, "disk_usage", usage)
    return usage


@pytest.mark.usefixtures("volume")
async def test_group_gets_what_others_leave_and_at_least_an_equal_part(tmp_path: Path) -> None:
    budget, stores = ResultBudget(), [PageStore() for _ in range(3)]
    busy, other, _idle = stores
    for store in stores:
        await budget.join(store, tmp_path)
    budget.update(busy, 900)
    assert [each.file_budget for each in stores] == [1000, 500, 500]
    budget.update(other, 200)
    assert [each.file_budget for each in stores] == [800, 500, 333]
    budget.leave(other)
    assert busy.file_budget == 1000


async def test_budget_follows_a_volume_that_grows(
    tmp_path: Path, volume: Mock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(result_budget, "_MEASURE_INTERVAL", -1)
    budget, store = ResultBudget(), PageStore()
    await budget.join(store, tmp_path)
    volume.return_value.total *= 2
    budget.update(store, 1)
    await until(lambda: store.file_budget == 2000)


async def test_volume_of_unknown_size_leaves_the_budget_of_memory(
    tmp_path: Path, volume: Mock
) -> None:
    volume.side_effect = OSError
    await ResultBudget().join(store := PageStore(), tmp_path)
    assert store.file_budget == MEMORY_BUDGET
