"""Evaluate, check and specialize the annotations in the body of a `Machine`."""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from inspect import currentframe
from types import SimpleNamespace
from typing import Annotated, Any, Final, TypeVar, get_args, get_origin, get_type_hints
from weakref import WeakKeyDictionary

from mosaik.errors import CodecError, ConfigError
from mosaik.primitives.encoding.declared_types import require_round_trip

#: The types that a generic machine's type variables stand for.
Bindings = Mapping[Any, Any]


#: The global and local names at each machine's class statement.
_scopes: Final = WeakKeyDictionary[type, tuple[dict[str, Any], dict[str, Any]]]()


def remember_scope(cls: type) -> None:
    """Record the names that the annotations of a class may use. Call it from `__init_subclass__`."""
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
    _scopes[cls] = frame.f_globals, {name: it for name, it in local.items() if _is_type(it)}


def _is_type(value: object) -> bool:
    return isinstance(value, type | TypeVar) or get_origin(value) is not None


def evaluate(annotation: Any, owner: type, where: str) -> Any:
    """Resolve the names in an annotation from the body of `owner`. `where` locates it in errors."""
    module, local = _scopes.get(owner) or (vars(sys.modules[owner.__module__]), {})
    # Methods are left out of the scope, so that one named `list` or `set` hides no type.
    scope = local | {name: each for name, each in vars(owner).items() if _is_type(each)}
    scope |= {each.__name__: each for each in getattr(owner, "__type_params__", ())}
    holder = SimpleNamespace(__annotations__={"it": annotation})
    try:
        return get_type_hints(holder, module, scope, include_extras=True)["it"]
    except (NameError, TypeError, AttributeError, SyntaxError) as error:
        raise ConfigError(
            f"{where}: the annotation {annotation!r} cannot be evaluated: {error}. Define the types "
            "that it uses above the machine, and not under TYPE_CHECKING"
        ) from error


def require_supported(
    of: Any, where: str, check: Callable[[Any], None] = require_round_trip
) -> None:
    """Raise `ConfigError` unless the type passes `check`."""
    try:
        check(of)
    except CodecError as error:
        raise ConfigError(f"{where}: {error}") from error


def bare(of: Any) -> Any:
    """Return the class of an annotation, without type arguments and metadata."""
    if get_origin(of) is Annotated:
        return bare(get_args(of)[0])
    return get_origin(of) or of


def variables_of(of: Any) -> tuple[Any, ...]:
    """Return the type variables in an annotation."""
    if isinstance(of, TypeVar):
        return (of,)
    return getattr(of, "__parameters__", ()) if get_origin(of) else ()


def substitute(of: Any, bindings: Bindings) -> Any:
    """Replace the type variables in an annotation. Those without a binding are kept."""
    if isinstance(of, TypeVar):
        return bindings.get(of, of)
    variables = variables_of(of)
    return of[tuple(bindings.get(each, each) for each in variables)] if variables else of


def bind_variables(cls: type, arguments: tuple[Any, ...]) -> dict[type, Bindings]:
    """Return the bindings of a generic class with these type arguments, and those of its bases."""
    own = dict(zip(getattr(cls, "__parameters__", ()), arguments, strict=False))
    found: dict[type, Bindings] = {}
    for base in reversed(vars(cls).get("__orig_bases__", cls.__bases__)):
        found |= bind_variables(bare(base), tuple(substitute(a, own) for a in get_args(base)))
    return found | {cls: own}
