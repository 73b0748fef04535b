"""The declared state of a `Machine`: its attributes, their defaults, and which have a row per element.

An attribute that has its default has no rows. In a group, that is the default which the log records; see
`Defaults`.
"""

import hashlib
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Mapping, Set
from contextlib import suppress
from copy import copy
from dataclasses import Field
from typing import Any, Final, get_args

from mosaik.encoding.annotations import bare_type, class_in, union_members
from mosaik.encoding.codec import Codec
from mosaik.encoding.records import (
    RecordField,
    fields_of,
    is_record,
    retired_of,
    since_of,
)
from mosaik.errors import CodecError, ConfigError
from mosaik.machines.machine.declarations.defaults import OF_CODE, Defaults
from mosaik.machines.machine.declarations.row_schema import (
    RowSchema,
    marked_parts,
    name_in_record,
    recorded_schema,
)
from mosaik.machines.machine.declarations.running import is_running
from mosaik.machines.machine.indexes.declaration import declare_indexes, index_in
from mosaik.primitives.machine_record import MachineRecord
from mosaik.state_machine.values.classes import ANY_VALUE, Classes, declared_by
from mosaik.state_machine.values.copying import copy_value
from mosaik.state_machine.values.keys import has_places
from mosaik.state_machine.values.read_only import has_mutable_record, read_only_copy
from mosaik.state_machine.values.sets import stable_set_type
from mosaik.state_machine.values.stream import Writer, pack
from mosaik.state_machine.values.table import Table

_CONTAINERS: Final = (dict, OrderedDict, defaultdict, Counter, list, deque, set, frozenset, tuple)
#: The name under which an instance has its `Runner`.
RUNNER: Final = "_mosaik_runner"


class StateDescriptor:
    """The descriptor of a state attribute. On an instance it reads the rows, on the class the default.

    `label` is its name in the code, and `name` the stored one.
    """

    def __init__(self, label: str, name: str, default: Any) -> None:
        self._label: Final = label
        self.name: Final = name
        self.default: Final = copy_value(default)

    def __get__(self, machine: Any, owner: type | None = None) -> Any:
        if machine is not None:
            return machine._mosaik_runner.get(self.name)
        # A read-only copy cannot refuse a change to a record's field, which a command would expect saved.
        if is_running() and has_mutable_record(self.default):
            raise self._refusal()
        return read_only_copy(self.default, self._refusal)

    def _refusal(self) -> ConfigError:
        return ConfigError(
            f"on the class, {self._label} is only the default, and a change to it would not be saved. "
            f"In a command or query, use self.{self._label}. Elsewhere, take a copy.deepcopy() of it"
        )

    def __set__(self, machine: Any, value: Any) -> None:
        # Without this method, an entry in the instance's `__dict__` would hide the rows.
        machine._mosaik_runner.set(self.name, value)


class Attribute:
    """One attribute of the declared state. `where` names it in errors.

    `default` is its value in the empty state. `label` is its name in the code; all else uses its stored name.
    """

    def __init__(self, where: str, of: Any, default: Any) -> None:
        self.where: Final = where
        self.label: Final = where.rpartition(".")[2]
        self.of: Final = of
        self.index: Final = index_in(where, of, default)
        self._stored_as: Final[Any] = Table if class_in(of) is Table else stable_set_type(of)
        classes = map(_class_with_rows, union_members(bare_type(of)))
        self._split: Final = tuple(each for each in classes if each is not None)
        if isinstance(default, Field):
            raise ConfigError(f"{where}: write the default itself, such as = []; it is copied")
        if problem := describe_mismatch(of, default):
            raise ConfigError(f"{where}: the default is not of the declared type: {problem}")
        self._default = copy_value(default)
        self._converts_default = True
        self.default = self.initial()

    def initial(self) -> Any:
        default = copy_value(self._default)
        return self.stored(default) if self._converts_default else default

    def with_default(self, default: Any) -> "Attribute":
        """Return this attribute with another value in the empty state."""
        attribute = copy(self)
        attribute._default = default
        # The type may have been `Any` when the default was recorded.
        base = Mapping if self._stored_as is Table else Set
        attribute._converts_default = isinstance(default, base)
        attribute.default = attribute.initial()
        return attribute

    def stored(self, value: Any) -> Any:
        """Return a value in the form in which the machine holds it."""
        cls = self._stored_as
        return value if cls is None or type(value) is cls else cls(value)

    def has_rows(self, cls: type) -> bool:
        """Return True if a container of this class is stored with a row per element."""
        return issubclass(cls, self._split)


def _class_with_rows(of: Any) -> Any:
    """Return the base class of the containers that a type gives a row per element, or None."""
    cls, arguments = class_in(of), get_args(bare_type(of))
    if cls in (Table, deque):
        return cls
    if not (isinstance(cls, type) and arguments and has_places(arguments[0])):
        return None
    if issubclass(cls, Mapping):
        return None if hasattr(class_in(of), "__total__") else dict
    return set if issubclass(set, cls) and issubclass(cls, Set) else None


