"""Checks of the types that a state machine declares, made before a group is joined.

msgspec accepts some annotations that it cannot decode, or that it decodes into another value. These checks
walk the annotations themselves, because `msgspec.inspect` reports ``Sequence`` as ``list`` and fails without
a location. What only a value can reveal is checked by `mosaik.primitives.encoding.round_trip`.
"""

from __future__ import annotations

import typing
from collections import abc
from collections.abc import Iterator, Mapping
from types import NoneType, UnionType
from typing import Annotated, Any, ClassVar, Final, Literal, TypeVar, get_args, get_origin

import msgspec
from msgspec import inspect

from mosaik.errors import CodecError
from mosaik.primitives.encoding.codec import Codec
from mosaik.primitives.ids import Digest

__all__ = ["require_encodable", "require_round_trip"]

#: What `Any` decodes into. In a union with `Any`, every other type arrives as one of these.
_PLAIN: Final = (Any, NoneType, bool, int, float, str, bytes, list, dict, msgspec.UnsetType)
#: The remedy for a class that msgspec does not know, by its base class.
_REMEDIES: Final[dict[type[Any], str]] = {
    str: "declare str, or a NewType of it",
    int: "declare int, or a NewType of it",
    float: "declare float, or a NewType of it",
    bytes: "declare bytes, or a NewType of it",
    abc.Mapping: "declare dict[K, V], or a list of pairs if the order matters",
    abc.Set: "declare set[T] or frozenset[T]",
    abc.Sequence: "declare list[T] or tuple[T, ...]",
    object: "make it a msgspec.Struct or a dataclass, or carry it as the text, number or bytes that it "
    "can be made from",
}
#: The path to an annotation, and the annotation.
_Located = tuple[str, Any]
#: The type arguments of the enclosing generic class, each with the bindings under which it was written.
_Bindings = Mapping[Any, tuple[Any, "_Bindings"]]
#: Annotations nest no deeper, unless a generic class contains itself with ever larger arguments.
_MAX_DEPTH: Final = 200


def require_encodable(of: Any) -> None:
    """Check that a type and every type within it can be encoded and decoded.

    Raises:
        CodecError: The message names the path to the offending field and the remedy.
    """
    try:
        Codec[Any](of)
    except CodecError as error:
        if isinstance(error.__cause__, KeyError | RecursionError):
            raise  # msgspec cannot inspect the parts either
        places = list(_annotations_within(of))
        for check in (_unknown_class, _rejected):
            for path, part in places:
                if problem := check(part):
                    raise CodecError(_located(path, problem)) from error
        raise


def require_round_trip(of: Any) -> None:
    """Check that a type is encodable and that its values decode to equal values.

    Raises:
        CodecError: The message names the path to the offending field and the remedy.
    """
    require_encodable(of)
    for path, part in _annotations_within(of):
        if problem := _lossy(part):
            raise CodecError(_located(path, problem))


def _located(path: str, problem: str) -> str:
    return f"at {path}: {problem}" if path else problem


def _unknown_class(part: Any) -> str:
    cls = get_origin(part) or part
    if _is_union(part) or _has_fields(cls) or not isinstance(cls, type):
        return ""
    if cls in (object, Annotated) or issubclass(cls, Digest):
        return ""
    try:
        if not isinstance(inspect.type_info(cls), inspect.CustomType):
            return ""
    except TypeError:
        return ""
    remedy = next(text for base, text in _REMEDIES.items() if issubclass(cls, base))
    return f"{cls.__module__}.{cls.__qualname__} cannot be encoded; {remedy}"


def _rejected(part: Any) -> str:
    try:
        msgspec.msgpack.Decoder(part)
    except (TypeError, NameError) as error:
        remedy = (
            "make each alternative a msgspec.Struct with tag=True"
            if _is_union(part)
            else "declare a type that msgspec supports, and define the names that it uses at module level"
        )
        return f"{part!r} cannot be encoded: {error}; {remedy}"
    return ""


def _lossy(part: Any) -> str:
    cls = get_origin(part) or part
    if cls in (abc.Sequence, abc.Collection):
        return (
            f"a {cls.__name__} always arrives as a list, which is not equal to a tuple; declare list[T] "
            "or tuple[T, ...]"
        )
    if _is_union(part) and Any in get_args(part):
        for member in get_args(part):
            if (get_origin(member) or member) not in _PLAIN:
                return f"in a union with Any, {member!r} arrives as plain data; remove Any from the union"
    for attribute in getattr(cls, "__attrs_attrs__", ()):
        if attribute.name.startswith("_"):
            return (
                f"the private attrs field {cls.__name__}.{attribute.name} is not encoded; rename it "
                "without the underscore"
            )
    if _has_fields(cls) and _is_compared_by_identity(cls):
        return (
            f"{cls.__name__} is compared by identity, so no value would arrive equal; remove eq=False or "
            "define __eq__"
        )
    if isinstance(cls, type) and issubclass(cls, msgspec.Struct):
        return _lost_unset(cls)
    return ""


