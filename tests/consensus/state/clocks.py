"""Voters whose wall clocks a test can set."""

from collections.abc import Sequence

import pytest

from mosaik.consensus import Effects, EventKind, Input, View
from tests.consensus.transcript import Transcript
from tests.simulation.core.node import SimNode

YEAR = 365 * 86_400_000
TODAY = 56 * YEAR


class Clocks(Transcript):
    """Three voters whose wall clocks are correct until the test changes them. Node 1 leads."""

    def __init__(self) -> None:
        super().__init__()
        self.reported: list[tuple[str, str]] = []
        self.errors: dict[str, int] = {}
        self.do("node 1 2 3 expect=3", "bond all", "deliver", "run 5")

    def do(self, *commands: str) -> None:
        for command in commands:
            self.execute(command)

    def step(self, node: SimNode, inputs: Sequence[Input]) -> None:
        node.clock_ms = TODAY + self.errors.get(node.name, 0)
        super().step(node, inputs)

    def observe(
        self, node: SimNode, inputs: Sequence[Input], before: View, effects: Effects
    ) -> None:
        self.reported += [
            (node.name, e.detail) for e in effects.events if e.kind is EventKind.CLOCK_JUMP
        ]

    def error(self, leader: int = 1) -> int:
        """Return the timestamp of a new command minus the true time, in milliseconds."""
        self.do(f"submit {leader} x", "deliver")
        core = self._one(str(leader)).core
        assert core is not None
        assert core.view.is_leader
        [entry] = core.entries(core.view.last_index, core.view.last_index) or []
        return entry.time_ms - TODAY - int(self.now * 1000)

    def restart_all(self, *, down: int, leader: int) -> None:
        self.do("crash 1", "crash 2", "crash 3", f"tick {down}", "start 1", "start 2", "start 3")
        self.do("bond all", "deliver", f"campaign {leader}", "deliver")


def about(ms: int) -> object:
    return pytest.approx(ms, abs=5, rel=0)