class DeclaredState:
    """All declared attributes of a machine, and the classes that their values may have."""

    def __init__(self, attributes: Mapping[str, Attribute]) -> None:
        # Sorted, so that the order of definition does not affect snapshots and digests.
        self.attributes: Final = dict(sorted(attributes.items()))
        self.indexes: Final = declare_indexes(self.attributes)
        # Every attribute has an entry, because an earlier default may have had a factory.
        defaults = {name: each.default for name, each in self.attributes.items()}
        dicts = {name for name, each in defaults.items() if isinstance(each, dict)}
        factories = {
            f".{name}": getattr(each, "default_factory", None) if name in dicts else None
            for name, each in defaults.items()
        }
        self._factories = factories
        self.classes = Classes([each.of for each in attributes.values()], factories)
        self._fingerprinted: dict[int, Classes] = {}
        try:
            self.default_fingerprints(1)
        except CodecError as error:
            raise ConfigError(f"the default of {error}") from error

    def default_fingerprints(self, version: int, defaults: Defaults = OF_CODE) -> dict[str, str]:
        """Return a short hash of each attribute's default, without what a version has retired."""
        classes = self._fingerprinted_classes(version)
        hashes: dict[str, str] = {}
        for name, attribute in self.attributes_with(defaults).items():
            if retired_of(attribute.of) <= version:
                continue
            hashes[name] = _fingerprint(attribute.default, attribute.where, classes)
            # A hash names no class, so `Open()` and `Closed()` have the same one.
            members = [*map(class_in, union_members(bare_type(attribute.of)))]
            for cls in classes.declared.keys() & members if len(members) > 1 else ():
                tag, module = classes.name(cls)
                hashes[f"{name}({module or tag})"] = str(type(attribute.default) is cls)
        return hashes

    def field_fingerprint(
        self, cls: Any, field: RecordField, version: int, defaults: Defaults = OF_CODE
    ) -> str:
        """Return a short hash of a field's default, or "" if it has no fixed one that can be saved."""
        try:
            default = defaults.of_field(cls, field)
            return _fingerprint(default, field.name, self._fingerprinted_classes(version))
        except (TypeError, CodecError):
            return ""

    def _fingerprinted_classes(self, version: int) -> Classes:
        """Return the classes with which every release has computed the recorded fingerprints."""
        if version not in self._fingerprinted:
            self._fingerprinted[version] = _without_retired(self._new_classes(), version)
        return self._fingerprinted[version]

    def _new_classes(self, *, omits_since: bool = True) -> Classes:
        classes = Classes((), self._factories, omits_since=omits_since)
        classes.declared = dict(self.classes.declared)  # That saves a walk through all types.
        return classes

    def attributes_with(self, defaults: Defaults) -> dict[str, Attribute]:
        """Return the attributes with the recorded defaults in place of the declared ones."""
        recorded = defaults.attributes.items()
        replaced = {name: self.attributes[name].with_default(value) for name, value in recorded}
        return self.attributes | replaced

    def classes_for(
        self, schema: RowSchema | None, drops: int, defaults: Defaults = OF_CODE
    ) -> Classes:
        """Return the classes that write rows of a schema, without the fields retired by `drops`."""
        classes = self._new_classes(omits_since=False)
        classes.default_of = defaults.of_field
        classes.written_names = schema.former_names(self.classes) if schema else {}
        classes.former_names = {**classes.written_names, **defaults.former_names}
        for cls, field in schema.absent_fields() if schema else ():
            with suppress(TypeError):  # The comparison with the record reports it.
                classes.omitted.setdefault(cls, {})[field.name] = defaults.of_field(cls, field)
        return _without_retired(classes, drops)

    def marked_schema(self, added_by: int, retired_by: int) -> RowSchema:
        """Return what one version has added according to this code, without what another has retired."""
        names = frozenset(
            name
            for name, each in self.attributes.items()
            if since_of(each.of) <= added_by and retired_by < retired_of(each.of)
        )
        classes = declared_by((each.of for each in self.attributes.values()), retired_by)
        parts = {cls: marked_parts(cls, added_by, retired_by) for cls in classes}
        return RowSchema(
            added_by, names, parts, {it: name_in_record(self.classes, it) for it in parts}
        )

    def schema_of(self, record: MachineRecord) -> RowSchema:
        """Return the schema that holds while a record is in force."""
        recorded = recorded_schema(self.classes, record.version, dict(record.types))
        return recorded or self.marked_schema(record.version, record.version)


def _without_retired(classes: Classes, version: int) -> Classes:
    for cls in filter(is_record, classes.declared):
        for field in fields_of(cls):
            if field.retired <= version:
                classes.omitted.setdefault(cls, {})[field.name] = ANY_VALUE
    return classes


def _fingerprint(default: Any, where: str, classes: Classes) -> str:
    digest = hashlib.sha256()
    for tokens in Writer(classes).tokens(default, where):
        # Without the headers, which change when a class is renamed.
        digest.update(pack([it[:1] if isinstance(it, tuple) else it for it in tokens]))
    return digest.hexdigest()[:16]


def describe_mismatch(of: Any, default: Any) -> str:
    """Describe why a default is not of its type, as far as the codec of commands can tell."""
    if class_in(of) is Table:
        return "" if isinstance(default, Mapping) else "a Table needs none"
    if class_in(of) in _CONTAINERS and not isinstance(default, class_in(of)):
        return f"it is a {type(default).__name__}, not a {class_in(of).__name__}"
    try:
        codec: Codec[Any] = Codec(of, limit=sys.maxsize)
        encoded = codec.encode(default)
    except CodecError:  # Only state supports the type.
        return ""
    try:
        codec.decode(encoded)
    except CodecError as error:
        return str(error)
    return ""