def _is_compared_by_identity(cls: type[Any]) -> bool:
    if issubclass(cls, msgspec.Struct):
        return not cls.__struct_config__.eq and cls.__eq__ is msgspec.Struct.__eq__
    return getattr(cls, "__eq__", None) is object.__eq__


def _lost_unset(cls: type[msgspec.Struct]) -> str:
    """Describe a field whose UNSET would be lost. UNSET omits the field, so it must be the default."""
    for field in msgspec.structs.fields(cls):
        if msgspec.UnsetType in get_args(field.type) and (
            field.default is not msgspec.UNSET or cls.__struct_config__.array_like
        ):
            return (
                f"UNSET in {cls.__name__}.{field.name} would not arrive; make it the field's default in a "
                "struct that is not array_like, or use None instead"
            )
    return ""


def _is_union(part: Any) -> bool:
    return get_origin(part) in (typing.Union, UnionType)


def _has_fields(cls: Any) -> bool:
    """Return True for a struct, a dataclass, an attrs class, a TypedDict or a named tuple."""
    marks = ("__struct_fields__", "__dataclass_fields__", "__attrs_attrs__", "__total__", "_fields")
    return any(hasattr(cls, mark) for mark in marks) and isinstance(cls, type)


def _annotations_within(of: Any) -> Iterator[_Located]:
    """Yield every annotation within a type, innermost first."""
    seen: set[object] = set()

    def visit(part: Any, path: str, bindings: _Bindings, depth: int) -> Iterator[_Located]:
        while isinstance(part, TypeVar):
            part, bindings = bindings.get(part, (part.__bound__ or Any, {}))
        origin = get_origin(part) or part
        if depth > _MAX_DEPTH or part is msgspec.UnsetType:
            return
        if _has_fields(origin) or hasattr(origin, "__value__"):  # only these can be recursive
            key = (origin, *(repr(_substituted(arg, bindings)) for arg in get_args(part)))
            if key in seen:
                return
            seen.add(key)
        for inner_path, inner, inner_bindings in _children(part, path, bindings):
            yield from visit(inner, inner_path, inner_bindings, depth + 1)
        yield path, _substituted(part, bindings)

    return visit(of, "", {}, 0)


def _substituted(part: Any, bindings: _Bindings) -> Any:
    """Replace the type variables in an annotation."""
    if isinstance(part, TypeVar):
        return _substituted(*bindings[part]) if part in bindings else part
    variables = getattr(part, "__parameters__", ()) if get_origin(part) else ()
    return part[tuple(_substituted(each, bindings) for each in variables)] if variables else part


def _children(part: Any, path: str, bindings: _Bindings) -> Iterator[tuple[str, Any, _Bindings]]:
    origin, args = get_origin(part) or part, get_args(part)
    if _has_fields(origin):
        bound = _bind(origin, args, bindings)
        for name, annotation in _annotations(origin).items():
            yield f"{path or origin.__name__.lstrip('_')}.{name}", annotation, bound
    elif hasattr(origin, "__value__"):  # a type alias
        yield path, origin.__value__, _bind(origin, args, bindings)
    elif hasattr(part, "__supertype__"):  # a NewType
        yield path, part.__supertype__, bindings
    elif origin is Annotated:
        yield path, args[0], bindings
    elif _is_union(part) or not isinstance(origin, type):
        if origin is not Literal:
            yield from ((path, arg, bindings) for arg in args)
    elif issubclass(origin, abc.Mapping):
        for step, arg in zip(("[key]", "[value]"), args, strict=False):
            yield path + step, arg, bindings
    elif origin is tuple and ... not in args:
        yield from ((f"{path}[{number}]", arg, bindings) for number, arg in enumerate(args))
    elif issubclass(origin, abc.Iterable) and args:
        yield f"{path}[item]", args[0], bindings


def _bind(generic: Any, args: tuple[Any, ...], outer: _Bindings) -> _Bindings:
    """Bind the type variables of a generic class or alias, and those of its base classes."""
    variables = getattr(generic, "__parameters__", ())
    own: _Bindings = {each: (arg, outer) for each, arg in zip(variables, args, strict=False)}
    bound = dict(own)
    for base in getattr(generic, "__orig_bases__", ()):
        if _has_fields(origin := get_origin(base) or base):
            bound = {**_bind(origin, get_args(base), own), **bound}
    return bound


def _annotations(cls: type[Any]) -> dict[str, Any]:
    try:
        hints = typing.get_type_hints(cls)
    except (NameError, TypeError):  # msgspec reports it, if it concerns a field
        return {}
    return {
        name: hint for name, hint in hints.items() if (get_origin(hint) or hint) is not ClassVar
    }
