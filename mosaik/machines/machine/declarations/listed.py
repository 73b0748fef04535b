"""Read and check the `events=` and `rejections=` keywords in the class statement of a `Machine`."""

import re
from typing import Any, NamedTuple, TypeVar, cast, get_origin

from mosaik._util.annotations import describe_unusable
from mosaik._util.causes import foreign_cause
from mosaik.encoding.annotations import unaliased
from mosaik.encoding.records import NEVER
from mosaik.encoding.stored_names import require_distinct
from mosaik.errors import ConfigError, Rejected
from mosaik.machines.machine.declarations.annotations import require_supported
from mosaik.machines.machine.returned.rejections import rejection_fields
from mosaik.state_machine.values.classes import require_storable


class Listed(NamedTuple):
    """The types of events and the classes of rejections that one class statement lists."""

    events: tuple[Any, ...] = ()
    rejections: tuple[type[Rejected], ...] = ()


def read_listed(owner: str, events: object, rejections: object) -> Listed:
    """Check the `events=` and `rejections=` keywords of the class named `owner`, or raise `ConfigError`."""
    listed = Listed(_items(owner, "events", events), _items(owner, "rejections", rejections))
    for each in listed.events:
        is_type = isinstance(each, type | TypeVar) or get_origin(each) is not None
        if not is_type and unaliased(each) is each:
            raise ConfigError(f"{owner}: events= takes classes, not {each!r}")
    for each in cast("tuple[object, ...]", listed.rejections):
        if not (isinstance(each, type) and issubclass(each, Rejected)):
            raise ConfigError(f"{owner}: rejections= takes subclasses of Rejected, not {each!r}")
    return listed


def require_describable(rejection: type[Rejected]) -> None:
    """Raise `ConfigError` unless all attributes of a `Rejected` subclass in `rejections=` can be encoded."""
    name = rejection.__name__
    try:
        fields = rejection_fields(rejection)
        require_distinct(name, {each.name: each.stored_name for each in fields})
    except NameError as error:
        raise ConfigError(
            f"in an annotation of {name}, {describe_unusable(error)}"
        ) from foreign_cause(error)
    except TypeError as error:
        raise ConfigError(str(error)) from foreign_cause(error)
    for each in fields:
        require_supported(each.annotation, f"{name}.{each.name}", require_storable)
        if each.retired < NEVER and not each.has_default:
            raise ConfigError(f"{name}.{each.name} is retired, so give it a default")


def spell_annotation(of: Any) -> str:
    """Return a type as source text without module prefixes, such as ``list[Order]``, for error messages."""
    return of.__name__ if isinstance(of, type) else re.sub(r"[\w.<>]+\.", "", str(of))


def _items(owner: str, keyword: str, given: Any) -> tuple[Any, ...]:
    is_single = issubclass(given.__class__, str | type) or get_origin(given) is not None
    if is_single or not hasattr(given, "__iter__"):
        raise ConfigError(f"{owner}: {keyword}= takes a list of classes, not {given!r}")
    return tuple(given)
