"""The campaign of floods notices a command that was refused, and is applied anyway."""

from pathlib import Path

import pytest

from tests.campaigns.runner import run
from tests.campaigns.workloads.floods import Arrivals, Floods
from tests.platforms import needs_linux


class LateArrival(Floods):
    """Planted bug: a command reaches the leader after its call has failed with `Offline`."""

    async def recover(self) -> None:
        await self._bystander.execute(Arrivals.add(min(self._refused)))


@pytest.mark.campaign
@needs_linux("loopback addresses")
async def test_floods_fails_its_check_if_a_refused_command_is_applied(tmp_path: Path) -> None:
    with pytest.raises(AssertionError, match="a refused command was applied"):
        await run(tmp_path, LateArrival(), faults=1)
