"""`TextForm`, which encodes a URL, a path, a `datetime` or a union of such types as one `str`.

Theory of operation
-------------------
msgspec does not know a URL or a path, loses the zone of a `datetime`, and refuses a union of two types that
it writes as text, such as ``UUID | str``. In the type that msgspec decodes, a single `str` takes the place of
all such members. Unlike a custom type of msgspec, it can share a union with numbers, lists and records, and
it is valid JSON.

If there are several members, the text starts with the name of one, as in ``@UUID:`` or ``@str:``. A secret
always starts with ``@secret:``. A text without such a label comes from a person or from an event, and is
read as the most specific member that accepts it.
"""

import json
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import PurePath
from typing import Annotated, Any, Final, Literal, NamedTuple, get_args, get_origin
from uuid import UUID

import msgspec
from msgspec.msgpack import Ext

from mosaik.encoding.annotations import bare_type, class_in
from mosaik.encoding.clocks import is_changed_by_msgspec, read_clock, write_clock
from mosaik.encoding.records import since_of
from mosaik.encoding.text_classes import (
    SECRET,
    from_text,
    has_text,
    is_secret,
    text_classes_of,
    to_text,
)

#: From the most specific. Enums, addresses and URLs precede these, and paths and secrets follow `str`.
_NATIVE: Final = (date, datetime, time, timedelta, UUID, Decimal, str, bytes, bytearray)
SECRET_LABEL: Final = f"{SECRET}:"

type ClockWriter = Callable[[datetime | time], str]


def is_textual(member: Any) -> bool:
    """Return True for a type that a `TextForm` can encode as text, such as an enum, a date or a path."""
    cls = class_in(member)
    if cls is Literal:
        return all(type(each) is str for each in get_args(bare_type(member)))
    is_enum = isinstance(cls, type) and issubclass(cls, Enum)
    return is_enum or cls in _NATIVE or bool(text_classes_of(cls))


def labelled_text(value: Any) -> str:
    """Return a path, an IP address, a URL or a secret as text. A secret gets the prefix ``@secret:``.

    This form is for a value whose type is not declared.
    """
    return (SECRET_LABEL if is_secret(value.__class__) else "") + to_text(value)


class _TextType(NamedTuple):
    """One of the types that a `TextForm` encodes as text.

    `cls` is the class of the values, and `of` is the annotation with its constraints.
    """

    cls: Any
    of: Any

    @property
    def rank(self) -> tuple[int, str]:
        if self.cls in _NATIVE:
            return _NATIVE.index(self.cls), self.cls.__name__
        is_any_text = is_secret(self.cls) or issubclass(self.cls, PurePath)
        return len(_NATIVE) if is_any_text else -1, self.cls.__name__

    @property
    def label(self) -> str:
        """The prefix that identifies this class when its text form is a member of a union.

        For a secret class, the prefix starts with `SECRET_LABEL`.
        """
        name = self.cls.__dict__.get("__tag__", self.cls.__name__)
        return f"{SECRET_LABEL}@{name}:" if is_secret(self.cls) else f"@{name}:"

    @property
    def literals(self) -> tuple[Any, ...]:
        return get_args(bare_type(self.of)) if class_in(self.of) is Literal else ()

    def describe(self, *, with_values: bool = True) -> str:
        """Return this type's description in a schema: its prefix, allowed values and constraints."""
        limits: list[Any] = []
        if with_values:
            limits += [it.value for it in self.cls] if issubclass(self.cls, Enum) else self.literals
        for meta in get_args(self.of)[1:] if get_origin(self.of) is Annotated else ():
            if isinstance(meta, msgspec.Meta):
                limits.append([meta.min_length, meta.max_length, meta.pattern, meta.tz])
        return self.label + ",".join(sorted(map(json.dumps, limits)))

    def write(self, value: Any, clock: ClockWriter) -> str:
        if self.cls in (datetime, time):
            return clock(value)
        return to_text(value) if has_text(self.cls) else str(msgspec.to_builtins(value))

    def read(self, text: str, *, is_input: bool) -> Any:
        if self.cls in (datetime, time):
            return read_clock(text, self.of, is_input=is_input)
        if has_text(self.cls):
            return from_text(self.cls, text)
        # Only without `strict` is the number of an enum's member read from a text.
        return msgspec.convert(text, self.of, strict=not issubclass(self.cls, Enum))


