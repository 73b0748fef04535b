"""The checks of the ledger's rows, backfills, process tasks and purges fail when they should."""

import asyncio
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from mosaik.testing import Cluster, MachineHarness
from tests.campaigns.workloads.endurance import backups, purges, rows
from tests.campaigns.workloads.endurance.clients import Clients
from tests.campaigns.workloads.endurance.machines import (
    Books,
    CostlyLedger,
    CountingLedger,
    FreeLedger,
    Ledger,
)
from tests.campaigns.workloads.endurance.rows import RowModel, summarize
from tests.services.purge.people import MARK


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["lost write", "repeated visit", "missed visit"])
def test_row_model_accepts_a_backfill_across_renames_and_refuses_a_fault(
    monkeypatch: pytest.MonkeyPatch, fault: str
) -> None:
    def check(backfills: int) -> None:
        model.check("node", summarize(harness.query(Ledger.read_accounts(0))), backfills)

    monkeypatch.setattr(rows, "ACCOUNT_KEYS", range(16))
    model, harness = RowModel(1, 0), MachineHarness(CountingLedger)
    for command in (*model.fill(), Ledger.visit_all()):
        harness.execute(command)
    for build in (CostlyLedger, FreeLedger):
        harness.run_backfills(rows=3)
        harness.restart(build, rollout=True)
        harness.execute(model.change(0))
    harness.run_backfills()
    check(1)
    if fault == "lost write":
        model.mark(MARK)
    else:
        harness.execute(Ledger.visit_all())
        harness.run_backfills(rows=1)
    with pytest.raises(AssertionError, match="the model"):
        check(2 if fault == "missed visit" else 1)


@pytest.mark.parametrize(("weighed", "weight"), [(3, 4), (2, 2)])
async def test_check_ledger_refuses_a_repeated_process_task(weighed: int, weight: int) -> None:
    workload, site, empty = Clients(1, 0), AsyncMock(), Books._make(0 for _ in Books._fields)
    workload.sites, workload.counts["process tasks"] = [site], 2
    site.ledger.query.return_value = empty._replace(weighed=2, weight=3)
    await workload.check_ledger(0)
    site.ledger.query.return_value = empty._replace(weighed=weighed, weight=weight)
    with pytest.raises(AssertionError):
        await workload.check_ledger(0)


def test_value_outside_the_rows_counts_as_neither_stored_nor_erased(tmp_path: Path) -> None:
    backups.configure(cluster := Cluster(tmp_path))
    purges.check_erased(cluster)
    for node in cluster:
        node.data_dir.mkdir(exist_ok=True)
        (node.data_dir / "sqlite.db").write_text(MARK)
    with pytest.raises(AssertionError, match="not on disk"):
        purges.check_stored(cluster)
    with pytest.raises(AssertionError, match="still has"):
        purges.check_erased(cluster)


def test_value_in_the_backup_does_not_count_as_erased(tmp_path: Path) -> None:
    backups.configure(cluster := Cluster(tmp_path))
    (backups.bucket_of(cluster) / "old.run").write_text(MARK)
    with pytest.raises(AssertionError, match="the backup still has"):
        purges.check_erased(cluster)


async def test_purge_with_an_obstacle_fails_although_every_member_is_done(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(purges, "TIMEOUT", 0)
    report = Mock(index=1, is_complete=False, outstanding=(), members=(), obstacles=("a backfill",))
    operator = AsyncMock()
    operator.purge.return_value = report
    operator.purge_status.return_value = report
    with pytest.raises(AssertionError, match=r"not complete.*a backfill"):
        await purges.purge(operator, asyncio.Event())
