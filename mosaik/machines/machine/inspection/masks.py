"""Hide secrets in a machine's rows, results and command arguments, using the types that the log records.

A *mask* is a function that returns a value with its secrets replaced by placeholders. The classes here
describe the recorded types in the form that the function `masked` needs.
"""

from collections.abc import Callable, Iterable, Mapping
from functools import cached_property, partial
from typing import Any, Final

from mosaik.encoding.annotations import EXTRA_ITEMS
from mosaik.encoding.masking import Declared, Masked, Parts, masked
from mosaik.encoding.text_classes import SECRET
from mosaik.encoding.text_form import SECRET_LABEL
from mosaik.machines.machine.inspection.values import Record
from mosaik.machines.schema.calls import tree
from mosaik.machines.schema.contents import SpecContents
from mosaik.machines.schema.model import (
    Alternative,
    Attribute,
    ClassKind,
    Container,
    Field,
    Reference,
    Schema,
    Type,
    bound_type,
    tag_of,
)
from mosaik.machines.schema.subtyping import CONTAINERS, MAPPINGS

type Mask = Callable[[Any], Any]
#: Stands for the type of an excluded field in the key of an index.
_EXCLUDED: Final = "@excluded"


def _same(value: Any) -> Any:
    return value


def _masked_row(of: Declared, value: Any) -> Any:
    """Return a row's value with its secrets hidden, like `masked`.

    For a record, this goes straight to the fields, which makes an export faster.
    """
    if value.__class__ is not Record or of.has_secret:
        return masked(value, of)
    fields = masked(value.fields, of.parts(value).other)
    if fields is value.fields:
        return value
    return fields if isinstance(fields, Masked) else Record(value.type_name, fields)


class Masks:
    """Hides the secrets in values that were written under one recorded schema of a machine."""

    def __init__(self, recorded: SpecContents) -> None:
        self._recorded = recorded
        self.schema: Final = recorded.schema or Schema()
        self._unions: dict[Type, Declared] = {}
        self._arguments: dict[tuple[int, ...], Declared] = {}
        #: The tags of the classes that have each name.
        self.tags: Final[dict[str, list[str]]] = {}
        for tag in self.schema.classes:
            self.tags.setdefault(self.schema.label(tag), []).append(tag)
        self.secrets: Final = {_EXCLUDED, *filter(self.schema.is_secret, self.schema.classes)}
        #: Whether the schema has a secret or an excluded field.
        self._hides_any = len(self.secrets) > 1 or any(
            field.is_excluded
            for cls in self.schema.classes.values()
            for field in cls.fields.values()
        )

    def union(self, alternatives: Iterable[Alternative]) -> Declared:
        if (of := tuple(dict.fromkeys(alternatives))) not in self._unions:
            self._unions[of] = _Stored(of, self)
        return self._unions[of]

    def _mask(self, of: Declared) -> Mask:
        return partial(_masked_row, of) if self._hides_any else _same

    def of_attribute(self, name: str) -> Mask:
        """Return the function that hides the secrets in an attribute that is stored as one row."""
        return self._mask(self.union(self.type_of(name)))

    def of_rows(self, name: str) -> tuple[Mask, Mask]:
        """Return two functions that hide secrets: one for a container's keys, and one for its values."""
        of = self.union(self.type_of(name))
        mapping, items = of.parts({}), of.parts([])
        containers = [it.name for it in self.type_of(name) if isinstance(it, Container)]
        if any(CONTAINERS[it] <= MAPPINGS for it in containers):
            return self._mask(mapping.key), self._mask(mapping.other)
        is_set = any(it.lower().endswith("set") for it in containers)
        return self._mask(items.other if is_set else self.union(())), self._mask(items.other)

    def type_of(self, name: str) -> Type:
        """Return the recorded type of an attribute.

        If the attribute is an index on a field with ``exclude=True``, that field is given a secret type in
        the index's key, so that the key does not reveal it.
        """
        attribute = self.schema.attributes.get(name, Attribute())
        if (index := attribute.index) is None:
            return attribute.type
        along = (self.schema.fields_along(index.source, path) for path in index.paths)
        excluded = [any(it.is_excluded for step in steps for it in step) for steps in along]
        if not any(excluded):
            return attribute.type
        key: Type = (_EXCLUDED,)
        if len(excluded) > 1 or not index.is_unique:
            key = (Container("tuple", tuple(key if it else () for it in excluded)),)
        return (Container("dict", (key, ())),)

    def result(self, call: object, value: Any) -> Any:
        """Return the result of the command named ``call``, with its secrets hidden."""
        found = self.schema.calls.get(call) if isinstance(call, str) else None
        return self._mask(self.union(found.result if found else ()))(value)

    def may_hide(self, encoded: bytes) -> bool:
        """Return True if an encoded argument may contain a secret, and so must not be shown as raw bytes.

        Secrets inside raw bytes cannot be hidden one by one.
        """
        return self._hides_any or SECRET.encode() in encoded

    def call(self, decoded: Any) -> Any:
        """Return a command, decoded to the plain types of MessagePack, with its secret arguments hidden."""
        return masked(decoded, self._calls)

    @cached_property
    def _calls(self) -> Declared:
        recorded = self._recorded
        calls = tree.Tree(recorded.calls, recorded.history.deleted_arguments).calls
        return _Sent([], [*calls.values()], self)

    def argument(self, parts: list[tree.Part]) -> Declared:
        if (key := tuple(map(id, parts))) not in self._arguments:
            records = [record for part in parts for record in part.records.values()]
            self._arguments[key] = _Sent(parts, records, self)
        return self._arguments[key]

    def is_excluded(self, record: tree.RecordNode, key: str) -> bool:
        cls = self._recorded.calls.classes.get(record.nested.name) if record.nested else None
        return cls is not None and cls.fields.get(key, Field()).is_excluded

    @cached_property
    def registered_labels(self) -> set[str]:
        """The type labels that mark an argument as an instance of a registered class that is a secret."""
        calls = self._recorded.calls
        return {f"registered {calls.label(tag)}" for tag in calls.classes if calls.is_secret(tag)}


