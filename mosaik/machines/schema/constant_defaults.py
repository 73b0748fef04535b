"""Decides whether the default of a field is a constant, so that it can stand for values that lack the field.

Theory of operation
-------------------
Calling a factory proves nothing: a clock in days, or a setting from the environment, gives the same value
twice. So a factory counts as constant only if it has no way to reach anything that varies. That is:

* a standard class that builds a value from its arguments alone, or an enum;
* a record class that runs no code of the application, and whose own factories are constant;
* a function that names nothing but such classes, members of enums, and other such functions. Its instructions
  are read, and any other use of a name disqualifies it, even that of a global that looks like a constant.

Whatever these rules do not recognize may vary.
"""

import builtins
import dis
from collections.abc import Iterable
from enum import EnumType
from functools import lru_cache, partial
from types import CodeType, FunctionType, ModuleType
from typing import Any, Final, get_origin

from msgspec import NODEFAULT

from mosaik._util.annotations import imported
from mosaik.encoding.records import (
    CopiedDefault,
    RecordField,
    fields_of,
    is_attrs_class,
    is_model,
    is_record,
)

#: The classes that build a value from their arguments alone, by their top-level package.
_PURE: Final = {
    "builtins": "bool bytearray bytes complex dict float frozendict frozenset int list range set str tuple",
    "collections": "Counter OrderedDict defaultdict deque",
    "datetime": "date datetime time timedelta timezone",
    "decimal": "Decimal",
    "fractions": "Fraction",
    "ipaddress": "IPv4Address IPv4Network IPv6Address IPv6Network",
    "mosaik": "Table",
    "pathlib": "Path PurePath PurePosixPath",
    "uuid": "UUID",
    "zoneinfo": "ZoneInfo",
}
#: The methods through which a record class runs code of the application when it is called.
_HOOKS: Final = (
    "__post_init__",
    "__attrs_pre_init__",
    "__attrs_post_init__",
    "__pydantic_post_init__",
)
_MISSING: Final = object()


def constant_default(field: RecordField) -> Any:
    """Return a field's default. Raise `TypeError` unless it has one that cannot vary."""
    if field.factory is not NODEFAULT and not _is_pure(field.factory, ()):
        raise TypeError(
            f"the default of the field `{field.name}` may vary; give it a constant, such as None, or a "
            "factory that has only literals, such as `list` or `lambda: [1, 2]`"
        )
    return field.fixed_default()


def _is_pure(function: Any, callers: tuple[Any, ...]) -> bool:
    """Return True if the result of calling `function` depends only on its arguments.

    `callers` are the functions that are already being examined, which stops a recursion.
    """
    if any(function is each for each in callers):
        return False
    callers = (*callers, function)
    if isinstance(function, CopiedDefault):
        return True
    if type(function) is partial:
        arguments: list[Any] = [*function.args, *function.keywords.values()]
        return _is_pure(function.func, callers) and all(
            _is_literal(each) or _is_pure(each, callers) for each in arguments
        )
    if isinstance(function, FunctionType):
        has_defaults = function.__defaults__ or function.__kwdefaults__
        return not has_defaults and _is_pure_code(function.__code__, function, callers)
    cls = get_origin(function) or function
    if not isinstance(cls, type):
        return False
    if is_record(cls):
        factories = (each.factory for each in fields_of(cls) if each.factory is not NODEFAULT)
        return _only_assigns(cls) and all(_is_pure(each, callers) for each in factories)
    package = cls.__module__.partition(".")[0]
    return isinstance(cls, EnumType) or cls.__name__ in _PURE.get(package, "").split()


def _is_literal(value: Any) -> bool:
    cls = value.__class__
    return value is None or cls in (bool, bytes, float, int, str) or isinstance(cls, EnumType)


def _is_pure_code(code: CodeType, function: FunctionType, callers: tuple[Any, ...]) -> bool:
    """Return True if the bytecode `code` refers to nothing whose value could differ between calls.

    `code` belongs to `function`, or to a function that is nested in it.
    """
    #: What the instructions so far have named, as in ``module.Enum.MEMBER``.
    named: Any = _MISSING
    for opname, name in _instructions(code):
        if opname in ("LOAD_ATTR", "LOAD_METHOD") and isinstance(named, ModuleType | EnumType):
            named = getattr(named, name, _MISSING)
            if isinstance(named.__class__, EnumType):
                named = _MISSING
            elif named is _MISSING:
                return False
            continue
        if named is not _MISSING and not _is_pure(named, callers):
            return False
        named = _MISSING
        if name:
            named = _resolve(opname, name, function)
            if named is _MISSING:
                return False
    inner = (each for each in code.co_consts if isinstance(each, CodeType))
    return all(_is_pure_code(each, function, callers) for each in inner)


@lru_cache(maxsize=1024)
def _instructions(code: CodeType) -> Iterable[tuple[str, str]]:
    """Return each bytecode operation of `code`, with the global, attribute or closure name it uses, or ""."""
    with_names = {*dis.hasname, *dis.hasfree, dis.opmap["LOAD_DEREF"]}  # `hasfree` lacks that one.
    return [
        (each.opname, each.argval if each.opcode in with_names else "")
        for each in dis.get_instructions(code)
        if each.opname != "EXTENDED_ARG"
    ]


def _resolve(opname: str, name: str, function: FunctionType) -> Any:
    """Return the global or enclosed variable that an operation reads, or `_MISSING` for any other."""
    if opname == "LOAD_GLOBAL":
        return imported(function.__globals__.get(name, getattr(builtins, name, _MISSING)))
    cells = dict(zip(function.__code__.co_freevars, function.__closure__ or (), strict=True))
    try:
        return cells[name].cell_contents if opname == "LOAD_DEREF" else _MISSING
    except KeyError, ValueError:
        return _MISSING


def _only_assigns(cls: Any) -> bool:
    """Return True if calling a record class does nothing but fill its fields."""
    if any(getattr(cls, each, None) for each in _HOOKS):
        return False
    # Such a class may compute a default from the other fields, which `fields_of` does not show.
    if (is_model(cls) or is_attrs_class(cls)) and not all(it.has_default for it in fields_of(cls)):
        return False
    if is_model(cls):
        validators = cls.__pydantic_decorators__
        has_validators = validators.field_validators or validators.model_validators
        return not (cls.__pydantic_custom_init__ or has_validators)
    if hasattr(cls, "__pydantic_validator__"):
        return False
    if tuple in cls.__mro__:
        return "_fields" in vars(cls)
    code = getattr(cls.__init__, "__code__", None)
    return (
        code is None or "__create_fn__" in code.co_qualname or code.co_filename.startswith("<attrs")
    )
