"""The names under which classes are saved."""

from dataclasses import make_dataclass

import pytest

from mosaik import Since, Unknown
from mosaik.coordination import Event, Item
from mosaik.machines import MachineContext
from mosaik.state_machine.values.classes import Classes


@pytest.mark.parametrize(
    ("cls", "saved"),
    [
        (Item, "mosaik.machines.protocol.events.Item"),
        (Event, "mosaik.machines.protocol.events.Event"),
        (MachineContext, "mosaik.machines.protocol.context.MachineContext"),
        (Unknown, "mosaik.machines.values.unknown.Unknown"),
        (Since, "mosaik.primitives.encoding.records.Since"),
    ],
)
def test_moved_class_with_a_namesake_is_saved_as_in_0_11(cls: type, saved: str) -> None:
    namesake = make_dataclass(cls.__name__, [("count", int)])
    assert Classes([cls, namesake]).name(cls) == (cls.__name__, saved)
