"""An attribute at its default is shown with that value, which the version's spec holds."""

from collections import deque
from copy import copy
from dataclasses import dataclass
from enum import Enum
from pathlib import Path
from typing import Any
from unittest.mock import Mock, patch

import pytest

from mosaik import Machine, command
from mosaik.admin.state import StateReader
from mosaik.machines.machine.inspection.text import to_json
from mosaik.machines.machine.replication.code import RowsCode
from mosaik.primitives import machine_spec
from mosaik.primitives.machine_spec import machine_spec_codec
from mosaik.replica.apply.kind_choice import kind_of
from tests.replica.snapshots.sole_voter import running


class Mode(Enum):
    OPEN = 1


@dataclass
class Rules:
    mode: Mode = Mode.OPEN


class Shop(Machine, name="shop"):
    limit: int = 100
    rules: Rules = Rules()
    stock: dict[str, int] = {"hay": 5, "oats": 2}
    recent: deque[str] = deque(maxlen=3)
    banner: str = "x" * 20_000
    aliased: dict[str, list[int]] = dict.fromkeys("ab", [0])  # noqa: RUF024 - it cannot be rows

    @command
    def take(self, count: int) -> None:
        self.limit -= count
        self.stock["hay"] -= count


async def backed_up(directory: Path) -> StateReader:
    async with running(directory, Shop()) as group:
        await group.snapshot()
        await group.execute_many([Shop.take(1), Shop.take(-1)])
        await group.backup(directory / "backup")
    return StateReader(directory / "backup")


def changes(reader: StateReader, attribute: str) -> list[tuple[Any, Any, Any]]:
    return [(it.key, it.before, it.after) for it in reader.history(attribute)]


@pytest.mark.slow
async def test_state_and_history_show_each_default_that_can_be_recorded(tmp_path: Path) -> None:
    reader = await backed_up(tmp_path)
    state = reader.state()
    assert {it.name: (it.rows, to_json([*state.rows(it.name)])) for it in state.attributes()} == {
        "limit": (1, [[None, 100]]),
        "rules": (1, [[None, {"@": "Rules", "mode": "OPEN"}]]),
        "stock": (2, [["hay", 5], ["oats", 2]]),
        "recent": (0, []),
        "banner": (1, [[None, Shop.banner]]),
        "aliased": (1, [[None, {"@": "@default"}]]),
    }
    assert changes(reader, "limit") == [(None, 100, 99), (None, 99, 100)]
    assert changes(reader, "stock") == [("hay", 5, 4), ("hay", 4, 5)]


@pytest.mark.slow
async def test_default_that_the_spec_lacks_is_shown_from_its_row(tmp_path: Path) -> None:
    earlier = kind_of(Shop()).code.spec(1)
    with patch.multiple(
        RowsCode,
        successor=Mock(return_value=earlier),
        amended=Mock(side_effect=copy),
    ):
        reader = await backed_up(tmp_path)
    assert changes(reader, "limit")[0] == (None, 100, 99)


def test_defaults_never_take_a_spec_over_its_limit() -> None:
    code = kind_of(Shop()).code

    def size(limit: int) -> int:
        with patch.object(machine_spec, "MAX_SPEC_BYTES", limit):
            return len(machine_spec_codec.encode(code.successor(None, 1)))

    bare = size(0)
    assert bare < size(bare + 150) <= bare + 150
