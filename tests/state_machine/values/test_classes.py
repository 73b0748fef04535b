"""The names under which classes are saved."""

from dataclasses import make_dataclass

import pytest

from mosaik import Since, Unknown
from mosaik.coordination import Event, Item
from mosaik.machines import MachineContext
from mosaik.machines.key_value.results import Outcome
from mosaik.state_machine.values.classes import Classes


@pytest.mark.parametrize("cls", [Item, Event, MachineContext, Unknown, Since, Outcome])
def test_class_of_mosaik_with_a_namesake_is_saved_without_its_module(cls: type) -> None:
    namesake = make_dataclass(cls.__name__, [("count", int)])
    assert Classes([cls, namesake]).name(cls) == (cls.__name__, f"mosaik.{cls.__name__}")
