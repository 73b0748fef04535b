"""The steps (commands, queries and delays) that `check_machine` runs, and how a caller writes them."""

from typing import Any, Final, Literal, NamedTuple, get_args

from mosaik.encoding.annotations import class_in, union_members
from mosaik.encoding.codec import Codec
from mosaik.machines.machine.base import Machine
from mosaik.primitives.entry import InternalCommand
from mosaik.state_machine.protocol.calls import Command, Query
from mosaik.state_machine.protocol.state_machine import StateMachine

#: The method of `MachineHarness` that takes a step.
Action = Literal["execute", "query", "advance"]


class Step(NamedTuple):
    """A command, a query or a delay in seconds.

    The value alone does not tell which, because a `StateMachine` may have numbers as its commands, or one
    class for both its commands and its queries.
    """

    action: Action
    value: Any


class StepTypes:
    """The types of one machine's commands and queries.

    Attributes:
        codecs: The codec of each type that a caller may send, by its action and the type.
    """

    def __init__(self, machine: StateMachine[Any, Any, Any]) -> None:
        self._is_machine: Final = isinstance(machine, Machine)
        self.codecs: Final[dict[tuple[Action, Any], Codec[Any]]] = {}
        self._add("execute", machine.command_type, Command)
        self._add("query", machine.query_type, Query)

    def _add(self, action: Action, of: Any, base: type) -> None:
        for member in union_members(type(None) if of is None else of):
            bases = getattr(class_in(member), "__mro__", ())
            # A `Machine` without queries has a placeholder for them, which lacks the base class.
            if InternalCommand not in bases and (base in bases or not self._is_machine):
                self.codecs[action, member] = Codec(of, strict=True)

    def read(self, written: Any) -> Step:
        """Return the step for an item of `examples`: a bare value, or a pair of an action and a value."""
        cls = written.__class__
        if cls is tuple and len(written) == 2 and written[0] in get_args(Action):
            return Step(*written)
        for action, of in self.codecs:
            if class_in(of) is cls:
                return Step(action, written)
        if isinstance(written, int | float):
            return Step("advance", written)
        return Step("query" if issubclass(cls, Query) else "execute", written)

    def needs_action(self, step: Step) -> bool:
        """Return True if a step must be written as ``(action, value)``, as its bare value is ambiguous."""
        bare = self.read(step.value)
        return bare.action != step.action or bare.value is not step.value
