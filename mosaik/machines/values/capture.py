"""A view of mutable values as they were at one time, while commands go on modifying them.

Theory of operation
-------------------
A snapshot is written on a worker thread, from the live objects. Before a command can reach a mutable
object, `Capture.preserve` saves the parts that it has, and those of everything that it leads to. The
thread prefers saved parts to live ones. So the live state is only ever read, and an object that is in
two places stays one object.

No lock is needed. The thread first splits the live object and then looks for saved parts. If there
are none, no command had reached the object when it was split.

Two kinds of container are saved without their contents, which makes a large state cheap to capture:

* A *guarded* dict preserves each value at the moment when it hands the value out.
* The items of a *flat* container are declared immutable. The writer refuses one that is not.
"""

from collections.abc import Callable, Iterable
from typing import Any, Final

from mosaik.machines.values.classes import is_immutable_class
from mosaik.machines.values.guarded import observe
from mosaik.machines.values.shapes import ATOMS, Shape, Split, UnsupportedValue, shape_of

#: A thread holds the interpreter lock while it frees this many objects.
_RELEASE_STEP: Final = 2000


class Capture:
    """The saved parts of the objects that commands may have modified since the capture began.

    `is_reading` is True during a query, which modifies nothing. `flat` has the `id` of each flat container.
    """

    def __init__(self, is_reading: Callable[[], bool] = lambda: False) -> None:
        self._is_reading = is_reading
        self._saved: dict[int, Split | UnsupportedValue] = {}
        #: Keeps the saved objects alive, so that no other object gets their `id`.
        self._objects: list[Any] = []
        self.flat: Final[set[int]] = set()

    def add_container(self, value: Any, *, is_flat: bool) -> None:
        """Save only the parts of a container that is flat or guarded. Call this before `preserve`."""
        shape = shape_of(value.__class__)
        if shape is not None and (is_flat or observe(value, self)):
            self._save(value, shape)
            if is_flat:
                self.flat.add(id(value))

    def preserve(self, values: Iterable[Any]) -> None:
        """Save the parts of these values and of everything in them, unless they are saved."""
        if self._is_reading():
            return
        level = values
        while classes := set(map(type, level)) - ATOMS:
            shapes = {cls: shape_of(cls) for cls in classes if not is_immutable_class(cls)}
            below: list[Any] = []
            for value in level if shapes else ():
                if (shape := shapes.get(value.__class__)) and id(value) not in self._saved:
                    below += self._save(value, shape)
            level = below

    def _save(self, value: Any, shape: Shape) -> Iterable[Any]:
        self._objects.append(value)
        try:
            split = self._saved[id(value)] = shape.split(value)
        except UnsupportedValue as error:  # It fails the snapshot, and not the command.
            self._saved[id(value)] = error
            return ()
        return split[1]

    def split(self, value: Any, shape: Shape) -> Split:
        """Return the parts that a value had when the capture began, or raise the error of that time."""
        if (split := self._saved.get(id(value))) is None:
            try:
                split = shape.split(value)
            except Exception:
                if id(value) not in self._saved:  # Otherwise a command modified it meanwhile.
                    raise
                return self.split(value, shape)
            split = self._saved.get(id(value), split)
        if isinstance(split, UnsupportedValue):
            raise split
        return split

    def close(self) -> None:
        """Stop saving, and free what was saved."""
        self._is_reading = lambda: True
        while self._saved:
            split = self._saved.popitem()[1]
            if isinstance(split, tuple) and isinstance(split[1], list):
                release(split[1])
        release(self._objects)


def release(items: list[Any]) -> None:
    """Empty a list in small steps, between which other threads can run."""
    while items:
        del items[-_RELEASE_STEP:]
