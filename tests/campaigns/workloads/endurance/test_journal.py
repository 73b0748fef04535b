"""The checks of idempotency keys and of expiry fail when they should."""

from collections import Counter
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from mosaik.errors import ResultUnavailable
from mosaik.testing import MachineHarness
from tests.campaigns.workloads.endurance import journal
from tests.campaigns.workloads.endurance.journal import JournalModel
from tests.campaigns.workloads.endurance.machines import Ledger


@pytest.mark.parametrize(
    ("reply", "is_purged", "message"),
    [
        (SimpleNamespace(result=2), False, "got 1, and then 2"),
        (ResultUnavailable("dropped", index=1), False, "has lost its result"),
        (SimpleNamespace(result=1), True, "has a result after the purge"),
    ],
)
async def test_repeat_with_a_wrong_reply_fails(
    reply: object, is_purged: bool, message: str
) -> None:
    model = JournalModel(Counter(), 0)
    client = AsyncMock()
    client.execute.return_value.result = 1
    await model.record(client)
    await model.repeat(client)
    if is_purged:
        with model.purging():
            pass
    client.execute.side_effect = [reply]
    with pytest.raises(AssertionError, match=message):
        await model.repeat(client)


@pytest.mark.slow
@pytest.mark.parametrize(
    "fault", [Ledger.record(10), Ledger.expire(9)], ids=["applied twice", "expired early"]
)
async def test_journal_check_after_a_stray_command_fails(
    monkeypatch: pytest.MonkeyPatch, fault: Any
) -> None:
    async def execute(command: Any, **_: object) -> SimpleNamespace:
        return SimpleNamespace(result=harness.execute(command))

    monkeypatch.setattr(journal, "_KEPT_ENTRIES", 3)
    model = JournalModel(Counter(), 0)
    harness = MachineHarness(Ledger)
    for _ in range(11):
        await model.record(AsyncMock(execute=execute))
    model.check("node", harness.query(Ledger.read_journal()))
    harness.execute(fault)
    with pytest.raises(AssertionError, match="the model"):
        model.check("node", harness.query(Ledger.read_journal()))
