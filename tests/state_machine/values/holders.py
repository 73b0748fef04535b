"""Machines that hold one value of a given type."""

import types
from typing import Any

from mosaik import Machine


def machine_with(of: Any, default: Any) -> Any:
    """Return the class of a machine whose only attribute is `it`."""
    body = {"__annotations__": {"it": of}, "it": default}
    return types.new_class("Holder", (Machine,), {"name": "holder"}, lambda it: it.update(body))


def holding(of: Any, default: Any, value: Any) -> Any:
    machine = machine_with(of, default)()
    machine.it = value
    return machine


def restored(machine: Any, cls: Any = None) -> Any:
    other = (cls or machine.__class__)()
    other.restore(machine.snapshot())
    return other
