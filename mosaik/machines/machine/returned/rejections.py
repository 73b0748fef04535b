"""Describe the attributes of a `Rejected` subclass as fields, so that the schema can include them."""

import inspect
from collections.abc import Iterator
from functools import lru_cache
from types import MemberDescriptorType
from typing import Any

from msgspec import NODEFAULT

from mosaik._util.annotations import attribute_types, resolve, signature_of, types_in
from mosaik.encoding.records import RecordField, fields_of


def rejection_fields(cls: Any) -> tuple[RecordField, ...]:
    """Return the attributes that a subclass of `Rejected` declares.

    Those are the annotations in its body and in those of its bases, and the annotated parameters of an
    `__init__` that it assigns under their own names. An annotation with an undefined name raises `NameError`.
    """
    return _cached_fields(cls)


@lru_cache(maxsize=1024)
def _cached_fields(cls: Any) -> tuple[RecordField, ...]:
    fields = {each.name: each for base in reversed(cls.__mro__) for each in _assigned(base)}
    for name, annotation in attribute_types(cls).items():
        if not name.startswith("__"):
            default = getattr(cls, name, NODEFAULT)
            if default is NODEFAULT or isinstance(default, MemberDescriptorType | property):
                default = fields[name].default if name in fields else NODEFAULT
            fields[name] = RecordField(name, annotation, default)
    if hasattr(cls, "__dataclass_fields__"):
        fields |= {each.name: each for each in fields_of(cls)}
    return tuple(fields.values())


def _assigned(cls: type) -> Iterator[RecordField]:
    init = vars(cls).get("__init__")
    if not inspect.isfunction(init) or "__dataclass_fields__" in vars(cls):
        return
    for name, parameter in signature_of(init, cls).parameters.items():
        if parameter.annotation is not parameter.empty and name in init.__code__.co_names:
            # The other parameters may have types that only a type checker knows.
            annotation = resolve(parameter.annotation, init.__globals__, types_in(cls, init))
            default = NODEFAULT if parameter.default is parameter.empty else parameter.default
            yield RecordField(name, annotation, default)
