"""Refuse mutable values on a `Machine` outside its declared state, unless they are marked `Local`.

Only the leader runs commands, so what they change outside the rows is lost with the leader. A value is
therefore accepted only if all its parts are of kinds that are known to be immutable. A hash proves nothing:
`itertools.count()` has one.

Classes, modules and the functions at their top level count as code. What they keep is global state, which
cannot be refused here; `check_machine` looks for its consequences.
"""

import dis
import sys
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from inspect import isroutine
from operator import attrgetter, itemgetter, methodcaller
from types import (
    BuiltinMethodType,
    FunctionType,
    MappingProxyType,
    MemberDescriptorType,
    MethodType,
    MethodWrapperType,
)
from typing import Any, Final

from mosaik.encoding.records import is_model
from mosaik.errors import ConfigError
from mosaik.state_machine.values.shapes import cached_properties

#: The classes that are accepted as immutable, by top-level package. They are names, to avoid importing them.
_KNOWN: Final = {
    # A class decorator replaces these field declarations, and the values that it assigns are checked then.
    "attr": {"_CountingAttr"},
    "dataclasses": {"Field"},
    "builtins": {
        "NoneType",
        "NotImplementedType",
        "ellipsis",
        "range",
        "sentinel",
        "type",
        "module",
    },
    "datetime": {"date", "time", "timedelta", "tzinfo"},
    "decimal": {"Decimal"},
    "enum": {"Enum"},
    "fractions": {"Fraction"},
    "ipaddress": {"_IPAddressBase"},
    "logging": {"Logger", "LoggerAdapter"},
    "loguru": {"Logger"},
    "mosaik": {"Digest", "PeerId"},
    "msgspec": {"UnsetType"},
    "pathlib": {"PurePath"},
    "pydantic": {"_BaseUrl", "_BaseMultiHostUrl", "_SecretBase"},
    "pydantic_core": {"Url", "MultiHostUrl"},
    "random": {"SystemRandom"},
    "re": {"Pattern"},
    "structlog": {"BoundLoggerBase", "BoundLoggerLazyProxy"},
    "_struct": {"Struct"},
    "types": {"GenericAlias", "UnionType"},
    "unittest": {"NonCallableMock"},  # Only a test has one.
    "uuid": {"UUID"},
}
_SCALARS: Final = (int, float, complex, str, bytes)
_METHODS: Final = (MethodType, BuiltinMethodType, MethodWrapperType)


def require_immutable(where: str, value: object, machine: object = None) -> None:
    """Raise `ConfigError` if `value`, an undeclared attribute of a machine, has a mutable part.

    `where` names the attribute in the error. A reference to `machine` itself is allowed.
    """
    if (part := find_mutable(value, machine)) is None:
        return
    name, kind = where.rpartition(".")[2], type(part).__name__
    what = "function that assigns a nonlocal variable" if type(part) is FunctionType else kind
    within = "" if part is value else f" within a {type(value).__name__}"
    raise ConfigError(
        f"{where} is not declared as state, but holds a {what}{within}. A change to that would be "
        f"lost with the leader. Declare state in the class body, as `{name}: TYPE = DEFAULT`; for "
        "ids, that is an int. Make a setting immutable, with a tuple, frozenset, MappingProxyType "
        "or frozen record. Mark what belongs to this process, such as a metric, in the class body "
        f"as `{name}: Local[TYPE]`"
    )


def require_immutable_member(where: str, member: Any) -> None:
    """Refuse a mutable class attribute. Methods and other descriptors are exempt."""
    if isinstance(member, staticmethod):
        member = attrgetter("__func__")(member)
    if issubclass(member.__class__, MethodType | partial) or not hasattr(
        member.__class__, "__get__"
    ):
        require_immutable(where, member)


def find_mutable(value: object, machine: object = None) -> object:
    """Return a part of a value that may change, or None if there is none."""
    pending, seen = [value], {id(machine): machine}
    while pending:
        if id(part := pending.pop()) in seen:
            continue
        seen[id(part)] = part
        if (parts := _parts(part)) is None:
            return part
        pending += parts
    return None


