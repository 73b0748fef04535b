"""Creation of the state machine that a configuration file names."""

from importlib import import_module
from pathlib import Path
from traceback import walk_tb
from typing import Any, Final, TypeGuard

from mosaik._util.causes import foreign_cause
from mosaik.errors import ConfigError
from mosaik.state_machine.protocol.state_machine import StateMachine

_DEFAULT: Final = "mosaik.machines:KeyValue"


def create_machine(name: str | None) -> StateMachine[Any, Any, Any]:
    """Call the factory at ``package.module:name``. The default is `KeyValue`."""
    if name is None:
        name = _DEFAULT
    machine = call_named(name, "create the state machine")
    if not _is_machine(machine):
        raise ConfigError(f"{name!r} returned a {type(machine).__name__}, not a StateMachine")
    return machine


def call_named(name: str, purpose: str) -> object:
    """Import ``package.module:name``, call it without arguments, and return the result.

    If that fails, raise a `ConfigError` whose message starts with "cannot" and then ``purpose``.
    """
    module, _, attribute = name.partition(":")
    try:
        return getattr(import_module(module), attribute)()
    except Exception as error:  # noqa: BLE001 - the application's code may raise anything
        problem = _describe(error, module, attribute)
        # A module with a syntax error never runs, so it has no frame.
        cause = error if isinstance(error, SyntaxError) else foreign_cause(error)
        raise ConfigError(f"cannot {purpose} {name!r}: {problem}") from cause


def _describe(error: Exception, module: str, attribute: str) -> str:
    """Return why a call of ``module:attribute`` failed: the place in its code, or how to correct the name."""
    location = _location_in(module.partition(".")[0], error)
    if isinstance(error, ConfigError):
        return f"{error}{location}"
    if isinstance(error, SyntaxError):
        return f"SyntaxError: {error}"
    if location and not isinstance(error, ImportError):
        return f"{type(error).__name__}: {error}{location}"
    return f"{error}; {_remedy(error, module, attribute)}"


def _location_in(package: str, error: Exception) -> str:
    """Return the file and line of an error's innermost traceback frame in ``package``, or an empty string."""
    locations = [
        f" ({Path(frame.f_code.co_filename).name}, line {line})"
        for frame, line in walk_tb(error.__traceback__)
        if frame.f_globals.get("__name__", "").partition(".")[0] == package != "mosaik"
    ]
    return locations[-1] if locations else ""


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
