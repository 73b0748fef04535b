"""Find out from the application's type annotations which parts of a value are secrets and must be masked."""

import sys
from collections.abc import Iterable, Mapping
from functools import lru_cache
from types import NoneType
from typing import Any, Final, get_args

from msgspec import UnsetType

from mosaik.encoding.annotations import bare_type, bound_fields, class_in, union_members
from mosaik.encoding.masking.walk import Declared, Parts
from mosaik.encoding.records import is_model, is_record
from mosaik.encoding.text_classes import SECRET_CLASSES
from mosaik.encoding.wire_type import EXTRA_FIELDS, extra_type

_SECRET_CLASSES: Final = (*SECRET_CLASSES, "Secret")


class _Undescribed:
    """A placeholder type for the field that a class names in its attribute `__undescribed__`.

    A dict in that field holds the fields of a class that the running code does not define. Any of them may be
    a secret or excluded from output, so the whole dict is masked.
    """


@lru_cache(maxsize=1024)
def is_secret_class(cls: Any) -> bool:
    """Return True for Pydantic's `SecretStr`, `SecretBytes` and `Secret`, and for their subclasses."""
    module, bases = sys.modules.get("pydantic.types"), getattr(cls, "__mro__", ())
    return any(getattr(module, name, None) in bases for name in _SECRET_CLASSES)


def excluded_fields(cls: Any) -> frozenset[str]:
    """Return the names of the fields with ``exclude=True``, of a model or a dataclass of Pydantic."""
    fields = cls.model_fields if is_model(cls) else getattr(cls, "__pydantic_fields__", {})
    return frozenset(name for name, info in fields.items() if info.exclude)


def declared(annotation: Any = Any) -> Declared:
    """Return the `Declared` that tells `masked` where the secrets are in a value with this annotation.

    An object with fields is always masked by the annotations of its own class, even if another class was
    declared for it.
    """
    return _Annotated([annotation], {})


class _Annotated(Declared):
    """The `Declared` for a place in a value whose type is the union of some annotations.

    ``known`` caches one instance for each such union. `masked` needs that to recognize a value that contains
    itself, because it compares the instances by identity.
    """

    def __init__(self, annotations: Iterable[Any], known: dict[str, list[_Annotated]]) -> None:
        self._annotations = [*annotations]
        self._members = [it for each in self._annotations for it in _members_of(each)]
        self._known = known
        self._parts: dict[type, Parts] = {}
        classes = {*map(class_in, self._members)} - {None, NoneType, UnsetType}
        self._is_undescribed = _Undescribed in classes
        self.has_secret = self._is_undescribed or any(map(is_secret_class, classes))
        self.has_others = not all(map(is_secret_class, classes))

    def hides(self, value: object) -> bool:
        return isinstance(value, dict) if self._is_undescribed else super().hides(value)

    def is_secret_class(self, cls: type) -> bool:
        return is_secret_class(cls)

    def parts(self, value: Any) -> Parts:
        if (cls := value.__class__) not in self._parts:
            self._parts[cls] = self._of_record(cls) if is_record(cls) else self._of_container(cls)
        return self._parts[cls]

    def _union(self, annotations: list[Any]) -> Declared:
        alike = self._known.setdefault(repr(annotations), [])
        found = next((each for each in alike if each._annotations == annotations), None)
        if found is None:
            alike.append(found := _Annotated(annotations, self._known))
        return found

    def _of_record(self, cls: Any) -> Parts:
        undescribed: str = getattr(cls, "__undescribed__", "")
        # The annotation has the type arguments of a generic class.
        records = [it for it in self._members if class_in(it) is cls] or [cls]
        types: dict[Any, list[Any]] = {}
        for record in records:
            for position, field in enumerate(bound_fields(record)):
                name = position if issubclass(cls, tuple) else field.name
                types.setdefault(name, []).append(field.annotation)
        if is_model(cls):
            types[EXTRA_FIELDS] = [extra_type(cls)]
        if undescribed:
            types[undescribed] = [_Undescribed]
        named: dict[Any, Declared | None] = {name: self._union(it) for name, it in types.items()}
        return Parts(self._union([]), named | dict.fromkeys(excluded_fields(cls)), self._union([]))

    def _of_container(self, cls: Any) -> Parts:
        keys: list[Any] = []
        others: list[Any] = []
        types: dict[Any, list[Any]] = {}
        for member in self._members:
            origin, arguments = class_in(member), get_args(member)
            if not isinstance(origin, type) or issubclass(origin, Mapping) != issubclass(
                cls, Mapping
            ):
                continue
            if is_record(origin):
                for field in bound_fields(member) if issubclass(origin, dict) else ():
                    types.setdefault(field.name, []).append(field.annotation)
            elif issubclass(origin, Mapping):
                keys += arguments[:1]
                others += arguments[1:]
            elif origin is tuple and ... not in arguments:
                for position, each in enumerate(arguments):
                    types.setdefault(position, []).append(each)
            else:
                others += arguments[:1]
        named = {name: self._union([*each, *others]) for name, each in types.items()}
        return Parts(self._union(keys), named, self._union(others))


def _members_of(annotation: Any) -> Iterable[Any]:
    return map(bare_type, union_members(bare_type(annotation)))
