"""The names by which the nodes of a test cluster, which are other processes, import their state machine."""

import site
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

from mosaik.errors import ConfigError
from mosaik.state_machine.protocol.state_machine import StateMachine

#: A state machine's class, a function that creates the machine, or the ``package.module:name`` of either.
type MachineSource = str | Callable[[], StateMachine[Any, Any, Any]]


def import_name(machine: object) -> str:
    """Return a machine's ``package.module:name``. Raise `ConfigError` if no other process could import it."""
    if isinstance(machine, str):
        return machine
    if issubclass(cls := type(machine), StateMachine):
        raise ConfigError(f"pass the class {cls.__name__}, not an instance of it")
    if not callable(machine) or (isinstance(machine, type) and StateMachine not in machine.__mro__):
        raise ConfigError(
            "machine takes the class of a state machine, a function that creates one, or the "
            f"'package.module:name' of either, not {machine!r}"
        )
    module, name = getattr(machine, "__module__", ""), getattr(machine, "__qualname__", "")
    loaded = sys.modules.get(module)
    if module == "__main__" or (loaded is not None and not hasattr(loaded, "__file__")):
        remedy = "Move it from the script or notebook into a module"
    elif getattr(loaded, name, None) is not machine:
        remedy = (
            "Define it at the top level of a module. If it takes arguments or type arguments, pass a "
            "top-level function that creates the machine"
        )
    else:
        return f"{module}:{name}"
    raise ConfigError(
        f"each node is a separate process, which cannot import the machine {machine!r}. {remedy}"
    )


def import_directory(machine: MachineSource | None) -> Path | None:
    """Return the directory that a node must add to its path to import a class or function, if any.

    This process may have found the module through an entry of `sys.path` that a node lacks, such as the
    directory of a script. Installed packages need none, and theirs would shadow the standard library.
    """
    if machine is None or isinstance(machine, str):
        return None
    parts = machine.__module__.split(".")
    file = Path(sys.modules[machine.__module__].__file__ or "").absolute()
    directory = file.parent if file.stem == "__init__" else file.with_suffix("")
    if parts[0] == "mosaik" or [*directory.parts[-len(parts) :]] != parts:
        return None
    root = directory.parents[len(parts) - 1]
    installed = (*site.getsitepackages(), site.getusersitepackages())
    return None if root in map(Path, installed) else root
