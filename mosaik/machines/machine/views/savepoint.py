"""`Savepoint`, the undo log of a command that another command has called.

Theory of operation
-------------------
A savepoint is a list of steps, which `undo` runs from the last to the first. Whatever writes a row, binds an
attribute or stages a timer adds the step that reverses it.

Objects are modified in place, without notice. So the savepoint remembers the parts of each object at the
moment at which the command can first reach it: as an argument, or through an attribute or a row. Undoing
puts those parts back into the same object, so every alias of the calling command stays valid. The cost
follows what the inner command touches, and not what its caller has touched before.

If the command returns, its steps join those of the enclosing savepoint, or are dropped if there is none.
"""

from collections.abc import Callable
from typing import Any, Final

from mosaik.state_machine.values.object_state import states_within


class Savepoint:
    """The steps that undo a command which another command has called.

    `views` is the base class of the containers that are backed by the stored state. They add their own undo
    steps, so `watch` skips them.
    """

    __slots__ = ("_check", "_seen", "_views", "steps")

    def __init__(self, check: Callable[[], None], views: type) -> None:
        self.steps: Final[list[Callable[[], None]]] = []
        self._check: Final = check
        self._views: Final = views
        self._seen: Final[dict[int, Any]] = {}

    def watch(self, value: Any) -> None:
        """Remember the contents of the mutable objects in a value, so that `undo` can restore them.

        Call it before the inner command gets the value.
        """
        for state in states_within(value, self._seen, self._views):
            self._check()
            self.steps.append(state.restore)

    def undo(self) -> None:
        """Run the undo steps in reverse. If any fails, finish the others and raise the first error."""
        problem: Exception | None = None
        while self.steps:
            try:
                self.steps.pop()()
            except Exception as error:  # noqa: BLE001 - the encoder of a registered type may raise anything
                problem = problem or error
        if problem is not None:
            raise problem