class _Stored(Declared):
    """The recorded type of a value in the machine's state, which tells `masked` where the secrets are."""

    def __init__(self, of: Type, masks: Masks) -> None:
        self._of = of
        self._masks = masks
        self._parts: dict[object, Parts] = {}
        names = {it if isinstance(it, str) else tag_of(it) for it in of} - {"None", "UnsetType"}
        self.has_secret = not names.isdisjoint(masks.secrets)
        self.has_others = not names <= masks.secrets

    def parts(self, value: Any) -> Parts:
        kind = value.type_name if value.__class__ is Record else value.__class__
        if kind not in self._parts:
            is_record = isinstance(kind, str)
            self._parts[kind] = self._of_record(kind) if is_record else self._of_container(kind)
        return self._parts[kind]

    def _of_record(self, type_name: str) -> Parts:
        tags = self._masks.tags.get(type_name.partition("[")[0], [])
        records = [it for it in self._of if isinstance(it, Reference) and it.name in tags]
        nothing = self._masks.union(())
        fields = Parts(nothing, self._fields(records or map(Reference, tags), {}, []), nothing)
        return Parts(nothing, {"type_name": nothing}, _Fields(fields))

    def _of_container(self, cls: Any) -> Parts:
        is_mapping, classes = issubclass(cls, Mapping), self._masks.schema.classes
        keys: list[Alternative] = []
        others: list[Alternative] = []
        positions: dict[Any, list[Alternative]] = {}
        for each in self._of:
            if not isinstance(each, Container) or (CONTAINERS[each.name] <= MAPPINGS) != is_mapping:
                continue
            if each.name == "tuple":
                for position, argument in enumerate(each.arguments):
                    positions.setdefault(position, []).extend(argument)
            else:
                keys += each.arguments[0] if is_mapping else ()
                others += each.arguments[-1]
        typed_dicts = [
            each
            for each in self._of
            if isinstance(each, Reference) and classes[each.name].kind is ClassKind.TYPED_DICT
        ]
        named = self._fields(typed_dicts, positions, others)
        others += positions.get(EXTRA_ITEMS, ())
        return Parts(self._masks.union(keys), named, self._masks.union(others))

    def _fields(
        self,
        records: Iterable[Reference],
        types: dict[Any, list[Alternative]],
        others: list[Alternative],
    ) -> dict[Any, Declared | None]:
        """Return the type of each field of some record classes, merged with the types already in ``types``.

        A field maps to None, which hides it, if any of the classes has ``exclude=True`` on it.
        """
        excluded: dict[Any, Declared | None] = {}
        for record in records:
            for stored, field in self._masks.schema.classes[record.name].fields.items():
                name = field.label or stored
                types.setdefault(name, []).extend(bound_type(field.type, record.arguments))
                if field.is_excluded:
                    excluded[name] = None
        return {name: self._masks.union([*it, *others]) for name, it in types.items()} | excluded


class _Fields(Declared):
    """The type of the dict `Record.fields`, which tells `masked` which of the fields hold secrets."""

    def __init__(self, parts: Parts) -> None:
        self._parts = parts

    def parts(self, value: Any) -> Parts:
        return self._parts


class _Sent(Declared):
    """The recorded type of a command or of one of its arguments, which tells `masked` where the secrets are.

    In an encoded command, a secret has a label in front of it, so it can be found even without a schema.
    """

    has_secret = True

    def __init__(
        self, parts: list[tree.Part], records: list[tree.RecordNode], masks: Masks
    ) -> None:
        self._parts = parts
        self._records = records
        self._masks = masks
        labels = {label for part in parts for label in part.labels}
        self._hides_texts = any(it.startswith("text(") and SECRET_LABEL in it for it in labels)
        self._hides_bytes = not labels.isdisjoint(masks.registered_labels)

    def hides(self, value: object) -> bool:
        if isinstance(value, str):
            return self._hides_texts or value.startswith(SECRET_LABEL)
        return self._hides_bytes and isinstance(value, bytes)

    def _items(self, step: str) -> list[tree.Part]:
        return [part.items[step] for part in self._parts if step in part.items]

    def parts(self, value: Any) -> Parts:
        is_map, masks = isinstance(value, dict), self._masks
        named: dict[Any, Declared | None] = {}
        for part in self._parts:
            positions = (it for it in part.items if it.isdigit() and not is_map)
            named |= {int(it): masks.argument(self._items(it)) for it in positions}
        for record in (it for it in self._records if _is_instance(value, it.layout)):
            for key, part in record.keyed_fields:
                is_excluded = masks.is_excluded(record, str(key))
                named[key] = None if is_excluded else masks.argument([part])
        other = masks.argument(self._items("value" if is_map else "item"))
        return Parts(masks.argument(self._items("key")), named, other)


def _is_instance(value: Any, layout: tree.Layout) -> bool:
    """Return True if a decoded MessagePack map or array has the form and type tag given in ``layout``."""
    if issubclass(value.__class__, dict):
        return not layout.is_array and value.get(layout.tag_field, layout.tag) == layout.tag
    is_array = issubclass(value.__class__, list | tuple)
    return is_array and layout.is_array and (layout.tag is None or [*value[:1]] == [layout.tag])
