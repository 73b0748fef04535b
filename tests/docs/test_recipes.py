"""The machines of ``examples/ledger.py`` and ``examples/backfills.py`` do what they say."""

from datetime import UTC, date, datetime, timedelta

import pytest

from examples.backfills import Nightly, Visit, Visits, WithSites
from examples.ledger import RETENTION, STEP, Meter, Usage, WithRefunds
from mosaik.testing import MachineHarness


@pytest.mark.slow
def test_ledger_expires_rows_in_steps_and_keeps_its_sums_correct() -> None:
    harness = MachineHarness(Meter, start=datetime(2027, 1, 15, tzinfo=UTC))
    for _ in range(STEP + 1):
        harness.execute(Meter.record(Usage("ann", 2)))
    harness.advance(RETENTION.total_seconds() + 3600)
    harness.execute(Meter.record(Usage("ann", 5)))

    harness.run_tasks()
    assert len(harness.machine.ledger) == 2  # after the first step
    harness.advance(1)
    assert len(harness.machine.ledger) == 1
    assert harness.query(Meter.used(date(2027, 1, 1), "ann")) == 2 * (STEP + 1)
    assert harness.query(Meter.used(date(2027, 2, 1), "ann")) == 5

    harness.restart(WithRefunds)
    outage = datetime(2027, 2, 14, tzinfo=UTC)
    harness.execute(WithRefunds.refund(outage, outage + timedelta(days=1)))
    harness.run_backfills()
    assert harness.query(Meter.used(date(2027, 2, 1), "ann")) == 0


def test_backfill_of_a_command_erases_a_user_and_then_closes_the_ticket() -> None:
    harness = MachineHarness(Visits)
    for number, user in enumerate(["ann", "bob", "ann"]):
        harness.execute(Visits.record(number, Visit("shop/cart", user)))
    harness.execute(Visits.erase(7, "ann"))

    harness.run_backfills(rows=1)
    assert [it.user for it in harness.machine.visits.values()] == ["", "bob", "ann"]
    harness.run_backfills()
    assert [it.user for it in harness.machine.visits.values()] == ["", "bob", ""]
    assert harness.machine.erased == {7}


def test_periodic_task_starts_a_backfill() -> None:
    harness = MachineHarness(Nightly)
    harness.execute(Nightly.record(0, Visit("shop/cart", "guest")))
    harness.advance(24 * 3600)
    harness.run_tasks()
    harness.run_backfills()
    assert harness.machine.visits[0].user == ""


def test_migration_starts_a_backfill() -> None:
    harness = MachineHarness(Visits)
    harness.execute(Visits.record(0, Visit("shop/cart", "ann")))
    harness.restart(WithSites)
    harness.upgrade()
    harness.run_backfills()
    assert harness.machine.visits[0].site == "shop"
