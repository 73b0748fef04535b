"""`Local`: the annotation for a `Machine`'s attribute that belongs to one process, and is not replicated."""

import re
import threading
from collections.abc import Callable
from inspect import getattr_static
from typing import Annotated, Any, ClassVar, Final, TypeAlias, TypeVar, cast, get_args, get_origin

from mosaik.encoding.annotations import union_members
from mosaik.errors import ConfigError
from mosaik.machines.machine.declarations.annotations import evaluate

T = TypeVar("T")

_MARK: Final = "mosaik.Local"
_MISSING: Final = object()
#: The first name in the text of an annotation, apart from `ClassVar` and `Final`.
_FIRST_NAME: Final = re.compile(r"""['"]?(?:(?:\w+\.)?(?:ClassVar|Final)\[['"]?)?([\w.]+)""")

Local: TypeAlias = Annotated[T, _MARK]
"""Marks an attribute of a `Machine` that belongs to this process, such as a metric.

It is written in the class body, as `sold: Local[Counter]`. To a type checker, that is a `Counter`. The
attribute may hold any value, and may be assigned at any time. It is never saved, replicated or undone,
and a command may run twice, so neither the state nor a result should depend on it. A query that touches
it runs on the event loop, and so it has the time limit of a command.

A value in the class body is shared by all instances. A copy of the machine shares the local values of the
original, and a pickle omits them.
"""


def is_local(annotation: Any, owner: type) -> bool:
    """Return True if an annotation in the body of `owner` marks its attribute as `Local`."""
    if isinstance(annotation, str):
        # The rest is not evaluated, so the type may be imported under `TYPE_CHECKING`.
        match = _FIRST_NAME.match(annotation)
        try:
            annotation = evaluate(match[1], owner, "") if match else None
        except ConfigError:
            return False
    if get_origin(annotation) in (ClassVar, Final):
        (annotation,) = get_args(annotation)
    return any(map(has_local_mark, union_members(annotation)))


def has_local_mark(of: Any) -> bool:
    """Return True if the outermost `Annotated` of an evaluated type comes from `Local`."""
    return get_origin(of) is Annotated and any(each is _MARK for each in get_args(of)[1:])


class _LocalUse(threading.local):
    #: Called before the query that a member is running on this thread touches a `Local` attribute.
    before: Callable[[], None] | None = None


local_use: Final = _LocalUse()


class _LocalDescriptor:
    """Acts like an ordinary attribute, and reports each use. `shared` is the value in the body of `owner`."""

    def __init__(self, owner: type, name: str, shared: Any) -> None:
        self._owner, self._name, self._shared = owner, name, shared

    def __get__(self, machine: Any, cls: type) -> Any:
        name, shared = self._name, self._shared
        if name in (entries := _entries_of(machine)):
            return entries[name]
        if shared is _MISSING:
            bases = cast("object", super(self._owner, cls if machine is None else machine))
            shared = getattr(bases, name, _MISSING)
        elif (bind := getattr(type(cast("object", shared)), "__get__", None)) is not None:
            return bind(shared, machine, cls)
        if shared is _MISSING:
            raise AttributeError(f"{cls.__name__}.{name} is Local, and has not been assigned")
        return shared

    def __set__(self, machine: Any, value: Any) -> None:
        _entries_of(machine)[self._name] = value

    def __delete__(self, machine: Any) -> None:
        if _entries_of(machine).pop(self._name, _MISSING) is _MISSING:
            raise AttributeError(f"{type(machine).__name__}.{self._name} has not been assigned")


def _entries_of(machine: object) -> dict[str, Any]:
    """Report the use of a `Local` attribute, and return the ``__dict__`` of `machine`, which may be None."""
    if (before := local_use.before) is not None:
        before()
    return {} if machine is None else vars(machine)


def watch_local(cls: type, name: str) -> None:
    """Make each use of the `Local` attribute `name` of a machine's class known to `local_use`."""
    if not isinstance(getattr_static(cls, name, None), _LocalDescriptor | property):
        type.__setattr__(cls, name, _LocalDescriptor(cls, name, vars(cls).get(name, _MISSING)))


class LocalValues:
    """Wraps a machine's `Local` attributes so that copies share them and pickling drops them."""

    def __init__(self, values: dict[str, Any]) -> None:
        self.values: Final = values

    def __deepcopy__(self, memo: object) -> LocalValues:
        return self

    def __reduce__(self) -> tuple[Any, ...]:
        return LocalValues, ({},)
