"""Creation of the state machine that a configuration file names."""

from importlib import import_module
from typing import Any, Final, TypeGuard

from mosaik.errors import ConfigError
from mosaik.machines.protocol.state_machine import StateMachine

_DEFAULT: Final = "mosaik.machines:KeyValue"


def create_machine(name: str | None) -> StateMachine[Any, Any, Any]:
    """Call the factory at ``package.module:name``. The default is `KeyValue`."""
    if name is None:
        name = _DEFAULT
    module, _, attribute = name.partition(":")
    try:
        machine: object = getattr(import_module(module), attribute)()
    except (ImportError, AttributeError, TypeError, ValueError) as error:
        remedy = _remedy(error, module, attribute)
        raise ConfigError(f"cannot create the state machine {name!r}: {error}; {remedy}") from error
    if not _is_machine(machine):
        raise ConfigError(f"{name!r} returned a {type(machine).__name__}, not a StateMachine")
    return machine


def _remedy(error: Exception, module: str, attribute: str) -> str:
    if attribute and isinstance(error, ImportError):
        is_missing = isinstance(error, ModuleNotFoundError)
        if is_missing and error.name == module.partition(".")[0]:
            return "start the node in that module's directory, or set PYTHONPATH"
        # A missing submodule, as in "orders.py:Orders", suggests a malformed name.
        if not (is_missing and f"{module}.".startswith(f"{error.name}.")):
            return "correct that import in the application, or install what it needs"
    return "write it as package.module:name, where name can be called without arguments"


def _is_machine(value: object) -> TypeGuard[StateMachine[Any, Any, Any]]:
    return isinstance(value, StateMachine)
