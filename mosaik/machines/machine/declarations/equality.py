"""Finds out what makes two instances of a class equal, and so the same key of a dict, set or table."""

import dataclasses
from contextlib import suppress
from enum import Enum
from typing import Any
from uuid import UUID

import msgspec

from mosaik.encoding.records import fields_of, is_attrs_class, stored_member_name
from mosaik.machines.schema.model import Equality
from mosaik.state_machine.values.keys import sort_key_of


def equality_of(cls: Any) -> Equality:
    """Return how a class with fields compares its instances: by its fields, identity, or its own code."""
    owner = _owner_of_eq(cls)
    if issubclass(cls, msgspec.Struct) and owner.__module__.startswith("msgspec"):
        return Equality.FIELDS if cls.__struct_config__.eq else Equality.IDENTITY
    if owner is object:
        return Equality.IDENTITY
    if owner is tuple or owner.__module__.startswith("pydantic."):
        return Equality.FIELDS
    if (code := getattr(owner.__eq__, "__code__", None)) is None:
        return Equality.CODE
    if is_attrs_class(owner) and code.co_filename.startswith("<attrs generated"):
        return Equality.CODE if any(it.eq_key for it in owner.__attrs_attrs__) else Equality.FIELDS
    is_generated = dataclasses.is_dataclass(owner) and code.co_qualname.startswith("__create_fn__")
    return Equality.FIELDS if is_generated else Equality.CODE


def ignored_fields(cls: Any) -> set[str]:
    """Return the names of the fields that a class's generated `__eq__` ignores.

    The method may be inherited.
    """
    owner = _owner_of_eq(cls)
    if is_attrs_class(owner):
        compared = {each.name for each in owner.__attrs_attrs__ if each.eq}
    elif dataclasses.is_dataclass(owner):
        compared = {each.name for each in dataclasses.fields(owner) if each.compare}
    else:
        return set()
    return {each.name for each in fields_of(cls)} - compared


def _owner_of_eq(cls: Any) -> Any:
    return next(base for base in cls.__mro__ if "__eq__" in vars(base))


def compares_as(name: str, member: Enum) -> str:
    """Return a text for the schema that tells which key an enum member is in a dict, set or `Table`.

    For a member that is a tuple or UUID, the text shows the bytes by which it is sorted. For an alias, it is
    the stored name of the original member. Otherwise it is "". See `Member.compares_as`.
    """
    if isinstance(member, tuple | UUID):
        with suppress(TypeError):
            return f"the bytes {sort_key_of(member).hex()}"
    return "" if name == member.name else stored_member_name(member)
