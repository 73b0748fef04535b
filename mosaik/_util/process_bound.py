"""`ProcessBound`, the base class of the handles that cannot be sent to another process."""

from typing import NoReturn, Self


class ProcessBound:
    """Refuses pickling with an error that names the handle, instead of some lock or key within it.

    A pickle that worked would have to hold the group key, and could end up in a file or a task queue.
    """

    def __reduce__(self) -> NoReturn:
        raise TypeError(
            f"this {type(self).__name__} belongs to its process, and cannot be pickled or deep-copied. "
            "Pass only plain values to a worker process, and let the worker create its own Client, for "
            "example with Client.from_config() at the top level of its module"
        )

    def __copy__(self) -> Self:
        # The default would call `__reduce__`.
        twin = object.__new__(type(self))
        vars(twin).update(vars(self))
        return twin
