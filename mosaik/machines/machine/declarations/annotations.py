"""Evaluate and check the annotations in the body of a `Machine`."""

import sys
from collections.abc import Callable
from inspect import currentframe
from typing import Any, Final, get_args
from weakref import WeakKeyDictionary

from mosaik._util.annotations import is_method, is_type, resolve, types_in
from mosaik._util.causes import foreign_cause
from mosaik.encoding.annotations import annotations_within, class_in, substituted
from mosaik.encoding.declared_types import require_round_trip
from mosaik.errors import CodecError, ConfigError

#: The global and local names at each machine's class statement.
_scopes: Final = WeakKeyDictionary[type, tuple[dict[str, Any], dict[str, Any]]]()


def remember_scope(cls: type) -> None:
    """Remember the names in scope at a class statement, so that its annotations can be evaluated later.

    Call this from `__init_subclass__`.
    """
    frame = currentframe()
    assert frame is not None
    while frame.f_back and frame.f_code.co_name in (
        "remember_scope",
        "__init_subclass__",
        "__new__",
    ):
        frame = frame.f_back
    # Of the local names, only types are kept, so that no other object outlives its function.
    local = {} if frame.f_locals is frame.f_globals else frame.f_locals
    _scopes[cls] = frame.f_globals, {name: it for name, it in local.items() if is_type(it)}


def scope_of_function(function: Any, machine: type) -> type:
    """Return a dummy class to pass to `evaluate` as the owner of a task function's annotations.

    `evaluate` looks names up by class, but a task is a plain function. The dummy's scope has the function's
    globals, and the local types at the class statement of `machine`.
    """
    owner = type(function.__name__, (), {"__module__": function.__module__})
    _scopes[owner] = function.__globals__, _scopes[machine][1]
    return owner


def evaluate(annotation: Any, owner: type, where: str, function: Any = None) -> Any:
    """Resolve the names in an annotation from the body of `owner`, or from the signature of `function` in it.

    `where` locates the annotation in errors.
    """
    module, local = _scopes.get(owner) or (vars(sys.modules[owner.__module__]), {})
    # Methods are left out of the scope, so that one named `list` or `set` hides no type.
    scope = local | types_in(owner, function)
    try:
        return resolve(annotation, module, scope)
    except (NameError, TypeError, AttributeError, SyntaxError) as error:
        raise ConfigError(
            f"{where}: the annotation {annotation!r} cannot be evaluated: {error}. mosaik needs its "
            "value at run time, so define the types that it uses above the machine, and not under "
            "TYPE_CHECKING"
        ) from None


def require_supported(
    of: Any, where: str, check: Callable[[Any], None] = require_round_trip
) -> None:
    """Raise `ConfigError` unless values of the type `of` can be encoded, as decided by `check`."""
    # Python evaluates the value of a `type` statement, and Pydantic the fields of a model.
    for path, part in annotations_within(of):
        if is_method(part):
            raise ConfigError(
                f"{where}: {f'at {path}, ' * bool(path)}a method hides a type of the same name. "
                "Import that type under another name, or write it with its module"
            )
    try:
        check(of)
    except CodecError as error:
        raise ConfigError(f"{where}: {error}") from foreign_cause(error)


def bind_variables(cls: type, arguments: tuple[Any, ...]) -> dict[type, dict[Any, Any]]:
    """Return the value of each type variable of `cls` and its bases, given the type `arguments` of `cls`."""
    own = dict(zip(getattr(cls, "__parameters__", ()), arguments, strict=False))
    found: dict[type, dict[Any, Any]] = {}
    for base in reversed(vars(cls).get("__orig_bases__", cls.__bases__)):
        passed = tuple(substituted(each, own) for each in get_args(base))
        found |= bind_variables(class_in(base), passed)
    return found | {cls: own}
