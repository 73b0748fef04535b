"""Enforce the unique indexes of a machine in no group, whose attributes are ordinary Python objects."""

from collections.abc import Callable, Generator, Iterable
from contextlib import contextmanager
from typing import Any

from mosaik.machines.machine.evaluation.inner_call import keep_values
from mosaik.machines.machine.indexes.declaration import DeclaredIndex
from mosaik.machines.machine.indexes.entries import scan
from mosaik.machines.machine.views.savepoint import Savepoint
from mosaik.machines.machine.views.view import ContainerView


@contextmanager
def keeping_unique(
    indexes: Iterable[DeclaredIndex], attributes: dict[str, Any], get: Callable[[str], Any]
) -> Generator[None]:
    """Raise `DuplicateKey` if the command that runs in the block leaves a duplicate in one of `indexes`.

    After any error, the command's changes to `attributes` are undone in place. Otherwise a duplicate that a
    failed command has left would be blamed on the next command. `attributes` has the objects that were read
    or assigned so far, and `get` returns any attribute. The cost grows with the size of the state.
    """
    savepoint = Savepoint(lambda: None, ContainerView)
    savepoint.watch(attributes)
    try:
        yield
        for index in indexes:
            scan(index, get(index.definition.source))
    except BaseException as error:
        keep_values(error)
        savepoint.undo()
        raise
