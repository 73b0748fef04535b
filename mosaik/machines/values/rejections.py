"""Copy a `Rejected`, and identify its class in another process.

A class is looked up by name among the subclasses of `Rejected` that the process has already loaded.
A name from a peer or a snapshot therefore imports nothing and selects no other kind of class.
`mosaik.machines.values.result_codec` encodes rejections with these functions.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Any, get_type_hints

from mosaik.errors import CodecError, Rejected
from mosaik.machines.values.classes import require_storable
from mosaik.machines.values.copying import copy_value


def detach(rejection: Rejected) -> Rejected:
    """Return a copy that shares nothing with the machine: neither its state nor its stack frames."""
    try:
        return rebuild(type(rejection), *copy_value((rejection.args, vars(rejection))))
    except Exception:  # noqa: BLE001 - an uncopyable rejection is still a rejection
        return rejection.with_traceback(None)


def rebuild(cls: type[Rejected], arguments: Iterable[Any], attributes: dict[str, Any]) -> Rejected:
    """Create a rejection without its `__init__`, whose parameters need not be the exception's `args`."""
    rejection = cls.__new__(cls, *arguments)
    vars(rejection).update(attributes)
    return rejection


def lineage(cls: type[Rejected]) -> list[tuple[str, str]]:
    """Return the module and name of a class and of its bases below `Rejected`, nearest first."""
    bases = [each for each in cls.__mro__ if issubclass(each, Rejected) and each is not Rejected]
    return [(each.__module__, each.__qualname__) for each in bases]


def find_rejection(names: Sequence[Sequence[str]]) -> type[Rejected]:
    """Return the first class of a `lineage` that this process has loaded, or `Rejected`.

    The module only decides between classes of equal name. So a class may move, and may live in
    `__main__` on one side.
    """
    loaded = list(dict.fromkeys(_subclasses(Rejected)))
    for module, name in names:
        named = [each for each in loaded if each.__qualname__ == name]
        exact = [each for each in named if each.__module__ == module]
        if exact or len(named) == 1:
            return (exact or named)[-1]  # After a reload, the last one is current.
    return Rejected


def _subclasses(cls: type[Rejected]) -> Iterator[type[Rejected]]:
    for each in cls.__subclasses__():
        yield each
        yield from _subclasses(each)


def declared_types(cls: type[Rejected]) -> list[Any]:
    """Return the encodable types in the annotations of a class and of its `__init__`."""
    hints: list[Any] = []
    for annotated in (cls, cls.__init__):
        with suppress(NameError, TypeError):
            hints += get_type_hints(annotated).values()
    encodable: list[Any] = []
    for hint in hints:
        with suppress(CodecError):
            require_storable(hint)
            encodable.append(hint)
    return encodable
