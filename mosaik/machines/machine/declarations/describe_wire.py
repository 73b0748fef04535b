"""Describes how calls encode their arguments, from the types that msgspec decodes."""

import json
from collections.abc import Callable, Iterator
from enum import Flag
from typing import Any, Final, get_args

from msgspec import inspect
from msgspec.structs import replace

from mosaik.encoding.labels import constants_of, encoded_default, label_of
from mosaik.encoding.records import UNVERSIONED, fields_of, is_model
from mosaik.encoding.renaming import stored_key
from mosaik.encoding.schema import Marks, may_be_absent, order_in_union, steps_into
from mosaik.encoding.stored_names import stored_names
from mosaik.encoding.type_info import (
    Record,
    added_fields,
    children_of,
    class_of,
    is_json_value,
    is_positional,
    members_of,
    text_form_of,
    type_info,
)
from mosaik.encoding.wire_type import UNSET_FIELDS
from mosaik.errors import ConfigError
from mosaik.machines.schema.calls.defaults import encoded_field_default
from mosaik.machines.schema.wire import Form, Nested, Retirement, ShortSlot, Slot, short_slot


class WireDescriber:
    """Describes for the schema how the arguments of calls are encoded at one machine version.

    `forms` collects the encodings of the classes that occur within those arguments.
    """

    def __init__(self, version: int, tag_of: Callable[[Any], str]) -> None:
        self._version = version
        self._tag_of = tag_of
        self.forms: Final[dict[str, list[Form]]] = {}
        #: The number of each form, by the class and its type arguments.
        self._numbers: dict[object, int] = {}
        #: The call that is being described, and its marks.
        self._call: Any = None
        self._marks = Marks(None)

    def arguments(self, call: Any) -> dict[str, ShortSlot]:
        """Return how each argument of a call class is encoded, by its key in the encoding.

        Raise `ConfigError` if an argument or field is marked with `Retired()` but has no default.
        """
        self._call, self._marks = call, Marks(call)
        (struct,) = members_of(type_info(call))
        assert isinstance(struct, inspect.StructType)
        return self._fields(struct)

    def _slot(self, part: inspect.Type) -> Slot:
        labels = ["json"] if is_json_value(part) else []
        enums: dict[str, str] = {}
        records: list[Nested] = []
        items: dict[str, ShortSlot] = {}
        if (form := text_form_of(part)) is not None:
            labels += [form.outline(), *map(json.dumps, form.literal_texts())]
            enums = {self._enum(cls): label for cls, label in form.enum_labels().items()}
        later = [it for it, since in self._marks.constants(part).items() if since > self._version]
        members = sorted(members_of(part), key=order_in_union)
        for member in members:
            if isinstance(member, inspect.EnumType):
                enums[self._enum(member.cls)] = ""
            elif isinstance(member, inspect.LiteralType):
                labels += constants_of(member, later)
            elif not isinstance(member, Record):
                labels.append(label_of(member))
                for step, child in zip(steps_into(member), children_of(member), strict=False):
                    items[str(step)] = short_slot(self._slot(child))
            elif len(members) == 1 or self._marks.classes.get(class_of(member), 1) <= self._version:
                records.append(self._nested(member))
        return Slot(tuple(sorted(labels)), enums, tuple(records), items)

    def _enum(self, cls: Any) -> str:
        if (tag := self._tag_of(cls)) not in self.forms:
            since, renamed = getattr(cls, "__since__", {}), getattr(cls, "__stored_as__", {})
            values = {
                renamed.get(name, name): json.dumps(member.value)
                for name, member in cls.__members__.items()
                if since.get(name, 1) <= self._version
            }
            self.forms[tag] = [Form(values=values, is_flag=issubclass(cls, Flag))]
        return tag

    def _nested(self, part: Record) -> Nested:
        cls = class_of(part)
        name, key = self._tag_of(cls), (cls, getattr(part.cls, "__arguments__", get_args(part.cls)))
        if key not in self._numbers:
            forms = self.forms.setdefault(name, [])
            number = self._numbers[key] = len(forms)
            forms.append(Form())  # The fields may refer to this class.
            forms[number] = Form(self._fields(part), is_positional(part), is_model(cls))
        if not isinstance(part, inspect.StructType) or part.tag is None:
            return Nested(name, self._numbers[key])
        tag_field = "tag" if part.array_like else part.tag_field or ""
        return Nested(name, self._numbers[key], tag_field, part.tag)

    def _fields(self, part: Record) -> dict[str, ShortSlot]:
        described = dict(self._described_fields(part))
        keys = {name: key for key, (name, _) in described.items()}
        slots = {key: slot for key, (_, slot) in described.items()}
        fields = [each for each in fields_of(class_of(part)) if each.name in keys]
        for field in (each for each in fields if each.retired == UNVERSIONED):
            slot = slots[keys[field.name]]
            default = encoded_field_default(self._call, class_of(part), field.name)
            if not default and not slot.is_optional:
                raise ConfigError(
                    f"{class_of(part).__name__}.{field.name} is retired, so it needs a constant default "
                    f'of its type, as in `{field.name}: Annotated[str, Retired()] = ""`'
                )
            order = tuple(keys[each.name] for each in fields)
            slots[keys[field.name]] = replace(slot, retired=Retirement(default, order))
        return {key: short_slot(slot) for key, slot in slots.items()}

    def _described_fields(self, part: Record) -> Iterator[tuple[str, tuple[str, Slot]]]:
        """Yield (encoded key, (name in the code, `Slot`)) for each field that exists at this version.

        The `Slot` describes how the field's value is encoded.
        """
        added = added_fields(part)
        config = getattr(class_of(part), "__struct_config__", None)
        keyed = {stored_key(part, it): (at, it) for at, it in enumerate(part.fields)}
        for key, (position, field) in sorted(keyed.items()):
            since, default = added.get(field.name, (1, field.default))
            if since > self._version or field.name == UNSET_FIELDS:
                continue
            slot = self._slot(field.type)
            if (name := stored_names(class_of(part)).get(field.name, field.name)) != key:
                slot = replace(slot, name=name)
            if is_positional(part):
                slot = replace(slot, position=position)
            # Describe the default only if the encoding can omit the field. Otherwise the default has no
            # effect on how a call is read.
            if since > 1 or (config and config.omit_defaults and not field.required):
                slot = replace(slot, since=since, default=str(encoded_default(default)))
            elif may_be_absent(part, field):
                slot = replace(slot, is_optional=True)
            yield key, (field.name, slot)
