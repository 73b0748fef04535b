"""`ReturnedCodec`: a `ResultCodec` that also keeps `Rejected` exceptions readable across releases."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Any, Final

import msgspec
from msgspec import NODEFAULT

from mosaik._util.annotations import annotations_of
from mosaik.encoding.records import RecordField
from mosaik.errors import CodecError, ErrorResult, Rejected
from mosaik.machines.machine.declarations.definition import Definition
from mosaik.machines.machine.returned.classes import RETIRED, Gaps, ReturnedClasses
from mosaik.machines.machine.returned.rejections import rejection_fields
from mosaik.state_machine.protocol.calls import text_of
from mosaik.state_machine.values.classes import name_of
from mosaik.state_machine.values.copying import ancestry, copy_value, find_rejection, rebuild
from mosaik.state_machine.values.result_codec import RejectionParts, ResultCodec
from mosaik.state_machine.values.shapes import UnsupportedValue

_encode: Final = msgspec.msgpack.Encoder().encode


class ReturnedCodec(ResultCodec):
    """Encodes and decodes results, events and rejections, which are exceptions derived from `Rejected`.

    It decodes any class, but encodes only the classes that `classes` allows.

    A rejection that the machine lists is encoded like a dataclass: with the stored names of its
    attributes, and with the `fields` of its class. A reader that cannot fill in a missing attribute
    gets the nearest base class that it can read.

    If the schema does not describe a rejection, `as_plain` is called with the reason. If it returns True, the
    rejection is written as a plain `Rejected`.
    """

    def __init__(
        self,
        definition: Definition,
        gaps: Gaps,
        classes: ReturnedClasses,
        as_plain: Callable[[str], bool],
        limit: int,
    ) -> None:
        super().__init__((), classes=classes, limit=limit)
        self._definition: Final = definition
        self._gaps: Final = gaps
        self._as_plain: Final = as_plain

    def _declare_rejection(self, cls: type[ErrorResult]) -> None:
        """Do nothing. A `Rejected` subclass needs no registration, because the schema already has it."""

    def _encode_rejection(self, rejection: ErrorResult) -> bytes:
        cls = type(rejection)
        if not issubclass(cls, Rejected):
            return super()._encode_rejection(rejection)
        try:
            fields = self._checked_fields(cls, vars(rejection))
        except UnsupportedValue as error:
            if not self._as_plain(str(error)):
                raise
            return self._encode_rejection(Rejected(text_of(rejection)))
        parts = RejectionParts(self)
        attributes = {name: parts.encode(it) for name, it in _notes(vars(rejection)).items()}
        names: list[str] = []
        for field in fields:
            is_retired = self._gaps.is_retired(field)
            names.append(RETIRED * is_retired + field.stored_name)
            if (
                not is_retired
                and (value := getattr(rejection, field.name, NODEFAULT)) is not NODEFAULT
            ):
                if not (encoded := self.encode(value)):
                    raise UnsupportedValue(
                        self.describe_problem(value, f"{cls.__name__}.{field.name}")
                    )
                attributes[field.stored_name] = parts.count(encoded), ""
        arguments = [parts.encode(each) for each in rejection.args]
        return _encode(
            {
                "names": ancestry(cls),
                "arguments": arguments,
                "attributes": attributes,
                "fields": names,
            }
        )

    def _checked_fields(self, cls: type[Rejected], given: dict[str, Any]) -> Sequence[RecordField]:
        """Return the declared attributes of a `Rejected` subclass.

        Raise `UnsupportedValue` if the instance's attributes, `given`, include one that the machine does not
        describe.
        """
        is_listed = cls in self._definition.rejections
        fields = rejection_fields(cls) if is_listed else _own_fields(cls)
        declared, remedies = _declared_names(cls), list[str]()
        for name in sorted(given.keys() - {*declared, *_notes(given)}):
            remedies.append(f"add `{name}: {type(given[name]).__name__}` to its body")
        if not is_listed and (remedies or declared != {each.name for each in fields}):
            remedies.append(f"write `{self._definition.line_listing('rejections', cls)}`")
        if remedies:
            raise UnsupportedValue(
                f"the rejection {cls.__name__} has attributes that {self._definition.name} does not "
                f"describe; {', and '.join(remedies)}"
            )
        return fields

    def _build_rejection(
        self,
        names: list[list[str]],
        arguments: list[Any],
        attributes: dict[str, Any],
        fields: Sequence[str] = (),
    ) -> ErrorResult:
        problem = ""
        for cls in self._classes_for(names):
            if not issubclass(cls, Rejected):
                return super()._build_rejection(names, arguments, attributes)
            try:
                values = self._read_attributes(cls, attributes, fields)
            except CodecError as error:
                problem = problem or f"This was a {cls.__name__}, which cannot be read: {error}"
                continue
            values |= {name: self._decode_part(it) for name, it in _notes(attributes).items()}
            rejection = rebuild(cls, map(self._decode_part, arguments), values)
            if problem:
                rejection.add_note(problem)
            return rejection
        raise AssertionError("`Rejected` has no attributes")

    def _classes_for(self, names: list[list[str]]) -> Iterator[type[ErrorResult]]:
        """Yield the exception classes to try for a received rejection, the most specific first.

        `names` has the (module, name) of its class and its bases. Those that this code has are yielded, and
        then `Rejected`.
        """
        former = self._gaps.schema.history.former_tags
        for module, name in names:
            tag = name.rpartition(".")[2]
            tags = tag, former.get(tag)
            listed = [cls for cls in self._definition.rejections if name_of(cls) in tags]
            if len(listed) > 1:
                listed = [cls for cls in listed if ancestry(cls)[0] == (module, name)]
            if listed:
                yield listed[0]
            elif (loaded := find_rejection([(module, name)])) is not Rejected:
                yield loaded
        yield Rejected

    def _read_attributes(
        self, cls: type[Rejected], attributes: dict[str, Any], written: Sequence[str]
    ) -> dict[str, Any]:
        if cls not in self._definition.rejections:
            own = _own_fields(cls)
            if _declared_names(cls) != {each.name for each in own}:
                raise CodecError(f"write `{self._definition.line_listing('rejections', cls)}`")
            return {
                it.name: self._decode_part(attributes[it.name])
                for it in own
                if it.name in attributes
            }
        fields, values = rejection_fields(cls), dict[str, Any]()
        others = sorted({*written} - {each.stored_name for each in fields})
        for field in fields:
            if self._gaps.is_retired(field) or field.stored_name not in written:
                if problem := self._gaps.describe_lacking(cls, field, others):
                    raise CodecError(problem)
                values[field.name] = copy_value(self._classes.default_of(cls, field))
            elif field.stored_name in attributes:
                described = self._definition.description.classes[self._gaps.tags[cls]].fields
                value = self.read(attributes[field.stored_name][0])
                values[field.name] = self._gaps.converted(value, described[field.stored_name].type)
        return values


def _notes(attributes: dict[str, Any]) -> dict[str, Any]:
    """Return the dunder attributes that Python adds to an exception, such as `__notes__`."""
    return {name: each for name, each in attributes.items() if name.startswith("__")}


def _own_fields(cls: type) -> Sequence[RecordField]:
    """Return the attributes that a `Rejected` subclass inherits from mosaik's own exception classes."""
    own = (base for base in cls.__mro__ if base.__module__.startswith("mosaik."))
    return [each for base in own for each in rejection_fields(base)]


def _declared_names(cls: type) -> set[str]:
    with suppress(NameError):
        return {each.name for each in rejection_fields(cls)}
    return {name for base in cls.__mro__ for name in annotations_of(base)} | {""}
