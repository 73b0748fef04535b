"""A group whose `Machine` holds a value that no snapshot can restore."""

from __future__ import annotations

from fractions import Fraction
from pathlib import Path
from typing import Any

import pytest

from mosaik import Machine, command, query
from mosaik.errors import SnapshotUnavailable
from mosaik.network import Network
from tests.groups.runtime.snapshots.harness import join


class Shares(Machine, name="shares"):
    parts: dict[str, Any] = {}

    @command
    def give(self, who: str, exact: bool) -> None:
        self.parts[who] = Fraction(1, 3) if exact else 3**100

    @query
    def part(self, who: str) -> Any:
        return self.parts[who]


async def test_refused_state_keeps_the_log_and_is_reported_until_it_is_gone(tmp_path: Path) -> None:
    async with Network("test", data_dir=tmp_path) as network, join(network, Shares()) as group:
        await group.execute_once(Shares.give("secret name", True))
        with pytest.raises(SnapshotUnavailable, match=r"Shares\.parts\[value\].*Fraction"):
            await group.snapshot()
        report = await group.inspect()
        (problem,) = [each for each in report.problems if each.code == "snapshot_failed"]
        assert "Shares.parts[value]" in problem.message
        assert "secret" not in problem.message
        assert group._running.activity.counters.snapshot_failures >= 1
    async with Network("test", data_dir=tmp_path) as network, join(network, Shares()) as group:
        await group.when().online()
        assert await group.query(Shares.part("secret name")) == Fraction(1, 3)
        await group.execute(Shares.give("secret name", False))
        await group.snapshot()
        assert "snapshot_failed" not in {each.code for each in (await group.inspect()).problems}
