"""`Local`: the annotation for a `Machine`'s attribute that belongs to one process, and is not replicated."""

import re
from typing import Annotated, Any, ClassVar, Final, TypeAlias, TypeVar, get_args, get_origin

from mosaik.encoding.annotations import union_members
from mosaik.errors import ConfigError
from mosaik.machines.machine.declarations.annotations import evaluate

T = TypeVar("T")

_MARK: Final = "mosaik.Local"
#: The first name in the text of an annotation, apart from `ClassVar` and `Final`.
_FIRST_NAME: Final = re.compile(r"""['"]?(?:(?:\w+\.)?(?:ClassVar|Final)\[['"]?)?([\w.]+)""")

Local: TypeAlias = Annotated[T, _MARK]
"""Marks an attribute of a `Machine` that belongs to this process, such as a metric.

It is written in the class body, as `sold: Local[Counter]`. To a type checker, that is a `Counter`. The
attribute may hold any value, and may be assigned at any time. It is never saved, replicated or undone,
and a command may run twice, so neither the state nor a result should depend on it.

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


class LocalValues:
    """Wraps a machine's `Local` attributes so that copies share them and pickling drops them."""

    def __init__(self, values: dict[str, Any]) -> None:
        self.values: Final = values

    def __deepcopy__(self, memo: object) -> "LocalValues":
        return self

    def __reduce__(self) -> tuple[Any, ...]:
        return LocalValues, ({},)