def attributes_of(value: object) -> dict[str, Any]:
    """Return what an object has in its dict and its slots."""
    attributes = dict(getattr(value, "__dict__", {}))
    for base in type(value).__mro__:
        for name, member in vars(base).items():
            if isinstance(member, MemberDescriptorType) and name not in ("__dict__", "__weakref__"):
                with suppress(AttributeError):  # The slot is empty.
                    attributes[name] = member.__get__(value)
    return attributes


def _parts(value: Any) -> Iterable[object] | None:
    """Return the parts of a shallowly immutable value, or None if the value itself may be mutable."""
    cls: Any = type(value)  # pyright: ignore[reportUnknownVariableType]
    if cls is object or _is_known(cls):
        return ()
    if issubclass(cls, (*_SCALARS, tuple, frozenset)):
        if getattr(value, "__dict__", None):
            return None
        return () if issubclass(cls, _SCALARS) else value
    if cls is MappingProxyType or (cls.__module__, cls.__name__) == ("builtins", "frozendict"):
        return (*value, *value.values())
    if cls is slice:
        return value.start, value.stop, value.step
    if _is_frozen_record(cls):
        return _fields(value)
    return _captured(value) if callable(value) else None


def _is_known(cls: type) -> bool:
    if cls.__module__ in ("typing", "typing_extensions"):
        return True
    return any(
        base.__name__ in _KNOWN.get(base.__module__.partition(".")[0], ()) for base in cls.__mro__
    )


def _is_frozen_record(cls: Any) -> bool:
    """Return True if a dataclass, struct, attrs class or Pydantic model is declared as frozen.

    Unlike `is_frozen`, this ignores how the class compares its instances.
    """
    if is_model(cls):
        return bool(cls.model_config.get("frozen"))
    if options := getattr(cls, "__struct_config__", getattr(cls, "__dataclass_params__", None)):
        return bool(options.frozen)
    return bool(cls.__setattr__.__name__ == "_frozen_setattrs")


def _fields(record: object) -> Iterable[object]:
    fields = attributes_of(record)
    for name in ("__pydantic_fields_set__", *cached_properties(type(record))):
        fields.pop(name, None)
    # The private attributes of a frozen model can be assigned, so their dict remains a part.
    extra: dict[str, Any] = fields.pop("__pydantic_extra__", None) or {}
    return (*fields.values(), *extra.values())


def _captured(function: Any) -> Iterable[object] | None:
    """Return the values that a callable captures, or None if the callable itself may be mutable."""
    cls: Any = type(function)  # pyright: ignore[reportUnknownVariableType]
    if cls is FunctionType:
        return _closure(function) if "<" in function.__qualname__ else ()
    if cls in _METHODS:
        # The functions of `random` are methods of a hidden instance.
        home = sys.modules.get(function.__self__.__class__.__module__)
        is_global = getattr(home, getattr(function, "__name__", ""), None) is function
        return () if is_global else (function.__self__,)
    if cls is partial:
        return (function.func, *function.args, *function.keywords.values())
    if cls in (attrgetter, itemgetter, methodcaller):
        return tuple(function.__reduce__())
    if hasattr(cls, "cache_clear"):  # The cache of a method or a closure may depend on the state.
        cached = getattr(function, "__wrapped__", function)
        is_bound = isinstance(cached, MethodType) or getattr(cached, "__closure__", None)
        return None if is_bound or cached is function else (cached,)
    return () if isroutine(function) else None


def _closure(function: FunctionType) -> Iterable[object] | None:
    """Return the defaults and captured values of a nested function, or None if it assigns a nonlocal."""
    code = function.__code__
    for instruction in dis.get_instructions(code):
        if instruction.opname == "STORE_DEREF" and instruction.argval in code.co_freevars:
            return None
    parts: list[object] = [function.__defaults__, *(function.__kwdefaults__ or {}).values()]
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # The variable has no value yet.
            parts.append(cell.cell_contents)
    return parts