def _members_of(annotation: Any) -> Iterator[_TextType]:
    cls = class_in(annotation)
    if (cls is Literal and since_of(annotation) > 1) or getattr(cls, "__since__", None):
        raise TypeError(
            f"{annotation!r} gains members, so it cannot share a union with other scalars; "
            "give those a field of their own"
        )
    for each in text_classes_of(cls) or (str if cls is Literal else cls,):
        yield _TextType(each, annotation)


class TextForm:
    """Converts the values of the types in `members`, such as a URL or a `datetime`, to text and back.

    If there are several types, each text starts with a prefix that names its type, such as ``@UUID:``.
    """

    def __init__(self, members: Iterable[Any]) -> None:
        found = [each for member in members for each in _members_of(member)]
        self._members: Final = sorted(found, key=lambda it: it.rank)
        self._by_class: Final = {each.cls: each for each in self._members}
        self._secrets: Final = [each for each in self._members if is_secret(each.cls)]
        self.is_union: Final = len(self._by_class) > 1
        self._is_clock: Final = not self.is_union and self._members[0].cls in (datetime, time)
        #: The classes of the values that it writes.
        self.classes: Final = frozenset(self._by_class)

    def describe(self) -> str:
        """Return the description of these types in a stored schema. Its format must never change."""
        return f"text({' '.join(sorted(each.describe() for each in self._members))})"

    def outline(self) -> str:
        """Describe the type like `describe`, but omit the values of enums and literals, which may change."""
        members = sorted(each.describe(with_values=False) for each in self._members)
        return f"text({' '.join(members)})"

    def literal_texts(self) -> list[str]:
        """Return the encoded text of each `Literal` value, with the prefix that names its type."""
        return [each.label + value for each in self._members for value in each.literals]

    def enum_labels(self) -> dict[Any, str]:
        """Return, for each enum among the types, the prefix of its encoded texts, such as ``@Color:``."""
        return {each.cls: each.label for each in self._members if issubclass(each.cls, Enum)}

    def write(self, value: Any, clock: ClockWriter = write_clock) -> Any:
        """Return the text to encode for `value`, which is an instance of one of `classes` or a text of one.

        A `datetime` or `time` that is the only type is returned unchanged if msgspec encodes it without loss.
        """
        if self._is_clock and value.__class__ is not str:
            return clock(value) if is_changed_by_msgspec(value) else value
        if (member := self._by_class.get(value.__class__)) is None:
            # Otherwise a text that was passed for a secret had no label.
            value = self.read(value, is_input=True)
            member = self._by_class[value.__class__]
        if self.is_union:
            return member.label + member.write(value, clock)
        return clock(value) if self._is_clock else labelled_text(value)

    def read(self, text: str, *, is_input: bool = False) -> Any:
        """Parse a text as one of the types, or raise `ValueError`.

        ``is_input`` says that a person wrote the text, so that times are checked more strictly; see
        `read_clock`.
        """
        members = self._members
        if self.is_union and (named := [it for it in members if text.startswith(it.label)]):
            members, text = named, text.removeprefix(named[0].label)
        elif self._secrets and text.startswith(SECRET_LABEL):
            members, text = self._secrets, text.removeprefix(SECRET_LABEL)
        if len(members) == 1:
            return members[0].read(text, is_input=is_input)
        for member in members:
            with suppress(ValueError):
                return member.read(text, is_input=is_input)
        raise ValueError(f"the text is no {' or '.join(it.cls.__name__ for it in members)}")

    def read_timestamp(self, timestamp: Ext) -> Any:
        """Return the `datetime` of a MessagePack timestamp, or raise `ValueError`."""
        return msgspec.msgpack.decode(
            msgspec.msgpack.encode(timestamp), type=self._by_class[datetime].of
        )


class DatetimeForm(TextForm):
    """A `TextForm` for a `datetime` that msgspec decodes as `Any`, so that this class must check the type.

    If the `datetime` is in a union, `others` are the classes of the union's other members.
    """

    def __init__(self, members: Iterable[Any], others: Collection[type]) -> None:
        super().__init__(members)
        self._others: Final = others

    def read_any(self, decoded: Any, *, is_input: bool) -> Any:
        """Convert a decoded text or timestamp to a `datetime`, or raise `ValueError`.

        A value of one of the union's other classes is returned unchanged.
        """
        cls: Any = decoded.__class__
        if cls is str:
            return self.read(decoded, is_input=is_input)
        if cls in self._others or decoded is msgspec.UNSET:  # The latter is a missing field.
            return decoded
        if cls is not datetime:
            raise ValueError(f"Expected `datetime`, got `{cls.__name__}`")
        return msgspec.convert(decoded, self._by_class[datetime].of)
